// What the ledger says of the last versions: time-lines, border bytes, pauses and fingerprint checks.

const opened = new Set(); // time-lines whose details are shown

// bars: [tone, end], all from zero, the later over the earlier. What goes beyond `full` ends in an arrow.
function chart(full, bars, mark) {
  const at = value => `${100 * Math.max(0, Math.min(1, value / (full || 1)))}%`;
  return svg("svg", {height: 14, "aria-hidden": true},
    svg("line", {class: "rule", x2: "100%", y1: 7, y2: 7}),
    mark > 0 && svg("line", {class: "mark", x2: at(mark), y1: 7, y2: 7}),
    bars.map(([tone, end]) => end > 0 && svg("rect", {class: `solid ${tone}`, y: 2, height: 10, rx: 2, width: at(end)})),
    mark > full ? svg("text", {class: "soft", x: "100%", dx: 2, y: 11}, "»")
      : mark > 0 && svg("line", {class: "mark", x1: at(mark), x2: at(mark), y2: 14}));
}

// One anchor, or one engine that started an hour late, must not flatten all the others.
function scaleOf(values) {
  const sorted = values.filter(v => v > 0).sort((a, b) => a - b);
  return 1.05 * most(sorted.filter(v => v <= 5 * sorted[(sorted.length - 1) >> 1]), v => v);
}

const row = (tag, v, picture, ...words) =>
  html(tag, {class: "row"}, html("span", {}, version(v.version)), picture, html("span", {}, words));

// For each region that needed it from abroad. What came back into the publisher's own is waste, and counts against.
function borderBytes(v) {
  const regions = v.regions.filter(r => r.border_bytes && r.name !== state.origin).length;
  return regions ? v.border_bytes / regions : null;
}

const borderRatio = v => borderBytes(v) && v.patch_bytes ? `${(borderBytes(v) / v.patch_bytes).toFixed(2)}×` : NONE;

function details(v) {
  const steps = of => [["Fetched", "number wide", x => duration(of(x.fetched_ms))],
    ["Staged", "number wide", x => duration(of(x.staged_ms))], ["Serving", "number", x => duration(of(x.serving_ms))]];
  return html("div", {},
    soft(`${v.kind} of ${bytes(v.patch_bytes)}, published ${new Date(v.published_ns / 1e6).toLocaleString()}`),
    table([["Region (slowest host)", "", r => r.name], ["Border bytes", "", r => bytes(r.border_bytes || null)],
      ...steps(spread => spread?.max)], v.regions),
    table([["Host", "", h => h.name], ["Outcome", "", h => h.outcome], ...steps(ms => ms)], v.hosts, h => h.error),
    v.hosts_omitted && soft(`and ${plural(v.hosts_omitted, "host")} with the same or a better result`));
}

function timeline(v, full) {
  const key = `${v.run}-${v.version}`, bars = ["serving", "staged", "fetched"].map(step => [step, v[`${step}_ms`]?.p50]);
  const summary = row("summary", v, chart(full, bars, v.serving_ms?.max),
    html("span", {class: "soft wide"}, `${count(v.serving_ms?.hosts ?? 0)} of ${count(v.engines)} in `),
    duration(v.serving_ms?.max), v.failed && html("p", {class: "toned bad"}, `${count(v.failed)} failed`));
  summary.id = `version-${key}`;
  const toggle = e => e.target.open ? opened.add(key) : opened.delete(key);
  return html("details", opened.has(key) ? {toggle, open: ""} : {toggle}, summary, details(v));
}

function axis(full) {
  const step = [1, 2, 5, 10].map(n => n * 10 ** Math.floor(Math.log10(full / 4))).find(n => n >= full / 4);
  const ticks = [0, 1, 2, 3].filter(i => i * step <= full).map(i =>
    svg("text", {class: "soft", x: `${100 * i * step / full}%`, y: 11, "text-anchor": "middle"}, i ? duration(i * step) : "0"));
  return html("div", {class: "row"}, html("span", {}), svg("svg", {height: 14}, ticks));
}

function border(v, full) {
  return row("div", v, chart(full, [["staged", borderBytes(v)]], v.patch_bytes),
    borderRatio(v), html("span", {class: "soft second"}, ` ${bytes(v.patch_bytes)}`));
}

function pause(v, full) {
  return row("div", v, chart(full, [["staged", v.pause_ms?.p50]], v.pause_ms?.max),
    duration(v.pause_ms?.p50), v.pause_ms && html("span", {class: "soft second"}, ` ${duration(v.pause_ms.max)}`));
}

function checks(v, full) {
  const {passed, failed} = v.checks;
  return row("div", v, chart(full, [["good", passed + failed], ["bad", failed && Math.max(failed, full / 25)]]),
    failed ? html("span", {class: "toned bad"}, `${count(failed)} failed`) : passed ? `${count(passed)} passed` : NONE);
}

const isSameRun = (a, b) => a.slice(0, 24) === b.slice(0, 24); // Its precisions share so many digits.

// After a rewind or in a new run, the same number is another version.
function withRuns(versions, run, draw) {
  return versions.flatMap((v, i) => [
    !isSameRun(v.run, versions[i - 1]?.run ?? run) &&
      html("p", {class: "soft run"}, `${isSameRun(v.run, run) ? "This" : "Earlier"} run ${v.run.slice(0, 8)}`),
    draw(v)]);
}

function drawVersions(versions, run, otherwise) {
  const draw = (id, one, size, foot) => {
    const full = scaleOf(versions.map(size));
    show(id, versions.length ? withRuns(versions, run, v => one(v, full)) : soft(otherwise), full && foot?.(full));
  };
  document.body.style.setProperty("--label", `${most([...versions, ...state.steps], v => version(v.version).length) + 0.5}ch`);
  draw("timelines", timeline, v => (v.serving_ms ?? v.fetched_ms)?.max, axis);
  draw("borders", border, v => Math.max(borderBytes(v), v.patch_bytes));
  draw("pauses", pause, v => v.pause_ms?.max);
  draw("checks", checks, v => v.checks.passed + v.checks.failed);
}
