// The topology diagram, with this host in the centre. Solid lines are one host's links, drawn from it or from the
// relay; faint lines are the links among the others. Line width shows traffic.

const svgNS = "http://www.w3.org/2000/svg";
const lineHeight = 15;
const clearance = 36; // between the middle and a line that passes it
const letterWidth = 6.6; // about

export class Picture {
  shown = new Map(); // by peer ID: the elements of a host
  chords = new Map(); // by both peer IDs: the line between two other hosts

  constructor(svg) {
    this.svg = svg;
    this.faint = add(svg, "g");
    this.lines = add(svg, "g");
    this.dots = add(svg, "g");
    this.marks = add(svg, "g"); // highlighted dots, drawn on top
    this.labels = add(svg, "g");
  }

  // show draws the sorted hosts and the links between them. Hosts for which isFound is false are faded;
  // selected and pointed are peer IDs.
  show(hosts, links, isFound, selected, pointed) {
    this.svg.style.height = Math.min(560, 180 + 50 * hosts.length) + "px";
    const size = { width: this.svg.clientWidth, height: this.svg.clientHeight };
    if (!size.width) return;
    const roomy = hosts.length <= 16;
    const crowd = hosts.length > 60;
    const places = placed(hosts, size, roomy);
    const byName = new Map(hosts.map((h) => [h.hostName, h.host]));
    const from = places.get(hosts.find((h) => h.way === "self").host);
    const ranked = [...hosts].sort((a, b) => weight(b) - weight(a));
    const labels = fitLabels(ranked, places, size, roomy);
    for (const h of ranked) {
      const parts = this.parts(h.host);
      const at = places.get(h.host);
      const classes = [h.way, isFound(h) ? "" : "faded", h.host === selected ? "selected" : "", h.host === pointed ? "pointed" : ""].join(" ");
      const relay = h.way === "relay" && places.get(byName.get(h.via));
      set(parts.line, { d: path(relay || from, at, places.middle), class: classes, "stroke-width": width(h.in + h.out, crowd) });
      set(parts.dot, { cx: at.x, cy: at.y, r: h.here ? 9 : h.way === "self" || !crowd ? 6 : 3.5, class: classes });
      const layer = h.way === "direct" ? this.dots : this.marks;
      if (parts.dot.parentNode !== layer) layer.append(parts.dot);
      this.label(parts, labels.get(h.host), classes);
    }
    this.between(links, places);
    for (const [id, parts] of this.shown) {
      if (places.has(id)) continue;
      Object.values(parts).forEach((e) => e.remove());
      this.shown.delete(id);
    }

    function weight(h) {
      const important = { self: 5, none: 3, relay: 2, tcp: 2 }[h.way] ?? 0;
      return 1e3 * (h.host === selected || h.host === pointed ? 9 : isFound(h) ? important + 1 : 0) + Math.log10(1 + h.in + h.out);
    }
  }

  // between draws the links of which both ends are still there.
  between(told, places) {
    const links = told.filter((link) => places.has(link.from) && places.has(link.to));
    const keep = new Set(links.map((link) => link.key));
    for (const [key, chord] of this.chords) {
      if (keep.has(key)) continue;
      chord.remove();
      this.chords.delete(key);
    }
    for (const link of links) {
      let chord = this.chords.get(link.key);
      if (!chord) {
        chord = add(this.faint, "path");
        add(chord, "title");
        this.chords.set(link.key, chord);
      }
      set(chord, { d: path(places.get(link.from), places.get(link.to), places.middle), class: link.way, "stroke-width": width(link.bits, false) });
      chord.firstChild.textContent = link.title;
    }
  }

  // label draws a label from fitLabels. Without one, it draws nothing.
  label(parts, { lines = [], anchor = "middle", x, top } = {}, classes) {
    set(parts.label, { class: classes, "text-anchor": anchor });
    while (parts.label.children.length > lines.length) parts.label.lastChild.remove();
    lines.forEach((line, i) => {
      const span = parts.label.children[i] ?? add(parts.label, "tspan");
      set(span, { x, y: top + 12 + i * lineHeight });
      if (span.textContent !== line) span.textContent = line;
    });
  }

  // parts returns a host's SVG elements, creating them on first use.
  parts(id) {
    let parts = this.shown.get(id);
    if (!parts) {
      parts = { line: add(this.lines, "path"), dot: add(this.dots, "circle"), label: add(this.labels, "text") };
      for (const e of Object.values(parts)) e.dataset.host = id;
      this.shown.set(id, parts);
    }
    return parts;
  }
}

// fitLabels returns the labels that fit without overlapping, by peer ID. The hosts are sorted by importance. All names
// are placed before any details, so that one host's details never hide another's name.
function fitLabels(hosts, places, size, roomy) {
  const labels = new Map();
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  for (let count = 1; count <= (roomy ? 3 : 1); count++) {
    for (const h of hosts) {
      const texts = [h.hostName, h.figures, h.services].slice(0, count).filter(Boolean);
      const label = labelAt(places.get(h.host), texts, size);
      const free = [...labels].every(([id, other]) => id === h.host || !overlap(label, other));
      if (free) labels.set(h.host, label);
    }
  }
  return labels;
}

// labelAt returns a label beside a dot. Its lines extend away from the centre, where this host's label is.
function labelAt(at, texts, size) {
  const anchor = Math.abs(at.side) < 0.2 ? "middle" : at.side > 0 ? "start" : "end";
  const x = at.x + { middle: 0, start: 11, end: -11 }[anchor];
  const room = { middle: 180, start: size.width - x, end: x }[anchor];
  const most = Math.min(30, Math.floor((room - 4) / letterWidth));
  const mostOfName = Math.floor(most * 0.9); // its font is larger
  const lines = texts.map((text, i) => (i === 0 ? shorten(text, mostOfName, Math.floor(mostOfName / 2)) : shorten(text, most, 0)));

  const wide = 4 + letterWidth * Math.max(...lines.map((line) => line.length));
  const tall = lines.length * lineHeight;
  const left = x - { middle: wide / 2, start: 0, end: wide }[anchor];
  const gap = anchor === "middle" ? 10 : -lineHeight / 2; // between the dot's centre and the nearest line
  const top = at.up ? at.y - gap - tall : at.y + gap;
  return { lines, anchor, x, left, right: left + wide, top, bottom: top + tall };
}

// shorten limits a text to most characters, and keeps its last tail ones. Host names often differ only at their end.
function shorten(text, most, tail) {
  return text.length > most ? text.slice(0, most - tail - 1) + "…" + text.slice(text.length - tail) : text;
}

// placed positions the hosts: this one in the centre, the others in order on an ellipse.
function placed(hosts, { width, height }, roomy) {
  const middle = { x: width / 2, y: height / 2, side: 0, up: false };
  const margin = { x: roomy ? Math.min(180, width / 3.1) : Math.min(110, width / 5), y: roomy ? 60 : 30 }; // for labels
  const others = hosts.filter((h) => !h.here);
  const places = new Map(hosts.map((h) => [h.host, middle]));
  others.forEach((h, i) => {
    const angle = (2 * Math.PI * (i + 0.5)) / others.length - Math.PI / 2;
    const [side, down] = [Math.cos(angle), Math.sin(angle)];
    const up = down < 0.01; // also if it is level with this host, whose label is below its dot
    places.set(h.host, { x: middle.x + side * (width / 2 - margin.x), y: middle.y + down * (height / 2 - margin.y), side, up });
  });
  places.middle = middle;
  return places;
}

const point = (p) => p.x.toFixed(1) + " " + p.y.toFixed(1);

// path returns a line between two hosts. It bends around the middle, so that it does not seem to lead through this
// host. It bends no more than necessary, because a straight line misses the other hosts on the ellipse.
function path(from, to, middle) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  if (from === middle || to === middle || length === 0) return `M${point(from)} L${point(to)}`;

  const half = { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 };
  const normal = { x: (from.y - to.y) / length, y: (to.x - from.x) / length };
  const distance = normal.x * (half.x - middle.x) + normal.y * (half.y - middle.y);
  // A line through the middle bends upwards, away from this host's label.
  const isAway = Math.abs(distance) < 1 ? normal.y < 0 : distance > 0;
  // A quadratic curve goes half of the way to its control point.
  const bend = (isAway ? 2 : -2) * Math.max(0, clearance - Math.abs(distance));
  return `M${point(from)} Q${point({ x: half.x + bend * normal.x, y: half.y + bend * normal.y })} ${point(to)}`;
}

function width(bits, crowd) {
  const steps = Math.max(0, Math.log10(bits / 1e4)); // each ten times as much as the last
  return ((1 + Math.min(steps, 6) * 1.7) * (crowd ? 0.6 : 1)).toFixed(1);
}

function add(parent, name) {
  return parent.appendChild(document.createElementNS(svgNS, name));
}

function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    const text = String(value);
    if (element.getAttribute(name) !== text) element.setAttribute(name, text);
  }
}
