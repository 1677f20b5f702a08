// The UI's state and rendering. The selected host is in the URL fragment, so that Back returns to the list. The tab,
// the search and the path filter are in the query, so that they survive a reload and follow Back.

import { follow, get } from "./live.js";
import { between, bytes, found, lists, ms, percent, rate, seenFrom, Traffic, ways } from "./model.js";
import { Picture } from "./picture.js";
import { make, Table } from "./table.js";

const at = (id) => document.getElementById(id);
const chosenHost = () => location.hash.slice(1);

const host = { title: "Host", text: (x) => x.hostName, link: (x) => "#" + x.host, class: "host" };
const state = { title: "State", text: (x) => x.state, class: "state" };
const ofContainer = [
  { title: "Name", text: (c) => c.name },
  { title: "Networks", text: (c) => c.networks },
  { title: "Addresses", text: (c) => c.addresses },
  { title: "Health", text: (c) => c.state, class: "state" },
  { title: "Access", text: (c) => c.access },
];
const ofNetwork = [
  { title: "Network", text: (n) => n.name },
  { title: "Subnet", text: (n) => n.subnet },
  { title: "IPv6", text: (n) => n.ipv6 },
  { title: "In use", text: (n) => (n.size ? `${n.inUse} of ${n.size.toLocaleString("en")}` : ""), value: (n) => n.inUse, class: "figure" },
  { title: "Hosts", text: (n) => n.hosts.slice(0, 6).join(", ") + (n.hosts.length > 6 ? `, +${n.hosts.length - 6}` : "") },
];
const ofName = [
  { title: "Name", text: (n) => n.name },
  { title: "Value", text: (n) => n.says },
  { title: "Container", text: (n) => n.container, class: "id" },
  state,
];
const ofReplica = [
  { title: "Service", text: (r) => r.name },
  { title: "Network", text: (r) => r.network },
  { title: "Healthy", text: (r) => r.healthy },
  { title: "Virtual IP", text: (r) => r.virtualIP },
  { title: "Replica", text: (r) => r.address },
  { title: "Ports", text: (r) => r.ports },
  state,
];
const ofCopy = [
  { title: "Service", text: (c) => c.name },
  { ...state, title: "Role" },
  { title: "Networks", text: (c) => c.networks },
  { title: "Containers", text: (c) => c.containers, class: "id" },
];
const ofClient = [
  { title: "Client", text: (c) => c.name },
  { title: "Addresses", text: (c) => c.addresses },
  state,
  { title: "Handshake", text: (c) => c.handshake, value: (c) => c.handshakeAt },
  { title: "In", text: (c) => bytes(c.received), value: (c) => c.received, class: "figure" },
  { title: "Out", text: (c) => bytes(c.sent), value: (c) => c.sent, class: "figure" },
  { title: "Expires", text: (c) => c.expires, value: (c) => c.expiresAt },
];
const ofRoute = [
  { title: "Prefix", text: (r) => r.key },
  state,
  { title: "Via", text: (r) => r.via },
  { title: "Gateways", text: (r) => r.gateways },
  { title: "Networks", text: (r) => r.networks },
  { title: "Reason", text: (r) => r.reason },
];
const ofDenial = [
  { title: "Source", text: (d) => d.source },
  { title: "Target", text: (d) => d.target },
  { title: "Port", text: (d) => d.port },
  { title: "Packets", text: (d) => d.packets.toLocaleString("en"), value: (d) => d.packets, class: "figure" },
  { title: "Last", text: (d) => new Date(d.last).toLocaleTimeString(), value: (d) => d.last, class: "figure" },
  { title: "Denied by", text: (d) => d.by },
];
const ofPort = [
  { title: "Port", text: (p) => p.port },
  { title: "Kind", text: (p) => p.kind },
  { title: "Target", text: (p) => p.target },
  { title: "Network", text: (p) => p.network },
  state,
  { title: "Reason", text: (p) => p.reason },
];
const ofEvent = [
  { title: "Time", text: (e) => dateAndTime(new Date(e.time)), value: (e) => e.time, class: "time" },
  { title: "Host", text: (e) => e.hostName },
  { title: "Event", text: (e) => e.code, class: "state" },
  { title: "Name", text: (e) => e.name },
  { title: "Detail", text: (e) => e.detail },
];
const ofPath = [
  { title: "Path", text: wayText, class: "way" },
  { title: "RTT", text: (h) => ms(h.rtt), value: (h) => h.rtt, class: "figure" },
  { title: "In", text: (h) => rate(h.in), value: (h) => h.in, class: "figure" },
  { title: "Out", text: (h) => rate(h.out), value: (h) => h.out, class: "figure" },
];
const ofLink = [host, ...ofPath];
const tables = {
  hosts: new Table(at("hosts"), [
    host,
    state,
    { title: "Address", text: (h) => h.address, class: "address" },
    ...ofPath,
    { title: "Containers", text: (h) => String(h.containers), value: (h) => h.containers, class: "figure" },
    { title: "Version", text: (h) => h.release, class: "version" },
    { title: "Last contact", text: (h) => h.lastContact, value: (h) => h.lastContactAt, class: "contact" },
  ], render),
  networks: new Table(at("networks"), ofNetwork, render),
  containers: new Table(at("containers"), [...ofContainer, host], render),
  names: new Table(at("names"), [...ofName, host], render),
  services: new Table(at("services"), [...ofReplica, host], render),
  homes: new Table(at("homes"), [...ofCopy, host], render),
  ports: new Table(at("ports"), [...ofPort, host], render),
  clients: new Table(at("clients"), ofClient, render),
  routes: new Table(at("routes"), ofRoute, render),
  denied: new Table(at("denied"), [...ofDenial, host], render),
  events: new Table(at("events"), ofEvent, render),
};
tables.events.order.down = true; // the newest first
// The path filter selects hosts, so it applies only to the lists in which each row belongs to one host.
const filteredByPath = ["hosts", "containers", "names", "services", "homes", "ports"];
const onCard = {
  containers: new Table(at("card-containers"), ofContainer, render),
  names: new Table(at("card-names"), ofName, render),
  links: new Table(at("card-links"), ofLink, render),
};
const drawing = new Picture(at("picture"));
const traffic = new Traffic();

let picture; // the latest snapshot
let received; // when it arrived
let all; // the same as lists
let isPicked; // the user wants this table, even if it has no match
let list; // the selected table
let opener; // the link in a list that has opened the card
let way; // the path filter; "": all hosts
let pointed = ""; // the host under the mouse
let asked = {}; // see ask
let shownNotices = "";
restore();

follow("page/watch", (now) => {
  if (picture && picture.Version !== now.Version) location.reload(); // the router was upgraded
  if (!now.Hosts[now.Self]) {
    stale("the router is starting");
    return;
  }
  received = new Date();
  document.body.className = "live";
  text(at("live"), "live");
  picture = now;
  all = lists(picture, traffic, performance.now());
  render();
}, () => stale("the router is busy", "delayed"), () => stale("no response from the router"));

// ask polls the links of the selected host, or of all hosts in a small mesh. The resulting views and errors are kept
// in asked, by peer ID. It uses no stream, because all windows of a browser share six connections to the router.
async function ask(chosen) {
  const others = all.hosts.length <= 16 ? all.hosts.filter((h) => !h.here && h.rtt) : [];
  const ids = (chosen ? [chosen].filter((h) => !h.here) : others).map((h) => h.host);
  const query = new URLSearchParams(ids.map((id) => ["peer", id])).toString();
  if (asked.query !== query) {
    asked.end?.abort();
    const traffic = new Map(ids.map((id) => [id, new Traffic()]));
    asked = { query, traffic, end: new AbortController(), due: 0, views: new Map(), errors: new Map() };
  }
  const round = asked;
  if (!query || performance.now() < round.due) return;

  round.due = Infinity;
  const replies = await get("page/links?" + query, round.end.signal);
  round.due = performance.now() + 5000; // more frequent calls would show up as traffic
  for (const id of ids) {
    const { Links: links, Error: error, Age: age } = replies?.[id] ?? { Error: "the request failed" };
    round.errors.set(id, error);
    if (!links) round.views.delete(id);
    else round.views.set(id, seenFrom(id, all.hosts, links, round.traffic.get(id), performance.now() - age / 1e6));
  }
  render();
}

// stale warns that the page is not up to date. A page that is only delayed is not dimmed, or it would blink in a very
// large mesh.
function stale(why, kind = "lost") {
  document.body.className = kind;
  text(at("live"), received ? `${why}; last data from ${dateAndTime(received)}` : why);
}

function dateAndTime(date) {
  return date.toLocaleString([], { dateStyle: "short", timeStyle: "medium" });
}

function render() {
  if (!all) return;
  const words = at("find").value.toLowerCase().split(/\s+/).filter(Boolean);
  const hit = Object.fromEntries(Object.keys(tables).map((name) => [name, found(all[name], words)]));
  const unused = ["homes", "clients", "routes"].filter((name) => all[name].length === 0); // as on many hosts
  for (const name of [...unused, ...(picture.Privileged ? [] : ["ports", "events"])]) {
    delete hit[name];
    if (list === name) list = "hosts";
  }
  const chosen = all.hosts.find((h) => h.host === chosenHost());
  ask(chosen);
  const seen = asked.views.get(chosen?.host) ?? all.hosts;
  const wayTo = new Map(seen.map((h) => [h.host, h.way]));
  const ofWay = (x) => !way || wayTo.get(x.host) === way;
  for (const name of filteredByPath) hit[name] &&= hit[name].filter(ofWay); // an empty list may have no tab
  const hosts = new Set(Object.values(hit).flat().filter(ofWay).map((x) => x.host));
  const shown = isPicked || hit[list].length > 0 ? list : Object.keys(hit).find((name) => hit[name].length > 0) ?? list;
  remember(shown);

  header();
  text(at("view"), "Paths from " + seen.find((h) => h.way === "self").hostName);
  buttons("ways", Object.entries(ways).map(([key, title]) => [key, title, seen.filter((h) => h.way === key).length])
    .filter(([key, , n]) => n > 0 || key === way), way, (key) => { way = key === way ? "" : key; isPicked = false; });
  drawing.show(seen, chosen ? [] : between(asked.views), (h) => hosts.has(h.host), chosen?.host, pointed);
  shares(chosen?.host);

  at("card").hidden = !chosen;
  at("lists").hidden = Boolean(chosen);
  if (chosen) {
    card(chosen);
    return;
  }
  buttons("tabs", Object.keys(hit).map((name) => [name, name[0].toUpperCase() + name.slice(1), size(name, hit[name])]), shown, (name) => { list = name; isPicked = true; });
  const filter = way && filteredByPath.includes(shown) ? `Filtered by path: ${ways[way]}.` : "";
  text(at("note"), [filter, note(shown)].filter(Boolean).join(" "));
  for (const [name, table] of Object.entries(tables)) {
    at(name).hidden = name !== shown;
    if (name === shown) table.show(hit[name]);
  }
}

// remember keeps the tab, the search and the path filter in the URL.
function remember(tab) {
  const url = new URL(location);
  for (const [name, value] of [["tab", isPicked || tab !== "hosts" ? tab : ""], ["q", at("find").value], ["path", way]]) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  if (url.href !== location.href) history.replaceState(null, "", url);
}

// restore reads what remember has written.
function restore() {
  const query = new URLSearchParams(location.search);
  isPicked = Object.hasOwn(tables, query.get("tab"));
  list = isPicked ? query.get("tab") : "hosts";
  way = Object.hasOwn(ways, query.get("path")) ? query.get("path") : "";
  at("find").value = query.get("q") ?? "";
}

// note says what a list leaves out.
function note(name) {
  switch (name) {
    case "containers":
      return unlisted(all.hosts);
    case "denied": {
      const self = all.hosts.find((h) => h.here).hostName;
      return picture.Privileged ? picture.Incomplete : `Only the denials of ${self} are listed. Access rules deny a connection on the target's host, which only root and Docker's users can ask.`;
    }
    case "ports":
      return picture.Incomplete;
    case "events":
      return `These are the latest events; weft events lists them all. ${picture.Incomplete}`;
  }
  return "";
}

// unlisted says which containers of some hosts have no row.
function unlisted(hosts) {
  const hasGap = (h) => !h.here && (!picture.Privileged || picture.Gaps?.some((gap) => gap.host_id === h.host));
  const sentences = hosts.length > 1 || hosts.some(hasGap) ? [picture.Incomplete] : [];
  const counts = hosts.filter((h) => h.unnamed).map((h) => `${h.unnamed} on ${h.hostName}`);
  if (!picture.Domain && hosts.some(hasGap)) {
    sentences.push("The containers of hosts that have not answered are omitted, because this router runs with --no-dns.");
  } else if (counts.length > 0) {
    const more = counts.length > 8 ? ` and ${counts.length - 8} more` : "";
    sentences.push(`Containers without a DNS name are listed only on their own host: ${counts.slice(0, 8).join(", ")}${more}.`);
  }
  return sentences.join(" ").trim();
}

// size returns the number on a list's tab. A service counts once, although each of its replicas has a row.
function size(name, rows) {
  return name === "services" ? new Set(rows.map((row) => row.service)).size : rows.length;
}

function header() {
  const self = picture.Hosts[picture.Self]?.Peer.Nickname || picture.Self;
  text(at("self"), "weft on " + self);
  if (document.title !== "weft on " + self) document.title = "weft on " + self;
  const sum = (key) => rate(all.hosts.reduce((n, h) => n + h[key], 0)) || "0\u00a0kbit/s";
  const running = all.containers.filter((c) => c.runs).length;
  const containers = count(all.containers.length, "container") + (running < all.containers.length ? ` (${running}\u00a0running)` : "");
  text(at("summary"), `${count(all.hosts.length, "host")}, ${containers}, ${sum("in")} in, ${sum("out")} out`);
  const targets = (picture.Targets ?? []).map((t) => `${t.Endpoint}: ${t.Error || t.State}`);
  const notices = [...(picture.Waiting ?? []).map((w) => "Waiting " + w), ...targets, ...(picture.Notices ?? [])];
  // A host may be off on purpose, and a container may be stopped or starting.
  at("notices").classList.toggle("calm", notices.length === 0 && !picture.Alarm);
  notices.unshift(...[picture.Outage, picture.Unhealthy, picture.Stopped].filter(Boolean));
  at("notices").hidden = notices.length === 0;
  if (notices.join("\n") !== shownNotices) {
    shownNotices = notices.join("\n");
    at("notices").replaceChildren(...notices.map((notice) => make("li", ...withCode(notice))));
  }
}

// withCode returns the parts of a message, with each command in backticks as a code element.
function withCode(message) {
  return message.split(/`([^`]+)`/).map((part, i) => (i % 2 ? make("code", part) : part));
}

// buttons shows a choice of [key, title, count], one of them pressed.
function buttons(id, choices, pressed, press) {
  const group = at(id);
  while (group.children.length > choices.length) group.lastChild.remove();
  choices.forEach(([key, title, n], i) => {
    const button = group.children[i] ?? group.appendChild(make("button", make("span"), " ", make("b")));
    button.type = "button";
    button.className = key;
    button.ariaPressed = String(key === pressed);
    text(button.children[0], title);
    text(button.children[1], String(n));
    button.onclick = () => { press(key); render(); };
  });
}

// shares draws the address range, divided among its owners.
function shares(chosen) {
  text(at("range"), picture.Range ? `Owners of the address range ${picture.Range}` + (picture.Addresses ? `, ${picture.Addresses}` : "") : "");
  const owners = all.hosts.filter((h) => h.percent > 0);
  const bar = at("bar");
  const width = bar.clientWidth;
  while (bar.children.length > owners.length) bar.lastChild.remove();
  owners.forEach((h, i) => {
    const part = bar.children[i] ?? bar.appendChild(make("a"));
    part.dataset.host = h.host;
    part.style.width = h.percent + "%";
    text(part, (width * h.percent) / 100 > h.hostName.length * 8 ? h.hostName : "");
    part.title = `${h.hostName} owns ${percent(h.percent)} of the range`;
    part.className = h.host === chosen || h.host === pointed ? "selected" : "";
  });
}

// card shows the details of one host.
function card(h) {
  const { Peer: peer, Link: link, Share: share } = picture.Hosts[h.host];
  text(at("card-name"), h.hostName);
  const facts = {
    State: h.state,
    Path: wayText(h),
    Endpoint: h.way === "direct" ? link.Endpoint : "",
    RTT: ms(h.rtt),
    "Last contact": h.lastContact,
    Version: h.version,
    Traffic: link && `${rate(h.in) || "0"} in, ${rate(h.out) || "0"} out; total ${bytes(link.RxBytes)} in, ${bytes(link.TxBytes)} out`,
    MTU: link?.MTU ? link.MTU + " bytes" : "",
    "Fast path": h.here ? picture.FastPath : "",
    "No answer from": (link?.Tried ?? []).join(", "),
    "Advertised endpoints": (peer.Endpoints ?? []).join(", "),
    "Address space": share && `owns ${share.IPs.toLocaleString("en")} addresses` + (share.Active >= 0 ? `, of which ${share.Active} are in use` : ""),
    "Allowed IPs": (peer.AllowedIPs ?? []).join(", "),
    "Peer ID": h.host,
  };
  const known = Object.entries(facts).filter(([, value]) => value);
  const list = at("facts");
  while (list.children.length > 2 * known.length) list.lastChild.remove();
  while (list.children.length < 2 * known.length) list.append(make("dt"), make("dd"));
  known.flat().forEach((value, i) => text(list.children[i], value));
  text(at("card-note"), unlisted([h]));
  onCard.containers.show(all.containers.filter((c) => c.host === h.host));
  const others = all.names.filter((n) => n.host === h.host && !n.ofContainer);
  onCard.names.show(others);
  at("card-others").hidden = others.length === 0;
  const error = asked.errors.get(h.host);
  text(at("card-unknown"), error ? `${h.hostName} did not report its tunnels: ${error}` : "");
  at("card-links").hidden = !h.here && !asked.views.has(h.host); // no reply yet, or an error
  onCard.links.show((h.here ? all.hosts : asked.views.get(h.host) ?? []).filter((other) => other.host !== h.host));
}

function wayText(h) {
  if (h.way === "self") return "this host";
  return (ways[h.way] ?? h.way) + (h.via && " via " + h.via) + (h.why && ": " + h.why);
}

function count(n, what) {
  return `${n.toLocaleString("en")} ${what}${n === 1 ? "" : "s"}`;
}

function text(element, value) {
  if (element.textContent !== value) element.textContent = value;
}

at("find").oninput = () => {
  // Search results are in the lists. Setting the hash would fire popstate, which restores the previous search.
  if (chosenHost()) history.pushState(null, "", location.pathname + location.search);
  isPicked = false;
  render();
};
at("lists").addEventListener("click", (event) => { opener = event.target.closest("a"); });
addEventListener("hashchange", (event) => {
  render();
  if (chosenHost()) {
    at("card").focus({ preventScroll: innerWidth > 900 }); // in a wide window, both columns are visible
    return;
  }

  // Return the focus to where the card was opened, or else to the row of its host.
  const { hash } = new URL(event.oldURL);
  const link = opener ?? [...at("hosts").querySelectorAll("a")].find((a) => a.hash === hash);
  opener = undefined;
  if (document.activeElement !== at("find")) link?.focus();
});
addEventListener("popstate", () => {
  restore();
  render();
});
addEventListener("resize", render);
addEventListener("keydown", (event) => {
  if (event.key === "/" && document.activeElement !== at("find")) {
    event.preventDefault();
    at("find").focus();
  } else if (event.key === "Escape" && chosenHost()) {
    location.hash = "";
  }
});
addEventListener("mouseover", (event) => {
  const under = event.target.closest?.("[data-host]")?.dataset.host ?? "";
  if (under === pointed) return;
  pointed = under;
  render();
});
at("mesh").addEventListener("click", (event) => {
  const host = event.target.closest("[data-host]")?.dataset.host;
  if (host) location.hash = host;
});
