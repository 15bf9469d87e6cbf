// Asks for the documents of proto/HEALTH.md while the page is looked at, and draws them.

const EVERY_MS = 3000, PATIENCE_MS = 20000, OLD_MS = 75000, ROWS = 20;
const state = {self: null, health: null, ledger: null, records: [], abandoned: [], job: null, steps: [], hosts: [], islands: new Map(), origin: null,
  error: "", ledgerError: "", stepsError: "", rows: ROWS, drawnAt: null};

// The hosts that load adapters say how far they are with each one's newest version. A trainer may name it STEM-vN.
function verdictOfAdapter({adapter: name, version: newest}) {
  const stateAt = h => h.adapters?.find(a => a.name === name ? a.version >= newest : a.name === `${name}-v${newest}`)?.state;
  const hosts = state.hosts.filter(follows), loaded = hosts.filter(h => stateAt(h) === "loaded").length;
  const subject = `Version ${newest} of the adapter ${name}`;
  if (!state.hosts.some(stateAt)) return null; // It has been withdrawn.
  if (loaded && loaded === hosts.length) return ["good", `${subject} is served everywhere`];
  return [hosts.some(h => stateAt(h) === "refused") ? "warn" : "busy", `${subject} is loaded on ${count(loaded)} of ${plural(hosts.length, "host")}`];
}

function verdictOf({head, summary: s, fleet, partial, healthy}) {
  const {islands, serving_newest: newest, states: {held, stuck}} = fleet.summary;
  if (s.troubled) return ["bad", `${plural(s.troubled, "host")} ${s.troubled === 1 ? "needs" : "need"} attention`];
  if (stuck) return ["bad", `${plural(stuck, "island")} ${stuck === 1 ? "is" : "are"} stuck`];
  if (partial) return ["warn", `${plural(s.hosts - s.answered, "host")} did not answer`];
  if (!head) return ["rest", "Nothing is published yet"];
  if (!healthy) return ["bad", "The head has expired: the publisher is not renewing it"];
  if (!state.hosts.some(h => h.ranks)) return ["rest", `Version ${head.version} is published; no engine is attached`];
  const ofAdapter = state.job && newest + held === islands && verdictOfAdapter(state.steps.at(-1));
  if (ofAdapter) return ofAdapter;
  if (newest && newest === islands) return ["good", `Version ${head.version} is served everywhere`];
  return [newest + held === islands ? "good" : "busy", `Version ${head.version} is served by ${count(newest)} of ${plural(islands, "island")}` +
    (held ? `; ${count(held)} ${held === 1 ? "is" : "are"} held` : "")];
}

function drawVerdict(health) {
  const [tone, words] = verdictOf(health), {head, summary, run_name: name} = health, left = head?.expires_in_s * 1000;
  show("verdict", html("span", {class: `dot ${tone}`}, words));
  show("run", head && ["Run ", name && html("b", {}, name), name ? ` (${health.run.slice(0, 8)})` : health.run.slice(0, 8), ` of policy ${health.policy}`]);
  show("head", `${plural(summary.hosts, "host")} in ${plural(health.regions.length, "region")}`,
    head && ` · head ${left > 0 ? `valid for ${duration(left)}` : "expired"}`);
  const partial = [health, state.ledger].find(doc => doc?.partial)?.summary;
  $("partial").hidden = !partial;
  show("partial", partial && `Partial: ${count(partial.answered)} of ${plural(partial.hosts, "host")} answered. ` +
    "The figures cover only those hosts.");
}

const figure = (title, value, note) => html("div", {}, html("dt", {}, title), html("dd", {}, value), html("dd", {class: "soft"}, note));

function drawFigures({head, asked_ns: now, fleet: {summary: s}}) {
  const newest = state.steps.at(-1), stale = lastWith(stepsOfRun(), "staleness_mean"), step = timedSteps().at(-1);
  const waited = timedSteps().findLast(x => x.rollout_wait_s != null);
  const abandoned = sum(state.abandoned.filter(x => jobOf(x) === state.job && !x.rewind), x => x.steps);
  show("figures",
    figure("Newest version", version(state.job ? newest.version : head?.version), newest &&
      `last step ${duration(Math.max(1000, (now - newest.published_ns) / 1e6))} ago${abandoned ? `; ${count(abandoned)} abandoned` : ""}`),
    figure("Islands serving", count(s.states.serving), `of ${count(s.islands)}${s.wanted == null ? "" : `; ${count(s.wanted)} wanted`}`),
    figure("Staleness", decimal(stale?.staleness_mean), stale && `versions, in the step to ${nameOfStep(stale)}; largest ${decimal(stale.staleness_max)}`),
    figure("Tokens a second", amount(s.tokens_per_s), s.queue != null && `${plural(s.queue, "request")} queued`),
    figure("Step", seconds(step?.step_s), step && `to ${nameOfStep(step)}; ${seconds(step.update_wait_s)} for the update`),
    figure("Wait for rollouts", waited ? percent(waited.rollouts, waited.step_s) : NONE, waited && `of the step to ${nameOfStep(waited)}`));
}

// Only these hosts are expected to serve each new version.
const follows = h => h.served != null && !isSilent(h) && !h.engine_down && !h.draining && h.state !== "held" && !h.trouble?.unhealthy;

function drawDelivery({run, summary: s}, all) {
  // The last host of a version that is still spreading is not known yet.
  const versions = all.filter(v => isSameRun(v.run, run)), followers = state.hosts.filter(follows).length;
  const whole = versions.slice(0, 3).find(v => v.serving_ms?.hosts >= Math.min(v.engines, followers));
  const last = whole ?? versions.find(v => v.serving_ms);
  const of = words => last && `${words}, ${version(last.version)}`;
  show("delivery",
    figure("Time to serve", duration(last?.serving_ms.max), of(whole ? "slowest host" : "so far")),
    figure("Pause", duration(last?.pause_ms?.max), of("longest")),
    figure("Border bytes", last ? borderRatio(last) : NONE, of("the patch size")),
    figure("Traffic", `${bytes(s.rx_bytes_per_s)}/s`, "all hosts, last 10 s"));
}

function drawWaits() {
  const tones = {stuck: "bad", under_way: "busy", routine: "rest"};
  const waits = state.hosts.flatMap(h => h.pool?.waits ?? []).slice(0, ROWS);
  $("waiting").hidden = !waits.length;
  show("waits", waits.map(({outlook, text}) =>
    html("div", {class: `trouble ${tones[outlook]}`}, html("p", {}, withCode(`${text.charAt(0).toUpperCase()}${text.slice(1)}.`)))));
}

// By cause: a thousand hosts with one trouble are one entry.
function drawTroubles() {
  const troubled = state.hosts.filter(h => h.trouble), codes = [...new Set(troubled.map(h => h.trouble.code))];
  $("attention").hidden = !codes.length;
  show("troubles", codes.map(code => {
    const hosts = troubled.filter(h => h.trouble.code === code), [first] = hosts, more = hosts.length - 4;
    const names = hosts.slice(0, 4).map(h => h.name).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
    return html("div", {class: `trouble ${first.tone}`},
      html("p", {}, html("b", {}, names), ` · ${first.trouble.what}`),
      ...first.notice ? [html("p", {}, first.notice)] : [],
      soft(withCode(first.trouble.remedy)));
  }));
}

const stateOf = host => (host.engine_down ? "not serving" : host.state) + (host.draining ? ", drained" : "");
const ifHeard = of => host => isSilent(host) ? NONE : of(host);
const HOST_COLUMNS = [
  ["Host", "", h => h.name],
  ["Region / island", "wide first", h => h.place.replace(/\/$/, "")],
  ["State", "", h => html("span", {class: `dot ${h.tone}`}, stateOf(h))],
  ["Engine", "wide", h => h.engine || NONE],
  ["Serves", "number", h => version(h.engine_down ? null : h.served)],
  ["Last pause", "number wide", h => duration(h.last_pause_ms || null)],
  ["Received", "number wide", ifHeard(h => bytes(h.rx_bytes))],
];

function drawHosts() {
  const words = $("filter").value.toLowerCase().split(" ");
  const found = state.hosts.filter(h => words.every(w => `${h.name} ${h.place} ${stateOf(h)}`.toLowerCase().includes(w)));
  const click = () => { state.rows += 5 * ROWS; drawHosts(); };
  show("hosts", found.length ? table(HOST_COLUMNS, found.slice(0, state.rows), h => h.last_error) : soft("No host matches."),
    found.length > state.rows && html("button", {id: "more", click}, `Show more of ${count(found.length)}`));
}

function chooseRegion(name) {
  $("filter").value = `${name}/`;
  drawHosts();
  $("filter").scrollIntoView();
}

function drawSelf({name, release, policies}) {
  show("self", `As seen from ${name} · godwitd ${release}`);
  show("policies", policies.filter(p => !state.health?.further_policies.includes(p)).map(p =>
    html("a", {id: `policy-${p}`, href: `?policy=${encodeURIComponent(p)}`, "aria-current": p === state.health?.policy}, p)));
}

function drawAge() {
  const age = state.drawnAt && Date.now() - state.drawnAt, isOld = Boolean(state.error) || age > OLD_MS;
  const since = state.drawnAt ? `This page shows the state at ${new Date(state.drawnAt).toLocaleString()}.` : "";
  const words = `${state.error} ${since}`;
  show("age", age == null ? "loading…" : age < 10000 && !isOld ? "up to date" : `${duration(age)} old`);
  $("old").hidden = !isOld;
  if ($("old").textContent !== words) show("old", words); // a screen reader says it once
  document.title = `${isOld ? "Out of date" : $("verdict").textContent || "Loading"} · Godwit`;
}

function draw() {
  const focus = document.activeElement?.id, versions = state.ledger?.versions ?? [];
  if (state.self) drawSelf(state.self);
  if (!state.health) return;
  document.querySelector("main").hidden = false;
  drawJobs();
  drawVerdict(state.health);
  drawFigures(state.health);
  drawWaits();
  drawTroubles();
  drawFleet();
  drawPlots();
  drawStepTimes();
  drawDelivery(state.health, versions);
  drawVersions(versions, state.health.run, state.ledgerError || (state.ledger ? "No version yet." : "Loading…"));
  drawHosts();
  drawMap(state.health.regions, chooseRegion);
  if (focus) $(focus)?.focus({preventScroll: true});
  state.drawnAt = state.health.madeAt;
}

// madeAt is by this machine's clock, which need not agree with the daemon's.
async function ask(name) {
  const silent = () => { throw new Error("The daemon does not answer."); };
  const reply = await fetch(`${name}.json${location.search}`, {signal: AbortSignal.timeout(PATIENCE_MS)}).catch(silent);
  if (!reply.ok) throw new Error(`Cannot load ${name}.json: ${(await reply.text()).trim().slice(0, 200)}.`);
  return {...await reply.json().catch(silent), madeAt: Date.now() - 1000 * reply.headers.get("Age")};
}

async function askHealth() {
  state.self = await ask("host");
  state.health = await ask("health");
  for (const region of state.health.regions)
    region.hosts = region.islands.flatMap(island =>
      island.hosts.map(h => Object.assign(h, {tone: toneOf(h), place: `${region.name}/${island.name}`})));
  state.islands = new Map(state.health.fleet.islands.map(i => [`${i.region}/${i.name}`, i]));
  state.origin = state.health.regions.find(r => publishes(r.hosts))?.name;
  state.hosts = state.health.regions.flatMap(r => r.hosts).sort(byTone);
}

async function askLedger() {
  [state.ledger, state.ledgerError] = await ask("ledger").then(doc => [doc, ""], e => [null, e.message]);
}

async function askSteps() {
  [state.records, state.abandoned, state.stepsError] =
    await ask("steps").then(doc => [doc.steps, doc.abandoned ?? [], ""], e => [[], [], e.message]);
  followJob();
}

async function refresh() {
  try {
    await Promise.all([askHealth(), askLedger(), askSteps()]);
    state.error = "";
  } catch (e) {
    state.error = e.message;
  }
  if ((!state.error || !state.drawnAt) && getSelection().isCollapsed) draw(); // not under what is being copied
  drawAge();
}

async function keepFresh() {
  try {
    if (!document.hidden || !state.health) await refresh();
  } finally {
    // A large mesh is asked less often, so the daemon would only send the same megabytes again.
    setTimeout(keepFresh, EVERY_MS + (document.hidden ? 0 : state.hosts.length));
  }
}

$("filter").addEventListener("input", () => { state.rows = ROWS; drawHosts(); });
addEventListener("resize", () => {
  if (!state.drawnAt) return;
  drawPlots();
  drawMap(state.health.regions, chooseRegion);
});
setInterval(drawAge, 1000);
keepFresh();
