// The table of islands. Their states, their order and their groups are the daemon's, as in `godwit health`.

const ISLANDS_SHOWN = 16, ALIKE_SHOWN = 3, ISLANDS_MAX = 500;
let showsAllIslands = false;

function toneOfIsland({state, unhealthy, trouble, lag, reason}) {
  if (unhealthy || state === "stuck" || state === "down") return "bad";
  if (["unknown", "leaving", "drained", "restarting", "disconnected", "stopped"].includes(state)) return "warn";
  if (state === "held") return "held";
  if (state === "queued" || state === "starting") return "rest";
  if (trouble || reason) return "warn";
  return state === "serving" && lag === 0 ? "good" : "busy";
}

const spoken = code => code?.replaceAll("_", " ");
const amount = n => n == null ? NONE : count(n);

// A group's row has the words of its first island, and the figures of all.
function rowsOfFleet({islands, groups}) {
  const isListed = group => showsAllIslands || islands.length <= ISLANDS_SHOWN || group.islands <= ALIKE_SHOWN;
  let end = 0;
  return groups.flatMap(group => {
    const members = islands.slice(end, end += group.islands), regions = new Set(members.map(i => i.region));
    if (isListed(group)) return members;
    return [{...members[0], ...group, name: plural(group.islands, "island"), isGroup: true, version: group.min_version,
      region: regions.size > 1 ? plural(regions.size, "region") : members[0].region}];
  });
}

function versionOfIsland(i) {
  const behind = i.lag > 0 && `${i.max_version > i.version ? "up to " : ""}${count(i.lag)} behind`;
  const note = i.other_run ? "earlier run" : behind;
  return [version(i.version) + (i.max_version > i.version ? `–${i.max_version}` : ""), note && html("span", {class: "soft"}, ` (${note})`)];
}

// A column that names a member is left out if no island has that.
const ISLAND_COLUMNS = [
  ["Island", "first", i => i.isGroup ? html("i", {}, i.name) : i.name],
  ["Region", "wide", i => i.region ?? NONE],
  ["State", "", i => html("span", {class: `dot ${toneOfIsland(i)}`}, spoken(i.state))],
  ["Precision", "", i => i.precision ?? NONE, "precision"],
  ["Version", "", versionOfIsland],
  ["Tokens/s", "number wide", i => amount(i.tokens_per_s), "tokens_per_s"],
  ["Requests", "number wide", i => amount(i.requests), "requests"],
  ["Queue", "number wide", i => amount(i.queue), "queue"],
];

function describePool({name, pool, demand}) {
  return html("p", {class: "soft"},
    `The pool on ${name}${pool.paused ? " is paused, and" : ""} has ${count(pool.ready_islands)} of ${plural(pool.islands, "island")} ` +
    `ready, ${plural(pool.in_flight, "request")} in flight and ${count(pool.waiting)} waiting.`,
    demand && ` It wants ${plural(demand.islands, "island")}, because ${demand.reason}.`);
}

function drawFleet() {
  const {fleet} = state.health, rows = rowsOfFleet(fleet), omitted = rows.length - ISLANDS_MAX;
  const columns = ISLAND_COLUMNS.filter(([, , , member]) => !member || rows.some(i => i[member] != null));
  const click = () => { showsAllIslands = !showsAllIslands; drawFleet(); $("all-islands").focus({preventScroll: true}); };
  const note = i => [spoken(i.trouble), i.reason].filter(words => words).join(": ");
  show("pools", state.hosts.filter(h => h.pool).slice(0, ROWS).map(describePool),
    fleet.partial && soft("The pool's table is too large to send, so some islands lack its figures."));
  show("islands", rows.length ? table(columns, rows.slice(0, ISLANDS_MAX), note) : soft("There are no islands."),
    omitted > 0 && soft(`health.json has ${plural(omitted, "more island")}.`),
    (showsAllIslands || rows.some(i => i.isGroup)) &&
      html("button", {id: "all-islands", click}, showsAllIslands ? "Summarise alike islands" : "Show every island"));
}
