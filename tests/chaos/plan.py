"""Draws a fleet, ways of publishing and a schedule from a seed. It starts nothing."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Iterable
from dataclasses import dataclass, replace

# A seed has one option of each of these groups.
CHOICES = [("three ports", "one port", "relay"), ("vllm", "sglang")]
# The first serving host has all of these that were drawn, and each other host has some of them.
HOST_OPTIONS = ("base directory", "hub cache", "small disk", "in process", "reloads", "faulty gpu", "mirror", "proxy",
                "unreachable address")
BF16_BASE = "bf16 base"  # A host of a further precision has to convert its base.
DIRECTORY_STARTS = "directory starts"  # A host's engine cannot start from a stream.
FLEET_OPTIONS = ("two-host island", "compact", "released daemon", "kept caches")
# The first prompt of each such session has so many characters, and its reply has five times as many.
SESSION_OPTIONS = {"growing sessions": 30_000, "large bodies": 1_000_000}
RANK_WAYS = ("local ranks", "remote ranks", "trainer hook")
WAYS = ("directories", "watcher", "deltas", "pool calls", *RANK_WAYS)
RANK_OPTIONS = ("partial", "wait=False")
TRAINER_EVENTS = ("rewind", "new run", "new model", "anchor", "adapter", "pause", "refused step", "hung mount")
FAULTS = ("join", "leave", "lose", "stop", "reboot", "kill daemon", "kill engine", "kill trainer's daemon", "cut link", "long cut",
          "slow link", "full disk", "frozen daemon", "frozen engine", "stuck daemon", "stuck engine", "handovers")
INDEPENDENT = (*HOST_OPTIONS, *FLEET_OPTIONS, *WAYS, *RANK_OPTIONS, *TRAINER_EVENTS, *FAULTS, *SESSION_OPTIONS)
# With this option, hosts scrub all the time, and a burst of steps brings cumulative patches and anchors.
BACKGROUND = "background work"
CULPRITS = "crashing requests"
# These are about a larger or quantised model, and about the ranks of the SLICE_WAYS. A quantised model has one of the FORMATS.
SLICE_WAYS = ("local ranks", "remote ranks")
PRECISION_FORMATS = ("fp8-block128", "fp8-channel", "nvfp4", "mxfp4", "int4-g32", "int4-g128")
FORMATS = (*PRECISION_FORMATS, "kimi", "four-over-six", "fp8-tensor", "mxfp8")
LAYOUTS = ("whole tensors", "aligned slices", "straddling slices")
RANK_EVENTS = ("dying rank", "damaged rank", "diverged rank", "other ranks", "reset rank", "leaving ranks")
SLICE_OPTIONS = (*LAYOUTS, *RANK_EVENTS, "released ranks")
MODEL_OPTIONS = ("large tensors", "quantised", "kept scales", "held anchor")
JOB_EVENTS = ("second job", "kept deltas")
TAKEN_OVER = "taken over"
ROLLBACK = "rollback"
JOB_OPTIONS = ("head node", *JOB_EVENTS)
RESTARTED, STALE_RANK = "restarted job", "stale rank"
LORA_JOBS = "two lora jobs"
EXPORTS, KEPT_VERSIONS = ARCHIVE_OPTIONS = ("exports", "kept versions")
SLOW_ENGINE = "slow engine"
LAST_ENGINE = "last engine stops"  # while the trainer waits. A scaler would start another.
POWER_FAILURE = "power failure"  # It kills the trainer's daemon, so it comes only in plans that do that anyway.
LOST_VERSION = "start after a loss"
# Each of these empties a host's disk, starts the host, and kills something while its engine loads.
KILLED_STARTS = ("start loses host", "start loses daemon", "start loses engine", "start loses source")
REARRANGED = "rearranged weights"
ON_GPU = "weights on a gpu"  # Engines that write their own weights hold them on the emulated GPU, which is too slow for large ones.
GPU_RANKS = "ranks on a gpu"  # Most ranks of the SLICE_WAYS put from the memory of the emulated GPU.
IGNORING = "ignored weights"
DRAFT = "draft model"  # Checkpoints carry one, and every token depends on it too.
CONVERTING = "converting engine"  # With precisions, the engine of the island b says that it rounds its weights to fp16.
SMALL_BUDGETS, LONG_PROMPTS, UNEQUAL_SLOTS = POOL_OPTIONS = ("small budgets", "long prompts", "unequal slots")
PRECISIONS, HOLDS, SCALER = ELASTIC_OPTIONS = ("precisions", "holds", "scaler")
# With the first of these, the scaler lists its jobs, and the pool says which to start and stop. The others need that.
LISTED_JOBS, BROKEN_NODE, HANGING_NODE, TIME_LIMITS = SCALER_OPTIONS = ("listed jobs", "broken node", "hanging node", "time limits")
PREEMPTION = "preemption"  # of all of the scaler's islands at once
CLUSTER = "rented"  # The names of the scaler's islands begin with this.
# These need PyTorch, a build of another commit, FUSE, a wait for a timeout, many more steps or processes, or a larger model.
COSTLY = ("trainer hook", "released daemon", "long cut", "hung mount", "stuck daemon", "stuck engine", BACKGROUND, LORA_JOBS,
          *MODEL_OPTIONS, *SLICE_OPTIONS, *JOB_OPTIONS, CULPRITS, RESTARTED, STALE_RANK, SLOW_ENGINE, IGNORING, ROLLBACK,
          *ELASTIC_OPTIONS, *SCALER_OPTIONS, PREEMPTION, *KILLED_STARTS, POWER_FAILURE, TAKEN_OVER, GPU_RANKS, DRAFT,
          LAST_ENGINE, LOST_VERSION, *ARCHIVE_OPTIONS)
# A host cannot say that it is leaving while one of these hits it, or the hosts that it is connected to.
LOSE_MESSAGES = ("cut link", "long cut", "slow link", "kill daemon", "kill trainer's daemon", "frozen daemon", "stuck daemon",
                 "start loses daemon")

SCHEDULE_S = 8
LONG_CUT_S = 25  # The mesh declares a host dead after 20 s.


@dataclass(frozen=True)
class HostPlan:
    name: str
    region: str
    island: str
    options: frozenset[str]
    precision: str | None = None

    @property
    def stamped_precision(self) -> str | None:
        return f"fp16-from-{self.precision}" if CONVERTING in self.options else self.precision

    @property
    def is_rented(self) -> bool:
        return self.name.startswith(CLUSTER)


@dataclass(frozen=True, order=True)
class Event:
    """`target` is a host's name, or the way of publishing for a step and the trainer's other events."""

    at_s: float
    what: str
    target: str
    lasts_s: float = 0


@dataclass(frozen=True)
class Plan:
    seed: int
    options: frozenset[str]
    hosts: list[HostPlan]
    schedule: list[Event]
    precisions: tuple[str, ...] = ()

    def __str__(self) -> str:
        hosts = (f"  {h.name}, island {h.island} in {h.region}{f', {h.precision}' * bool(h.precision)}: {', '.join(sorted(h.options))}"
                 for h in self.hosts)
        events = (f"  {e.at_s:5.2f} s  {e.what} ({e.target}){f' for {e.lasts_s} s' * bool(e.lasts_s)}" for e in self.schedule)
        return "\n".join([f"seed {self.seed}: {', '.join(sorted(self.options))}", *hosts, *events])


def draw_options(rng: random.Random, without: Iterable[str]) -> set[str]:
    options = {option for option in INDEPENDENT if rng.random() < (0.25 if option in COSTLY else 0.45)} - set(without)
    options |= {rng.choice(group) for group in CHOICES}
    if options.isdisjoint(WAYS):
        options.add("directories")
    if options.isdisjoint(RANK_WAYS):
        options -= set(RANK_OPTIONS)
    return options


def draw_hosts(rng: random.Random, options: set[str]) -> list[HostPlan]:
    def some() -> set[str]:
        return {option for option in (*HOST_OPTIONS, "advertises") if option in options | {"advertises"} and rng.random() < 0.5}

    def alone(name: str, own: set[str]) -> HostPlan:
        return HostPlan(name, rng.choice(("home", "east", "west")), name, frozenset(own))

    hosts = [HostPlan("a", "east", "a", frozenset(options & set(HOST_OPTIONS) | some()))]
    if "two-host island" in options:  # One of its hosts must be able to dial the other.
        hosts.append(HostPlan("a2", "east", "a", frozenset(some() - {"proxy", "unreachable address"} | {"advertises"})))
    hosts.append(alone("b", some()))
    if options >= {"leave", "lose"}:
        hosts.append(alone("c", some()))
    if "join" in options:
        hosts.append(alone("late", some() - {"faulty gpu"}))
    if "released daemon" in options:
        hosts.append(alone("released", {"released daemon", "advertises"}))
    return hosts


def draw_training(rng: random.Random, options: set[str]) -> list[Event]:
    """Each way of publishing is one job, which begins with a step. The jobs follow each other."""
    ways = [way for way in WAYS if way in options]
    rng.shuffle(ways)
    jobs: dict[str, list[str]] = {way: [] for way in ways}
    for what in [what for what in TRAINER_EVENTS if what in options for _ in range(rng.randint(1, 2))] + ["step"] * 5:
        jobs[rng.choice(ways)].append(what)
    events = [(what, way) for way, job in jobs.items() for what in ["step", *rng.sample(job, len(job))]]
    times = sorted(rng.sample(range(100 * SCHEDULE_S), len(events)))
    return [Event(at / 100, what, way) for at, (what, way) in zip(times, events)]


def draw_faults(rng: random.Random, options: set[str], hosts: list[HostPlan], training: list[Event]) -> list[Event]:
    """Most faults come just after a publication has begun, so that they meet a transfer or a commit."""
    # A released daemon has faults that cannot be fixed any more, so only its link is cut.
    serving = [h.name for h in hosts if h.name not in ("late", "released")]
    events, gone_at_s, relays = [], {}, ["relay"] * ("relay" in options)
    for what in [what for what in FAULTS if what in options]:
        is_final = what in ("join", "leave", "lose")
        for _ in range(1 if is_final or what in COSTLY else rng.randint(1, 2)):
            at_s = round(rng.choice(training).at_s + rng.expovariate(10), 2)
            present = [name for name in serving if at_s < gone_at_s.get(name, math.inf)]
            staying = [name for name in serving[1:] if name not in gone_at_s]
            targets = {"join": ["late"], "leave": staying, "lose": staying, "kill trainer's daemon": ["trainer"],
                       "kill daemon": present + relays, "full disk": [*present, "trainer"],
                       "cut link": [*(h.name for h in hosts), "trainer"], "long cut": [*present, "trainer"],
                       "slow link": [*present, "trainer"], "frozen daemon": [*present, "trainer", *relays],
                       "stuck daemon": present + relays}
            target = rng.choice(targets.get(what, present))
            if is_final:
                gone_at_s[target] = at_s
            lasts_s = 0 if is_final or "stuck" in what else LONG_CUT_S if what == "long cut" else round(rng.uniform(0.1, 4), 1)
            events.append(Event(at_s, what, target, lasts_s))
    return events


def draw_model_and_ranks(rng: random.Random, options: set[str], training: list[Event], without: Iterable[str]) -> list[Event]:
    """Adds to the options, and returns the events that they bring."""
    options |= {option for option in (*MODEL_OPTIONS, *SLICE_OPTIONS) if rng.random() < 0.5} - set(without)
    if options.isdisjoint(SLICE_WAYS):
        options -= set(SLICE_OPTIONS)
    if "quantised" in options:
        options.add(rng.choice(FORMATS))
    if "quantised" not in options or options.isdisjoint(RANK_WAYS):
        options.discard("kept scales")
    of_slices = [event for event in training if event.target in SLICE_WAYS]
    return [Event(before.at_s + 0.002, what, before.target) for what in (*RANK_EVENTS, "held anchor") if what in options
            for before in [rng.choice(of_slices if what in RANK_EVENTS else training)]]


def draw_scaling(rng: random.Random, options: set[str], training: list[Event]) -> list[Event]:
    """Adds to the options, and returns the preemption if there is one. It comes without notice if it lasts."""
    if rng.random() < 0.7:
        options |= {LISTED_JOBS, *(option for option in SCALER_OPTIONS[1:] if rng.random() < 0.6)}
    if rng.random() < 0.4:
        return []
    options.add(PREEMPTION)
    return [Event(rng.choice(training).at_s, PREEMPTION, CLUSTER, rng.choice((0, 2)))]


def draw_elastic(plan: Plan, training: list[Event], without: Iterable[str]) -> Plan:
    """Further precisions need a model in bf16, so most of those get them. The islands a and b then differ."""
    rng, hosts, precisions = random.Random(f"{plan.seed} elastic"), plan.hosts, ()
    shares = {PRECISIONS: 0.7 * ("quantised" not in plan.options), HOLDS: 0.5, SCALER: 0.35}
    options = {option for option, share in shares.items() if rng.random() < share} - set(without)
    if SCALER in options:
        hosts = hosts + [HostPlan(name, "west", name, hosts[0].options - {"faulty gpu"}) for name in (f"{CLUSTER}-1", f"{CLUSTER}-2")]
    gone = {event.target for event in plan.schedule if event.what in ("leave", "lose")}
    if HOLDS in options and len({host.island for host in hosts if host.name not in gone}) == 1:  # One must be left for training.
        hosts = [*hosts, HostPlan("spare", "home", "spare", frozenset())]
    if PRECISIONS in options:
        precisions = ("bf16", *rng.sample(PRECISION_FORMATS, rng.choice((1, 1, 2))))
        of_island = {host.island: rng.choice(precisions) for host in hosts} | dict(zip("ab", rng.sample(precisions, 2)))
        hosts = [replace(host, precision=of_island[host.island]) for host in hosts]
        bases = random.Random(f"{plan.seed} bases")
        hosts = [replace(host, options=host.options | ({BF16_BASE} - set(without)))
                 if host.precision != "bf16" and host.options & {"base directory", "hub cache"} and bases.random() < 0.7 else host
                 for host in hosts]
        if random.Random(f"{plan.seed} {CONVERTING}").random() < 0.5 and CONVERTING not in without:
            hosts = [replace(host, options=host.options | {CONVERTING}) if host.name == "b" else host for host in hosts]
    # Training falls behind its schedule, so only an early hold is sure to meet faults.
    holds = [Event(before.at_s + 0.001, "hold", before.target) for before in (training[0], rng.choice(training)) if HOLDS in options]
    scaling = draw_scaling(random.Random(f"{plan.seed} scaling"), options, training) if SCALER in options else []
    return Plan(plan.seed, plan.options | options, hosts, sorted(plan.schedule + holds + scaling), precisions)


def draw_starts(plan: Plan, training: list[Event], without: Iterable[str]) -> Plan:
    """The source is the trainer's daemon, so the plan must be one in which that is killed."""
    rng = random.Random(f"{plan.seed} starts")
    options = {option for option in (*KILLED_STARTS, DIRECTORY_STARTS) if rng.random() < 0.35} - set(without)
    options -= set() if "kill trainer's daemon" in plan.options else {"start loses source"}
    unfit = {"late", "released", *(event.target for event in plan.schedule if event.what in ("leave", "lose"))}
    fit = [host.name for host in plan.hosts if host.name not in unfit and not host.is_rented]
    events = [Event(rng.choice(training).at_s + 0.006, what, rng.choice(fit)) for what in KILLED_STARTS if what in options]
    hosts = [replace(host, options=host.options | {DIRECTORY_STARTS})
             if DIRECTORY_STARTS in options and (host.name == "a" or rng.random() < 0.5) else host for host in plan.hosts]
    return replace(plan, options=plan.options | options, hosts=hosts, schedule=sorted(plan.schedule + events))


def draw(seed: int, without: Iterable[str] = ()) -> Plan:
    rng = random.Random(seed)
    options = draw_options(rng, without)
    options = options - {"small disk"} | ({"small disk"} - set(without) if seed % 2 else set())
    hosts, training = draw_hosts(rng, options), draw_training(rng, options)
    schedule = training + draw_faults(rng, options, hosts, training)
    if rng.random() < 0.4 and BACKGROUND not in without:
        options.add(BACKGROUND)
        before = rng.choice(training[:len(training) // 2])
        schedule.append(Event(before.at_s + 0.005, "burst", before.target))
    if random.Random(f"{seed} {CULPRITS}").random() < 0.35 and CULPRITS not in without:
        options.add(CULPRITS)
    schedule += draw_model_and_ranks(rng, options, training, without)
    options |= {option for option in JOB_OPTIONS if rng.random() < 0.6} - set(without)
    schedule += [Event(before.at_s + 0.007, what, before.target) for what in JOB_EVENTS if what in options
                 for before in [rng.choice(training)]]
    if rng.random() < 0.35 and SLOW_ENGINE not in without:  # The first host never leaves.
        options.add(SLOW_ENGINE)
        schedule.append(Event(rng.choice(training).at_s, SLOW_ENGINE, "a", rng.choice((18, 50, 51, 70))))
    if rng.random() < 0.5 and REARRANGED not in without:
        options.add(REARRANGED)
    if random.Random(f"{seed} {ON_GPU}").random() < 0.8 and ON_GPU not in without and "large tensors" not in options:
        options.add(ON_GPU)
    if random.Random(f"{seed} {GPU_RANKS}").random() < 0.6 and GPU_RANKS not in without and not options.isdisjoint(SLICE_WAYS):
        options.add(GPU_RANKS)
    if random.Random(f"{seed} {DRAFT}").random() < 0.4 and DRAFT not in without:
        options.add(DRAFT)
    options |= {option for option in POOL_OPTIONS if rng.random() < 0.5} - set(without)
    if rng.random() < 0.5 and RESTARTED not in without and not options.isdisjoint(SLICE_WAYS):
        options.add(RESTARTED)
        before = rng.choice([event for event in training if event.target in SLICE_WAYS])
        schedule.append(Event(before.at_s + 0.003, RESTARTED, before.target))
    own = random.Random(f"{seed} {STALE_RANK}")
    if own.random() < 0.5 and STALE_RANK not in without and not options.isdisjoint(SLICE_WAYS):
        options.add(STALE_RANK)
        before = own.choice([event for event in training if event.target in SLICE_WAYS])
        schedule.append(Event(before.at_s + 0.004, STALE_RANK, before.target))
    if (own := random.Random(f"{seed} {IGNORING}")).random() < 0.35 and IGNORING not in without:
        options.add(IGNORING)
        schedule.append(Event(own.choice(training).at_s, "stop", "a"))
    if (own := random.Random(f"{seed} {TAKEN_OVER}")).random() < 0.5 and TAKEN_OVER not in without:
        options.add(TAKEN_OVER)
        before = own.choice(training)
        schedule.append(Event(before.at_s + 0.009, TAKEN_OVER, before.target))
    if (own := random.Random(f"{seed} {LORA_JOBS}")).random() < 0.5 and LORA_JOBS not in without:
        options.add(LORA_JOBS)
        schedule += [Event(before.at_s + 0.0095, LORA_JOBS, before.target) for before in own.sample(training, 2)]
    for option in ARCHIVE_OPTIONS:
        if (own := random.Random(f"{seed} {option}")).random() < 0.6 and option not in without:
            options.add(option)
            schedule += [Event(before.at_s + 0.0025, option, before.target) for before in own.choices(training, k=3)]
    if (own := random.Random(f"{seed} {ROLLBACK}")).random() < 0.5 and ROLLBACK not in without:
        options.add(ROLLBACK)
        schedule += [Event(before.at_s + 0.0097, ROLLBACK, before.target) for before in own.sample(training, 2)]
    if random.Random(f"{seed} {LOST_VERSION}").random() < 0.4 and LOST_VERSION not in without:
        options.add(LOST_VERSION)
    if "kill trainer's daemon" in options and POWER_FAILURE not in without:
        schedule += [Event(before.at_s + 0.008, POWER_FAILURE, before.target)
                     for before in random.Random(f"{seed} {POWER_FAILURE}").sample(training, 2)]
    plan = draw_starts(draw_elastic(Plan(seed, frozenset(options), hosts, schedule), training, without), training, without)
    if random.Random(f"{seed} {LAST_ENGINE}").random() < 0.6 and LAST_ENGINE not in without and SCALER not in plan.options:
        return replace(plan, options=plan.options | {LAST_ENGINE})
    return plan


def pairs_of(options: Iterable[str]) -> set[tuple[str, str]]:
    """A format is paired only with the ways in which ranks convert to it."""
    return {pair for pair in itertools.combinations(sorted(options), 2)
            if set(pair).isdisjoint(FORMATS) or not set(pair).isdisjoint((*SLICE_WAYS, "kept scales"))}


ALL_PAIRS = pairs_of([*INDEPENDENT, BACKGROUND, *MODEL_OPTIONS, *SLICE_OPTIONS, *JOB_OPTIONS, *FORMATS, *POOL_OPTIONS, ROLLBACK,
                      CULPRITS, RESTARTED, STALE_RANK, TAKEN_OVER, SLOW_ENGINE, REARRANGED, ON_GPU, GPU_RANKS, IGNORING, DRAFT,
                      *ELASTIC_OPTIONS, *SCALER_OPTIONS, PREEMPTION, *KILLED_STARTS, DIRECTORY_STARTS, LORA_JOBS,
                      LAST_ENGINE, LOST_VERSION, *ARCHIVE_OPTIONS,
                      *itertools.chain(*CHOICES)]).difference(
    *map(pairs_of, [*CHOICES, (PRECISIONS, "quantised"), (PRECISIONS, "kept scales"), (ON_GPU, "large tensors"),
                    *((LAST_ENGINE, option) for option in (SCALER, *SCALER_OPTIONS, PREEMPTION))]))
MOST_SEEDS = 5000  # A few hundred have every pair. One that is still missing after so many cannot be drawn.


def plans_with_all_pairs(first: int) -> list[Plan]:
    """Draws from that seed on until every pair has occurred. It fails if ALL_PAIRS and draw() disagree."""
    plans, missing = [], set(ALL_PAIRS)
    for seed in range(first, first + MOST_SEEDS):
        plans.append(draw(seed))
        pairs = pairs_of(plans[-1].options)
        assert pairs <= ALL_PAIRS, f"seed {seed} has pairs that ALL_PAIRS lacks: {sorted(pairs - ALL_PAIRS)}"
        if not (missing := missing - pairs):
            return plans
    raise AssertionError(f"no seed has these pairs of ALL_PAIRS: {sorted(missing)}")


def covering(plans: list[Plan]) -> list[Plan]:
    """Returns a few of the plans, which have the same pairs as all of them. Most seeds only repeat the pairs of others."""
    chosen, fresh = [], [pairs_of(plan.options) for plan in plans]
    while best := max(fresh, key=len):
        chosen.append(plans[fresh.index(best)])
        fresh = [pairs - best for pairs in fresh]
    return chosen
