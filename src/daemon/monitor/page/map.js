// The map, drawn like a railway line: a station for each region in the order in which patches reach them, arcs for what
// flows between them, and the islands beside. Unlike a free layout it reads the same with 3 regions and 30, at any width.

const PILL = 26, GAP = 6, CELL = 10, LINES_MAX = 3, PILLS_MAX = 12;

// Its three largest sources, without those that gave under a tenth.
function sourcesOf(region) {
  const all = sum(region.flows, f => f.bytes);
  return region.flows.filter(f => f.from && f.bytes * 10 > all).sort((a, b) => b.bytes - a.bytes).slice(0, 3);
}

const publishes = hosts => hosts.some(h => h.state === "seeding");

// Depth first from the publisher, so that most arcs are short.
function downstream(regions) {
  const order = new Set(), source = new Map(regions.map(r => [r, sourcesOf(r)[0]?.from]));
  const visit = region => {
    if (order.has(region)) return;
    order.add(region);
    regions.filter(r => source.get(r) === region.name).forEach(visit);
  };
  [...regions.filter(r => publishes(r.hosts)), ...regions].forEach(visit);
  return [...order];
}

// A host outside any island stands for itself. An island is drawn as the table of the fleet has it.
function islandsOf(region) {
  return region.islands.flatMap(i => i.name ? [i] : i.hosts.map(h => ({name: h.name, hosts: [h]}))).map(i => {
    const row = state.islands.get(`${region.name}/${i.name}`);
    return {...i, row, tone: row ? toneOfIsland(row) : worst(i.hosts)};
  }).sort(byTone);
}

function wordsFor({row, hosts, tone}) {
  if (!row) return spoken(hosts.find(h => h.tone === tone).trouble?.code) ?? hosts[0].state;
  const condition = row.unhealthy ? row.trouble : row.state === "serving" ? row.trouble : row.state;
  return [row.version != null && version(row.version), row.other_run && "of an earlier run,", spoken(condition)].filter(s => s).join(" ");
}

function pills(islands, width) {
  let x = 0, y = 0;
  const shapes = islands.map(island => {
    const {name, hosts, tone} = island, says = fitted(wordsFor(island), width / 2);
    const label = fitted(name, Math.min(180, width - widthOf(says) - 28)), w = widthOf(label) + widthOf(says) + 28;
    if (x && x + w > width) [x, y] = [0, y + PILL + GAP];
    const pill = svg("g", {class: `island ${tone}`, transform: `translate(${x} ${y})`},
      svg("title", {}, `${name}: ${plural(hosts.length, "host")}`),
      svg("rect", {width: w, height: PILL, rx: 7}),
      svg("text", {x: 10, y: 17.5}, label),
      svg("text", {x: w - 10, y: 17.5, "text-anchor": "end", class: tone === "rest" ? "soft" : "solid"}, says));
    x += w + GAP;
    return pill;
  });
  return {shapes, height: y + PILL};
}

// Where a square stands for several islands each tone is rounded up: one in trouble among thousands still shows.
function cells(islands, width) {
  const across = Math.max(1, Math.floor(width / CELL)), each = Math.ceil(islands.length / (across * LINES_MAX));
  let at = 0;
  const shapes = TONES.map(tone => {
    const n = islands.filter(i => i.tone === tone).length;
    let d = "";
    for (let k = 0; k < n; k += each, at++) d += `M${at % across * CELL} ${Math.floor(at / across) * CELL}h7v7h-7z`;
    return n && svg("path", {class: `solid ${tone}`, d}, svg("title", {}, plural(n, "island"), each > 1 && `, up to ${each} per square`));
  });
  return {shapes, height: Math.ceil(at / across) * CELL};
}

function captionOf(region) {
  const [source] = sourcesOf(region);
  const flow = publishes(region.hosts) ? "publishes" : source && `${bytes(source.bytes)} from ${source.from}`;
  return [plural(region.hosts.length, "host"), flow].filter(s => s).join(" · ");
}

function station(region, x, y, width, choose) {
  const narrow = width < 600, left = 20, words = narrow ? width - left : 290, from = narrow ? left : left + words + 28;
  const islands = islandsOf(region), served = servedBy(region.hosts), top = narrow ? 54 : 16;
  const {shapes, height} = (islands.length > PILLS_MAX ? cells : pills)(islands, width - from);
  const name = fitted(region.name, words - widthOf(served) - 10, "600 14px");
  const shape = svg("g", {class: "region", transform: `translate(${x} ${y})`, click: () => choose(region.name)},
    y && svg("line", {class: "rule", x1: left, x2: width}),
    svg("circle", {class: `station ${worst(islands)} ${publishes(region.hosts) ? "origin" : ""}`, cy: 20, r: 6}),
    svg("text", {class: "name", x: left, y: 25}, name),
    svg("text", {class: "soft", x: left + widthOf(name, "600 14px") + 10, y: 25}, served),
    svg("text", {class: "soft", x: left, y: 44}, fitted(captionOf(region), words)),
    svg("g", {transform: `translate(${from} ${top})`}, shapes));
  return {shape, height: Math.max(58, top + height + 12)};
}

function arc(flow, to, x, ys, largest) {
  const y0 = ys.get(flow.from), y1 = ys.get(to), span = Math.abs(y1 - y0);
  const bend = (x - 14) * (1 - 1.3 * span / (span + 110));
  return svg("g", {class: "rest"},
    svg("title", {}, `${flow.from} → ${to}: ${bytes(flow.bytes)}`),
    svg("path", {class: "flow", "stroke-width": 1 + 1.5 * flow.bytes / largest,
      d: `M${x} ${y0}C${bend} ${y0 + Math.sign(y1 - y0) * 20} ${bend} ${y1} ${x - 15} ${y1}`}),
    svg("path", {class: "solid", d: `M${x - 9} ${y1}l-7 -4v8z`}));
}

function drawMap(regions, choose) {
  const width = $("map").clientWidth, x = regions.length < 2 ? 8 : width < 600 ? 44 : 76, ys = new Map();
  const largest = most(regions.flatMap(sourcesOf), f => f.bytes);
  let y = 0;
  const stations = downstream(regions).map(region => {
    const {shape, height} = station(region, x, y, width - x, choose);
    ys.set(region.name, y + 20);
    y += height;
    return shape;
  });
  const arcs = regions.flatMap(r => sourcesOf(r).filter(f => ys.has(f.from)).map(f => arc(f, r.name, x, ys, largest)));
  show("map", svg("svg", {height: y, role: "group", "aria-label": "Map of regions and islands"}, arcs, stations));
}
