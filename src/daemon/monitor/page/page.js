// Asks for the documents of proto/HEALTH.md while the page is looked at, and draws them.

const EVERY_MS = 3000, PATIENCE_MS = 20000, OLD_MS = 75000, ROWS = 20;
const state = {self: null, health: null, ledger: null, hosts: [], origin: null, error: "", ledgerError: "", rows: ROWS, drawnAt: null};

function verdictOf({head, summary: s, partial, healthy}) {
  if (s.troubled) return ["bad", `${plural(s.troubled, "host")} ${s.troubled === 1 ? "needs" : "need"} attention`];
  if (partial) return ["warn", `${plural(s.hosts - s.answered, "host")} did not answer`];
  if (!head) return ["rest", "Nothing is published yet"];
  if (!healthy) return ["bad", "The head has expired: the publisher is not renewing it"];
  if (!state.hosts.some(h => h.ranks)) return ["rest", `Version ${head.version} is published; no engine is attached`];
  if (s.serving_head < s.engines)
    return ["busy", `Version ${head.version} is served by ${count(s.serving_head)} of ${plural(s.engines, "host")}`];
  return ["good", `Version ${head.version} is served everywhere`];
}

function drawVerdict(health) {
  const [tone, words] = verdictOf(health), {head, summary} = health, left = head?.expires_in_s * 1000;
  show("verdict", html("span", {class: `dot ${tone}`}, words));
  show("head", `${plural(summary.hosts, "host")} in ${plural(health.regions.length, "region")}`,
    head && html("span", {class: "wide"}, ` · run ${health.run.slice(0, 8)}`),
    head && ` · head ${left > 0 ? `valid for ${duration(left)}` : "expired"}`);
  const partial = [health, state.ledger].find(doc => doc?.partial)?.summary;
  $("partial").hidden = !partial;
  show("partial", partial && `Partial: ${count(partial.answered)} of ${plural(partial.hosts, "host")} answered. ` +
    "The figures cover only those hosts.");
}

function drawFigures({head, summary: s}, versions) {
  const figure = (title, value, note) => html("div", {}, html("dt", {}, title), html("dd", {}, value), html("dd", {class: "soft"}, note));
  // The last host of a version that is still spreading is not known yet.
  const whole = versions.slice(0, 3).find(v => v.serving_ms?.hosts >= v.engines), last = whole ?? versions.find(v => v.serving_ms);
  const of = words => last && `${words}, ${version(last.version)}`;
  show("figures",
    figure("Newest version", version(head?.version), s.max_lag != null && `largest lag ${count(s.max_lag)}`),
    figure("Serving the newest", count(s.serving_head), `of ${plural(s.engines, "engine host")}`),
    figure("Time to serve", duration(last?.serving_ms.max), of(whole ? "slowest host" : "so far")),
    figure("Pause", duration(last?.pause_ms?.max), of("longest")),
    figure("Border bytes", last ? borderRatio(last) : NONE, of("the patch size")),
    figure("Traffic", `${bytes(s.rx_bytes_per_s)}/s`, "all hosts, last 10 s"));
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
      soft(first.trouble.remedy.split("`").map((part, i) => i % 2 ? html("code", {}, part) : part)));
  }));
}

const POOL_COLUMNS = [
  ["Host", "", h => h.name + (h.pool.paused ? " (paused)" : "")],
  ["Ready islands", "number", h => `${count(h.pool.ready_islands)} of ${count(h.pool.islands)}`],
  ["In flight", "number", h => count(h.pool.in_flight)],
  ["Waiting", "number", h => count(h.pool.waiting)],
];

function drawPools() {
  const hosts = state.hosts.filter(h => h.pool).slice(0, ROWS);
  $("pool").hidden = !hosts.length;
  show("pools", table(POOL_COLUMNS, hosts));
}

const stateOf = host => host.state + (host.draining ? ", drained" : "");
const ifHeard = of => host => isSilent(host) ? NONE : of(host);
const HOST_COLUMNS = [
  ["Host", "", h => h.name],
  ["Region / island", "wide", h => h.place.replace(/\/$/, "")],
  ["State", "", h => html("span", {class: `dot ${h.tone}`}, stateOf(h))],
  ["Engine", "wide", h => h.engine || NONE],
  ["Serves", "number", h => version(h.served)],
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
  show("policies", policies.map(p =>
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
  drawVerdict(state.health);
  drawFigures(state.health, versions);
  drawTroubles();
  drawPools();
  drawVersions(versions, state.ledgerError || (state.ledger ? "No version yet." : "Loading…"));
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
  state.origin = state.health.regions.find(r => publishes(r.hosts))?.name;
  state.hosts = state.health.regions.flatMap(r => r.hosts).sort(byTone);
}

async function askLedger() {
  [state.ledger, state.ledgerError] = await ask("ledger").then(doc => [doc, ""], e => [null, e.message]);
}

async function refresh() {
  try {
    await Promise.all([askHealth(), askLedger()]);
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
addEventListener("resize", () => state.drawnAt && drawMap(state.health.regions, chooseRegion));
setInterval(drawAge, 1000);
keepFresh();
