// What the step records say of the run: plots of staleness, throughput and the fleet's size, and where the time went.

const PLOT_HEIGHT = 130, PLOT_TOP = 8, PLOT_FOOT = 20, STEPS_SHOWN = 6;
let pointedAt = null; // The place along the plots, from 0 to 1, at which the pointer is.

const seconds = s => duration(s == null ? null : s * 1000);
const decimal = n => n == null ? NONE : count(Number(n.toFixed(n < 100 ? 2 : 0)));
const compact = new Intl.NumberFormat("en", {notation: "compact", maximumSignificantDigits: 3}).format;
const nameOfStep = step => (step.adapter ? `${step.adapter} ` : "") + version(step.version);
const lastWith = (steps, member) => steps.findLast(step => step[member] != null);

// Each series is [member, class, word]. The first is the main one.
const PLOTS = [
  {id: "staleness", isWhole: true, series: [["staleness_mean", "series", "mean"], ["staleness_max", "series limit", "largest"]]},
  {id: "throughput", series: [["tokens_per_s", "series", "tokens/s"]]},
  {id: "size", isWhole: true, series: [["islands", "series", "serving"], ["wanted_islands", "series limit", "wanted"]]},
];

// An older record may stand for several steps, so each gets the place, from 0 to 1, of the last of them.
function placed(steps) {
  let done = 0;
  const ends = steps.map(step => done += step.steps ?? 1);
  return steps.map((step, i) => ({...step, place: done > ends[0] ? (ends[i] - ends[0]) / (done - ends[0]) : 0.5}));
}

const nearest = (steps, place) => steps.reduce((a, b) => Math.abs(b.place - place) < Math.abs(a.place - place) ? b : a);

function ticksUpTo(largest, isWhole) {
  const least = Math.max(largest / 4, isWhole || !largest ? 1 : 0), unit = 10 ** Math.floor(Math.log10(least));
  const gap = [1, 2, 5, 10].map(n => n * unit).find(n => n >= least);
  return Array.from({length: Math.max(1, Math.ceil(largest / gap)) + 1}, (_, i) => i * gap);
}

// A figure that is not known leaves a gap. Each piece begins with a stroke of no length, so a lone point shows as a dot.
function lineThrough(steps, member, x, y) {
  return steps.map((step, i) => step[member] == null ? ""
    : `${steps[i - 1]?.[member] == null ? `M${x(step)} ${y(step[member])}h0` : `L${x(step)} ${y(step[member])}`}`).join("");
}

function drawPlot({id, series, isWhole}, steps, otherwise) {
  const last = steps.findLast(step => series.some(([member]) => step[member] != null));
  if (!last) return show(id, soft(steps.length ? "This needs a pool that has had rollouts." : otherwise));
  const width = $(id).clientWidth, ticks = ticksUpTo(most(series, ([member]) => most(steps, step => step[member])), isWhole);
  const left = most(ticks, tick => widthOf(compact(tick))) + 10, foot = PLOT_HEIGHT - PLOT_FOOT;
  const x = step => (left + step.place * (width - left - 4)).toFixed(1);
  const y = value => (foot - value / ticks.at(-1) * (foot - PLOT_TOP)).toFixed(1);
  const shown = pointedAt == null ? lastWith(steps, series[0][0]) ?? last : nearest(steps, pointedAt);
  const label = (step, anchor) => svg("text", {class: "soft", x: x(step), y: PLOT_HEIGHT - 3, "text-anchor": anchor},
    fitted(nameOfStep(step), width / 3));
  $(id).onpointermove = e => pointAt((e.clientX - $(id).getBoundingClientRect().left - left) / (width - left - 4));
  $(id).onpointerleave = () => pointAt(null);
  show(id,
    html("p", {class: "reading"}, html("span", {class: "soft"}, `${nameOfStep(shown)}: `),
      series.flatMap(([member, , word], i) => [i ? ", " : "", html("b", {}, decimal(shown[member])), ` ${word}`])),
    svg("svg", {height: PLOT_HEIGHT, role: "img", "aria-label": `Plot over ${plural(steps.length, "step record")}`},
      ticks.flatMap(tick => [svg("line", {class: "rule", x1: left, x2: width, y1: y(tick), y2: y(tick)}),
        svg("text", {class: "soft", x: left - 8, y: y(tick), dy: 4, "text-anchor": "end"}, compact(tick))]),
      pointedAt != null && svg("line", {class: "mark", x1: x(shown), x2: x(shown), y1: PLOT_TOP, y2: foot}),
      series.toReversed().map(([member, kind]) => svg("path", {class: kind, d: lineThrough(steps, member, x, y)})),
      shown[series[0][0]] != null && svg("circle", {class: "solid serving", cx: x(shown), cy: y(shown[series[0][0]]), r: 3.5}),
      steps.length > 1 && label(steps[0], "start"), label(steps.at(-1), steps.length > 1 ? "end" : "middle")));
}

function pointAt(place) {
  pointedAt = place;
  drawPlots();
}

const whyNoSteps = () => state.stepsError || "No step has been recorded yet.";

function drawPlots() {
  const steps = placed(state.steps);
  for (const plot of PLOTS) drawPlot(plot, steps, whyNoSteps());
}

// The wait for an update begins before its version is published and ends after that, so it may exceed its step.
function timesOf(step) {
  const update = Math.min(step.update_wait_s ?? 0, step.step_s);
  return {...step, update, rollouts: Math.min(step.rollout_wait_s ?? 0, step.step_s - update)};
}

const timedSteps = () => state.steps.filter(step => step.complete && step.step_s > 0).map(timesOf);
const percent = (part, whole) => `${Math.round(100 * part / whole)} %`;

// If the wait for rollouts is not known, it is part of the rest. A step that is too long for the scale keeps its proportions.
function stepRow(step, full) {
  const waited = step.update + step.rollouts, bars = [["training", step.step_s], ["staged", waited], ["updating", step.update]];
  const share = `${step.rollout_wait_s == null ? "update" : "waited"} ${percent(waited, step.step_s)} of `;
  const title = `${nameOfStep(step)}: update ${seconds(step.update_wait_s)}, rollouts ${seconds(step.rollout_wait_s)}`;
  return html("div", {class: "row", title}, html("span", {}, version(step.version)),
    chart(Math.max(full, step.step_s), bars, step.step_s > full ? Infinity : 0),
    html("span", {}, html("span", {class: "soft wide"}, share), seconds(step.step_s)));
}

function describeUpdate(step) {
  const part = (words, s) => s != null && `${words} ${seconds(s)}`;
  const parts = [part("encoding", step.encode_s), part("delivery", step.deliver_s), part("staging", step.stage_s), part("the pause", step.pause_s)];
  return soft([`The update to ${nameOfStep(step)} had ${bytes(step.patch_bytes)}, and was served after ${seconds(step.served_s)}`,
    parts.filter(words => words).join(", ")].filter(words => words).join(": ") + ".");
}

function drawStepTimes() {
  const steps = timedSteps().slice(-STEPS_SHOWN).reverse(), full = scaleOf(steps.map(step => step.step_s));
  const served = lastWith(state.steps, "served_s");
  show("times", steps.length ? [...steps.map(step => stepRow(step, full)), axis(full * 1000)] : soft(whyNoSteps()), served && describeUpdate(served));
}
