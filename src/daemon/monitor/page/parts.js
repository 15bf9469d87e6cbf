// Elements, numbers and tones. All that other hosts say is hostile: it becomes text nodes, never markup.
"use strict";

const NONE = "–";
const TONES = ["bad", "warn", "busy", "held", "good", "rest"]; // the worst first

const $ = id => document.getElementById(id);
const sum = (list, of) => list.reduce((n, x) => n + of(x), 0);
const most = (list, of) => list.reduce((n, x) => Math.max(n, of(x) ?? 0), 0);
const byTone = (a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone);
const worst = list => TONES.find(tone => list.some(x => x.tone === tone)) ?? "rest";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else element.setAttribute(name, value);
  }
  element.append(...children.flat().filter(child => child));
  return element;
}

const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
const withCode = text => text.split("`").map((part, i) => i % 2 ? html("code", {}, part) : part);
const soft = text => html("p", {class: "soft"}, text);

function show(id, ...children) {
  $(id).replaceChildren();
  fill($(id), {}, children);
}

// columns: [title, class, row => content]. A row's note stands under it, across as many columns as any width shows.
function table(columns, rows, note = () => "") {
  const cells = row => html("tr", {}, columns.map(([, kind, of]) => html("td", {class: kind}, of(row))));
  const under = text => text && html("tr", {}, html("td", {class: "soft", colspan: 3}, text));
  return html("table", {},
    html("thead", {}, html("tr", {}, columns.map(([title, kind]) => html("th", {class: kind}, title)))),
    html("tbody", {}, rows.flatMap(row => [cells(row), under(note(row))])));
}

const integers = new Intl.NumberFormat("en");
const count = n => integers.format(n);
const plural = (n, word) => `${count(n)} ${word}${n === 1 ? "" : "s"}`;
const rounded = n => n.toFixed(Math.abs(n) < 9.95 ? 1 : 0);
const version = v => v == null ? NONE : `v${v}`;

function bytes(n) {
  if (n == null) return NONE;
  let unit = 0;
  for (; n >= 999.5 && unit < 6; unit++) n /= 1000;
  return unit ? `${rounded(n)} ${" kMGTPE"[unit]}B` : `${Math.round(n)} B`;
}

function duration(ms) {
  if (ms == null) return NONE;
  const units = [[86400e3, 2, "d"], [3600e3, 2, "h"], [60e3, 2, "min"], [1e3, 1, "s"], [1, 0, "ms"]];
  const [size, , name] = units.find(([size, least]) => Math.abs(ms) >= size * least);
  return `${rounded(ms / size)} ${name}`;
}

// Text in SVG neither wraps nor clips by itself.
const ruler = document.createElement("canvas").getContext("2d");

function widthOf(text, font = "12.5px") {
  ruler.font = `${font} system-ui, sans-serif`;
  return ruler.measureText(text).width;
}

function fitted(text, width, font) {
  const share = width / widthOf(text, font);
  if (share >= 1) return text;
  text = text.slice(0, Math.ceil(text.length * share));
  while (text && widthOf(`${text}…`, font) > width) text = text.slice(0, -1);
  return `${text}…`;
}

const isSilent = host => host.state === "unreachable" || host.state === "suspect";

function toneOf(host) {
  if (host.trouble?.unhealthy) return "bad";
  if (host.state === "held" && !host.draining) return "held";
  if ((host.trouble && host.trouble.code !== "no_engine") || host.draining || isSilent(host)) return "warn";
  if (host.state === "idle" || host.state === "seeding") return "rest";
  return host.state === "serving" && host.lag === 0 ? "good" : "busy";
}

// "v7", or "v5–7" where the hosts differ.
function servedBy(hosts) {
  const served = hosts.filter(h => !h.engine_down).map(h => h.served).filter(v => v != null).sort((a, b) => a - b);
  return !served.length ? "" : version(served[0]) + (served[0] === served.at(-1) ? "" : `–${served.at(-1)}`);
}
