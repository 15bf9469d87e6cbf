// What the step records say of the run: plots of staleness, throughput and the fleet's size, and where the time went.

const PLOT_HEIGHT = 130, PLOT_TOP = 8, PLOT_FOOT = 20, STEPS_SHOWN = 6;
let pointedAt = null; // The place along the plots, from 0 to 1, at which the pointer is.

const seconds = s => duration(s == null ? null : s * 1000);
const decimal = n => n == null ? NONE : count(Number(n.toFixed(n < 100 ? 2 : 0)));
const compact = new Intl.NumberFormat("en", {notation: "compact", maximumSignificantDigits: 3}).format;
const isEarlier = step => step.run !== state.steps.at(-1).run; // It precedes a rewind, so its number may occur again.
const nameOfStep = step => step.isNow ? "now"
  : (step.adapter ? `${step.adapter} ` : "") + version(step.version) + (isEarlier(step) ? " before a rewind" : "");
const stepsOfRun = () => state.steps.filter(step => !isEarlier(step));
const lastWith = (steps, member) => steps.findLast(step => step[member] != null);

// A job is the model or one adapter. The page shows one at a time.
const jobOf = step => step.adapter ?? "";
let chosenJob = null; // by the reader

// Unless the reader has chosen a job, the page shows the one that has published last. It stays with an adapter that is
// still being trained, so that it does not jump between jobs that take turns.
function followJob() {
  const has = (records, job) => records.some(step => jobOf(step) === job), newest = jobOf(state.records.at(-1) ?? {});
  const isActive = state.job && has(state.records.slice(-3 * new Set(state.records.map(jobOf)).size), state.job);
  state.job = has(state.records, chosenJob) ? chosenJob : isActive ? state.job : newest;
  state.steps = state.records.filter(step => jobOf(step) === state.job);
}

function drawJobs() {
  const newest = new Map(state.records.map(step => [jobOf(step), step.version]));
  const choose = job => e => { e.preventDefault(); chosenJob = job; followJob(); draw(); };
  $("jobs").hidden = newest.size < 2;
  show("jobs", [...newest].map(([job, v]) =>
    html("a", {id: `job-${job}`, href: "#", click: choose(job), ...job === state.job && {"aria-current": true}},
      `${job || "the model"} ${version(v)}`)));
}

// A record counts the islands at its publication, which may be before the first has started, so the present follows it.
function withPresent(steps) {
  const {states, wanted} = state.health.fleet.summary;
  return steps.length && wanted != null ? [...steps, {isNow: true, run: steps.at(-1).run, islands: states.serving, wanted_islands: wanted}] : steps;
}

// Each series is [member, class, word]. The first is the main one. `lack` is said if there is a pool, but no figure.
const PLOTS = [
  {id: "staleness", isWhole: true, series: [["staleness_mean", "series", "mean"], ["staleness_max", "series limit", "largest"]],
    lack: "A step's rollouts appear here when the next version is published."},
  {id: "throughput", series: [["tokens_per_s", "series", "tokens/s"]],
    lack: "A step's tokens appear here when the next version is published, if the engines report them."},
  {id: "size", isWhole: true, series: [["islands", "series", "serving"], ["wanted_islands", "series limit", "wanted"]],
    lack: "The islands appear here when the next version is published.", extend: withPresent},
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

// A rewind or a figure that is not known leaves a gap in the line. A point between two gaps is drawn by itself.
function drawSeries(steps, [member, kind], x, y) {
  const isJoined = (a, b) => a?.[member] != null && b?.[member] != null && a.run === b.run;
  const line = steps.map((step, i) => step[member] == null ? "" : `${isJoined(steps[i - 1], step) ? "L" : "M"}${x(step)} ${y(step[member])}`);
  const lone = steps.filter((step, i) => step[member] != null && !isJoined(steps[i - 1], step) && !isJoined(step, steps[i + 1]));
  return [svg("path", {class: kind, d: line.join("")}), ...lone.map(step =>
    svg("circle", {class: kind.replace("series", "point"), cx: x(step), cy: y(step[member]), r: kind === "series" ? 2.5 : 4}))];
}

function whyEmpty(lack) {
  if (state.stepsError) return state.stepsError;
  return state.hosts.some(h => h.pool) ? lack : "This is counted by a pool, and no host that answers runs one.";
}

function drawPlot({id, series, isWhole, lack, extend = steps => steps}) {
  const steps = placed(extend(state.steps)), last = steps.findLast(step => series.some(([member]) => step[member] != null));
  if (!last) return show(id, soft(whyEmpty(lack)));
  const width = $(id).clientWidth, ticks = ticksUpTo(most(series, ([member]) => most(steps, step => step[member])), isWhole);
  const left = most(ticks, tick => widthOf(compact(tick))) + 10, foot = PLOT_HEIGHT - PLOT_FOOT;
  const x = step => (left + step.place * (width - left - 6)).toFixed(1);
  const y = value => (foot - value / ticks.at(-1) * (foot - PLOT_TOP)).toFixed(1);
  const shown = pointedAt == null ? lastWith(steps, series[0][0]) ?? last : nearest(steps, pointedAt);
  const label = (step, anchor) => svg("text", {class: "soft", x: x(step), y: PLOT_HEIGHT - 3, "text-anchor": anchor},
    fitted(nameOfStep(step), width * 0.42));
  $(id).onpointermove = e => pointAt((e.clientX - $(id).getBoundingClientRect().left - left) / (width - left - 6));
  $(id).onpointerleave = () => pointAt(null);
  show(id,
    html("p", {class: "reading"}, html("span", {class: "soft"}, `${nameOfStep(shown)}: `),
      series.flatMap(([member, , word], i) => [i ? ", " : "", html("b", {}, decimal(shown[member])), ` ${word}`])),
    svg("svg", {height: PLOT_HEIGHT, role: "img", "aria-label": `Plot over ${plural(state.steps.length, "step record")}`},
      ticks.flatMap(tick => [svg("line", {class: "rule", x1: left, x2: width, y1: y(tick), y2: y(tick)}),
        svg("text", {class: "soft", x: left - 8, y: y(tick), dy: 4, "text-anchor": "end"}, compact(tick))]),
      pointedAt != null && svg("line", {class: "mark", x1: x(shown), x2: x(shown), y1: PLOT_TOP, y2: foot}),
      series.toReversed().flatMap(one => drawSeries(steps, one, x, y)),
      shown[series[0][0]] != null && svg("circle", {class: "solid serving", cx: x(shown), cy: y(shown[series[0][0]]), r: 3.5}),
      steps.length > 1 && label(steps[0], "start"), label(steps.at(-1), steps.length > 1 ? "end" : "middle")));
}

function pointAt(place) {
  pointedAt = place;
  drawPlots();
}

const whyNoSteps = () => state.stepsError || "No step has been recorded yet.";

function drawPlots() {
  for (const plot of PLOTS) drawPlot(plot);
}

// A trainer may report a wait that began before the step, and the two waits may overlap.
function timesOf(step) {
  const update = Math.min(step.update_wait_s ?? 0, step.step_s);
  return {...step, update, rollouts: Math.min(step.rollout_wait_s ?? 0, step.step_s - update)};
}

const timedSteps = () => stepsOfRun().filter(step => step.complete && step.step_s > 0).map(timesOf);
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
    parts.filter(words => words).join(", ")].filter(words => words).join(": ") + "." +
    (step.islands === 0 ? " No island was serving when it was published, so these times include a start." : ""));
}

function drawStepTimes() {
  const steps = timedSteps().slice(-STEPS_SHOWN).reverse(), full = scaleOf(steps.map(step => step.step_s));
  const served = lastWith(stepsOfRun(), "served_s");
  show("times", steps.length ? [...steps.map(step => stepRow(step, full)), axis(full * 1000)] : soft(whyNoSteps()), served && describeUpdate(served));
}
