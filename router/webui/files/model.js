// Converts the router's snapshot into searchable lists of hosts, networks, containers, names, services, homes,
// ports, clients, routes, denials and events.

export const ways = {
  direct: "direct",
  relay: "relayed",
  tcp: "over TCP",
  connecting: "connecting",
  none: "unreachable",
  stopped: "stopped",
  evicted: "evicted",
};

const hasTunnel = (way) => !["connecting", "none", "stopped", "evicted"].includes(way);

const byName = new Intl.Collator("en", { numeric: true });

export function compare(a, b) {
  return typeof a === "number" && typeof b === "number" ? a - b : byName.compare(a, b);
}

// Traffic turns the tunnels' counters into bits per second, smoothed over some seconds.
export class Traffic {
  last = new Map(); // by peer ID: { at, received, sent, in, out }

  of(id, link, now) {
    const was = this.last.get(id);
    const received = link?.RxBytes ?? 0;
    const sent = link?.TxBytes ?? 0;
    if (!was || received < was.received || sent < was.sent) { // the first time, or a new tunnel
      const first = { at: now, received, sent, in: 0, out: 0 };
      this.last.set(id, first);
      return first;
    }
    const seconds = (now - was.at) / 1000;
    if (seconds < 0.5) return was;
    const weight = 1 - Math.exp(-seconds / 2);
    const smooth = (before, bytes) => before + weight * ((8 * bytes) / seconds - before);
    const next = { at: now, received, sent, in: smooth(was.in, received - was.received), out: smooth(was.out, sent - was.sent) };
    this.last.set(id, next);
    return next;
  }
}

export function lists(picture, traffic, now) {
  const nameOf = (id) => {
    const { Nickname: nickname, Ambiguous: ambiguous } = picture.Hosts[id]?.Peer ?? {};
    return ambiguous ? `${id}(${nickname})` : nickname || id;
  };

  // The snapshot omits the mesh domain from the names in it.
  const qualified = (name) => (name.endsWith(".") ? name : `${name}.${picture.Domain}`);

  const containers = Object.entries(picture.Containers).flatMap(([host, all]) => all.map((c) => ({
    key: host + " " + c.ID,
    host,
    hostName: nameOf(host),
    id: c.ID,
    name: c.Name,
    names: (c.Names ?? []).flatMap((name) => [name, ...(c.Networks ?? []).map((n) => `${name}.${n}`)]).map(qualified).join(" "),
    networks: (c.Networks ?? []).join(", "),
    addresses: [...(c.Addresses ?? []), ...(c.IPv6Addresses ?? [])].join(", "),
    state: c.State || c.Health,
    runs: c.Health !== "stopped",
    access: (c.Allows ?? []).join(", "),
  })));
  const names = Object.entries(picture.Names).flatMap(([name, entries]) => entries.map((e) => ({
    key: [name, e.Type, e.Address, e.Data, e.Container, e.Peer].join(" "),
    host: e.Peer,
    hostName: nameOf(e.Peer),
    name: name.replace(/\.$/, ""),
    says: e.Data ? e.Type + " " + e.Data : [e.Address, e.IPv6Address].filter(Boolean).join(", "),
    fqdn: qualified(name),
    ofContainer: Boolean(e.Container),
    container: e.Container ?? "",
    state: e.Hidden ? "hidden" : e.Unhealthy ? "unhealthy" : "",
  })));
  const hosts = Object.entries(picture.Hosts).map(([id, h]) => {
    const why = h.Way === "none" ? h.Peer.Error || h.Link?.Error || "" : "";
    const unnamed = picture.Unnamed[id] ?? 0;
    return {
      key: id,
      host: id,
      hostName: nameOf(id),
      here: id === picture.Self,
      state: h.State,
      address: h.Address,
      ...reached(h.Way, h.Link, why, traffic.of(id, h.Link, now)),
      containers: (picture.Containers[id] ?? []).filter((c) => c.Health !== "stopped").length,
      unnamed,
      version: h.Peer.Version ?? "",
      release: (h.Peer.Version ?? "").split("+")[0], // without the commit
      ...contact(h),
      percent: h.Share?.Percent ?? 0,
      endpoints: (h.Peer.Endpoints ?? []).join(" "),
    };
  });
  const text = (fields) => fields.join(" ").toLowerCase();
  for (const c of containers) c.text = text([c.id, c.name, c.names, c.networks, c.addresses, c.hostName]);
  for (const n of names) n.text = text([n.fqdn, n.says, n.container, n.hostName]);
  const running = Map.groupBy(containers.filter((c) => c.runs), (c) => c.host);
  for (const h of hosts) h.services = (running.get(h.host) ?? []).map((c) => c.name).join(", ");
  for (const h of hosts) h.text = text([h.host, h.hostName, h.address, h.endpoints]);
  hosts.sort((a, b) => compare(a.hostName, b.hostName));
  const clients = Object.values(picture.Clients).map((c) => client(c, picture.Self));
  const byAddress = new Map(containers.flatMap((c) => c.addresses.split(", ").map((address) => [address, c])));
  const placeOf = ({ HostID: id }) => ({ host: id || picture.Self, hostName: nameOf(id || picture.Self) });
  const denied = Object.entries(picture.Denied).map(([key, d]) => denial(key, d, placeOf(d), byAddress));
  const ports = (picture.Ports ?? []).map((p) => port(p, placeOf(p)));
  const events = (picture.Events ?? []).map(event);
  const byKey = new Map(containers.map((c) => [c.key, c]));
  const services = Object.values(picture.Services).flat().flatMap((s) => replicas(s, qualified, byKey));
  const routes = Object.values(picture.Routes).map((r) => route(r, picture.Self));
  const networks = Object.entries(picture.Networks).map(([key, n]) => network(key, n, picture.Self));
  const homes = Object.entries(picture.Copies).map(([key, c]) => copy(key, c, picture.Hosts[c.Host] !== undefined));
  return { hosts, networks, containers, names, clients, routes, denied, services, homes, ports, events };
}

// contact returns when a host was last heard from, as text and for sorting.
function contact(h) {
  if (h.State === "up" || h.State === "router-down") return { lastContact: "now", lastContactAt: Number.MAX_SAFE_INTEGER };
  const at = Date.parse(h.Peer.LastContact);
  if (!(at > 0)) return { lastContact: "unknown", lastContactAt: 0 };
  return { lastContact: new Date(at).toLocaleString([], { dateStyle: "short", timeStyle: "short" }), lastContactAt: at };
}

// network returns a row of `weft networks`.
function network(key, n, host) {
  const row = {
    key,
    host,
    name: n.Name ?? "",
    subnet: n.Subnet || "unassigned",
    ipv6: n.IPv6Subnet ?? "",
    inUse: n.InUse,
    size: n.Size,
    hosts: [...n.Hosts, ...(n.RemovedHosts ?? []).map((name) => `${name} (removed)`)],
  };
  row.text = [row.name, row.subnet, row.ipv6, ...row.hosts].join(" ").toLowerCase();
  return row;
}

// copy returns a row of `weft status homes`. A host that was removed keeps its homes, but is no member.
function copy(key, c, isMember) {
  const row = {
    key,
    host: c.Host,
    hostName: isMember ? c.Nickname : `${c.Nickname} (removed)`,
    name: c.Service,
    state: c.Role === "superseded" ? "superseded, no DNS name" : c.Role,
    networks: (c.Networks ?? []).join(", "),
    containers: (c.Containers ?? []).join(", "),
  };
  row.text = [row.name, row.hostName, row.networks, row.containers].join(" ").toLowerCase();
  return row;
}

// route returns the row of a prefix outside the mesh, as this host treats it.
function route(r, host) {
  const row = {
    key: r.Prefix,
    host,
    state: r.State,
    via: r.Gateway ?? "",
    gateways: r.Gateways.join(", "),
    networks: r.Networks.join(", "),
    reason: r.Reason ?? "",
  };
  row.text = [row.key, row.gateways, row.networks].join(" ").toLowerCase();
  return row;
}

// port returns a row of `weft ports`. place has the ID and the name of its host.
function port(p, place) {
  const row = {
    key: [place.host, p.Kind, p.At, p.To].join(" "),
    ...place,
    kind: p.Kind,
    port: p.At,
    target: p.To,
    network: p.Network ?? "",
    state: p.State,
    reason: p.NoBackend ?? "",
  };
  row.text = [row.kind, row.port, row.target, row.network, row.hostName].join(" ").toLowerCase();
  return row;
}

// event returns a row of `weft events`. An event has only the nickname of its host, if any.
function event(e) {
  const row = {
    key: [e.time, e.host, e.code, e.name, e.detail].join(" "),
    host: "",
    hostName: e.host ?? "",
    time: Date.parse(e.time),
    code: e.code,
    name: e.name ?? "",
    detail: e.detail ?? "",
  };
  row.text = [row.hostName, row.code, row.name, row.detail].join(" ").toLowerCase();
  return row;
}

// denial returns a row of `weft denied`. place is as for a port, and containers is keyed by address.
function denial(key, d, place, containers) {
  const end = (e) => (e.Name ? `${e.Name} (${e.Address})` : e.Address + (e.Host ? " on " + e.Host : ""));
  const row = {
    key,
    ...place,
    source: end(d.Source),
    target: end(d.Target),
    port: d.Port ? `${d.Port}/${d.Protocol}` : d.Protocol,
    packets: d.Packets,
    last: Date.parse(d.Last),
    by: d.DeniedBy,
  };
  const ends = [d.Source, d.Target].map((e) => containers.get(e.Address)?.text);
  row.text = [row.source, row.target, row.port, row.by, row.hostName, ...ends].join(" ").toLowerCase();
  return row;
}

// client returns the row of a WireGuard client of this host.
function client(c, host) {
  const time = (text) => (text ? new Date(text).toLocaleString([], { dateStyle: "short", timeStyle: "short" }) : "never");
  const row = {
    key: c.Name,
    host,
    name: c.Name,
    state: c.State,
    addresses: (c.Addresses ?? []).join(", "),
    handshake: time(c.LastHandshake),
    handshakeAt: Date.parse(c.LastHandshake) || 0,
    expires: time(c.Expires),
    expiresAt: Date.parse(c.Expires) || Number.MAX_SAFE_INTEGER,
    received: c.RxBytes,
    sent: c.TxBytes,
  };
  row.text = [row.name, row.addresses, c.Endpoint ?? ""].join(" ").toLowerCase();
  return row;
}

// replicas returns a row for each replica of a service, or one row if only its virtual IP remains. containers
// is keyed by host and ID.
function replicas(service, qualified, containers) {
  const healthy = service.Replicas.filter((r) => r.State === "healthy").length;
  const portText = (p) => (p.Name ? `${p.Name}${p.Proto === "tcp" ? "" : "/" + p.Proto}=${p.Number}` : p.Number);
  const id = [service.Name, service.Subnet].join(" ");
  const listed = service.Replicas.length > 0 ? service.Replicas : [{ Host: "", Address: "", State: "" }];
  const fqdns = [service.Name, `${service.Name}.${service.Network ?? ""}`].map(qualified);
  return listed.map((r) => {
    const container = containers.get(r.Host + " " + r.Container);
    const row = {
      key: [id, r.Host, r.Container, r.Address].join(" "),
      service: id,
      host: r.Host,
      hostName: r.Nickname || r.Host,
      name: service.Name,
      network: service.Network ?? service.Subnet ?? "",
      healthy: `${healthy}/${service.Replicas.length}`,
      virtualIP: service.VirtualIP ?? "",
      address: r.Address,
      ports: (r.Ports ?? []).map(portText).join(", "),
      state: r.State,
    };
    row.text = [...fqdns, row.network, row.virtualIP, row.address, row.ports, r.Container, row.hostName, container?.text]
      .join(" ").toLowerCase();
    return row;
  });
}

// reached describes the path to a host and the traffic on it.
function reached(way, link, why, flow) {
  const rtt = hasTunnel(way) ? (link?.RTT ?? 0) / 1e6 : 0;
  const figures = why || [ms(rtt), rate(flow.in + flow.out)].filter(Boolean).join(" · ");
  return { way, via: way === "relay" ? link.Via ?? "" : "", why, rtt, in: flow.in, out: flow.out, figures };
}

// seenFrom returns the hosts as seen from another host, given that host's links.
export function seenFrom(id, hosts, links, traffic, now) {
  const byPeer = new Map(links.map((link) => [link.Peer, link]));
  return hosts.map((h) => {
    const link = byPeer.get(h.host);
    const way = h.host === id ? "self" : h.way === "evicted" ? h.way : link?.Way ?? "none";
    return { ...h, ...reached(way, link, "", traffic.of(h.host, link, now)) };
  });
}

// between returns each link among the other hosts once. views maps a peer ID to the hosts as seen from there.
export function between(views) {
  const links = new Map();
  for (const [id, hosts] of views) {
    const from = hosts.find((h) => h.host === id);
    for (const to of hosts) {
      if (to.here || to.host === id || !hasTunnel(to.way)) continue;
      const key = [id, to.host].sort().join(" ");
      const bits = Math.max(to.in + to.out, links.get(key)?.bits ?? 0);
      links.set(key, { key, from: id, to: to.host, way: to.way, bits, title: `${from.hostName} to ${to.hostName}: ${ways[to.way] ?? to.way} · ${to.figures}` });
    }
  }
  return [...links.values()];
}

// found returns the items that contain every word. A state must begin with it, so that "healthy" misses "unhealthy".
export function found(items, words) {
  return items.filter((item) => words.every((word) => item.text.includes(word) || item.state?.startsWith(word)));
}

export function ms(value) {
  if (!value) return "";
  return value.toFixed(value < 10 ? 1 : 0) + " ms";
}

// rate formats a bit rate. Negligible rates, such as control traffic, are left blank.
export function rate(bits) {
  return bits < 1e4 ? "" : scaled(bits / 1e3, ["kbit/s", "Mbit/s", "Gbit/s"]);
}

export function bytes(n) {
  return n < 1000 ? n + " B" : scaled(n / 1e3, ["kB", "MB", "GB", "TB", "PB"]);
}

function scaled(n, units) {
  let i = 0;
  for (; n >= 999.5 && i < units.length - 1; i++) n /= 1000;
  return n.toFixed(n < 9.95 ? 1 : 0) + " " + units[i];
}

export function percent(value) {
  return value ? value.toFixed(value < 10 ? 1 : 0) + " %" : "";
}
