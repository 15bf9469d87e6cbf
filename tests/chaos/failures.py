"""Judges the requests that failed at the pool: each must have been told a reason, and that must have been true at the time.

The evidence is what the test did, what the gates answered directly, and which engines got the request. Nothing that the pool
logs excuses it. `python3 failures.py DIRECTORY/evidence` judges a run that was kept.
"""

from __future__ import annotations

import bisect
import collections
import itertools
import math
import pickle
import re
import sys
from dataclasses import replace
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "e2e"))

from evidence import ENDS_TUNNEL, POOL, shared_part
from harness import Failed

NEWS_S = 1
"""A change at a gate takes at most so long to reach the pool, and the pool's answer to reach its client."""
RECOVERY_S = 30
"""So long after a fault an island must be back in the pool. It is back sooner if it has answered through the pool."""
VERSION_WAIT_S, ISLAND_WAIT_S, RETRIES = 2, 60, 2  # the defaults of gate.wait, pool.wait and pool.retries
KILLS_ENGINE = ("lose", "reboot", "kill engine", "stuck engine", "crash")
ENDS_ENGINE = (*KILLS_ENGINE, "leave", "stop", "restart")
HANDS_OVER = (*ENDS_ENGINE, "handovers")
INTERRUPTS = (*HANDS_OVER, *ENDS_TUNNEL)
HIDES = (*ENDS_ENGINE, *ENDS_TUNNEL, "start", "late entry", "slow engine", "scale down")
"""The gate may be ready, but not for the pool."""


def number_in(request, name, default):
    """Reads a part of its version constraint."""
    return int(found[1]) if (found := re.search(rf"{name}=(\d+)", request.accept)) else default


class Judge:
    def __init__(self, evidence):
        self.evidence, self.successes, self.served = evidence, [], collections.defaultdict(list)
        for request in evidence.requests:
            if request.host == POOL and request.error is None:
                at, host = self.attempts(request)[-1]
                self.served[host].append(at)
                self.successes.append((at, host, request))
        self.asked = {host: [sighting.asked for sighting in sightings] for host, sightings in evidence.sightings.items()}
        self.troubles = {host: [*self.troubles_of(host), *self.late_entries(host)] for host in evidence.islands}

    # --- what was so ---

    def attempts(self, request):
        return sorted(attempt for attempt in self.evidence.attempts.get(request.number, []) if attempt[0] < request.received)

    def sightings(self, host, began, ended):
        """They include the last one before that time, and the first one after it."""
        first, last = bisect.bisect(self.asked[host], began), bisect.bisect(self.asked[host], ended)
        return self.evidence.sightings[host][max(0, first - 1):last + 1]

    def troubles_of(self, host):
        """Yields what has happened to the host or on the way to it, and from when until when that may have mattered."""
        for act in self.evidence.acts:
            if act.host == host or (act.host not in self.evidence.islands and act.what in ENDS_TUNNEL):
                ready = [s.asked for s in self.evidence.sightings[host] if s.status == 200]
                back = next((at for at in ready if at > act.ended + NEWS_S), math.inf) + RECOVERY_S
                over = act.ended + NEWS_S * (act.what != "start")
                yield act.what, act.began, min([back, *(at for at in self.served[host] if at > over)])
                if act.what == "start" and ready and ready[0] < act.began:  # faults.py judges why `serve` has done that.
                    since = max(at for at in ready if at < act.began)
                    if not any((a.what, a.host) == ("scale down", host) and since < a.ended < act.began for a in self.evidence.acts):
                        yield "restart", since, act.ended

    def late_entries(self, host):
        """An engine that enters a run behind its newest version gets no rollouts until it has caught up (proto/POOL.md)."""
        def is_behind(sighting):
            run, newest = self.newest(sighting.answered)
            return sighting.run == run and sighting.version < newest

        ready = [sighting for sighting in self.evidence.sightings[host] if sighting.status == 200]
        for before, entry in itertools.pairwise(ready):
            if entry.run != before.run and is_behind(entry):
                caught_up = next((s.answered for s in ready if s.asked > entry.asked and not is_behind(s)), math.inf)
                yield "late entry", entry.asked, min([caught_up, *(at for at in self.served[host] if at > entry.answered)])

    def has_suffered(self, host, kinds, began, ended):
        return any(what in kinds and since <= ended and began <= until for what, since, until in self.troubles[host])

    def newest(self, at):
        """The run and the version that the trainer had last begun to publish."""
        return [(run, version) for began, _, run, version in self.evidence.versions if began <= at][-1]

    def able_hosts(self, request, began=None):
        """Those that were ready with a version for the request, and within the pool's reach, just before it failed."""
        began, ended = (began or request.received) - NEWS_S, request.received
        run, newest = self.newest(ended)
        floors = [self.newest(min(act.ended, ended)) for act in self.evidence.acts if act.what == "update" and act.began <= ended]
        least, most = max([number_in(request, "min", 0), *(version for of_run, version in floors if of_run == run)]), math.inf
        if request.status == 200:  # A stream that has begun needs its own run, and no older version than it has had.
            if shared_part(request.headers["policy-run"]) != run:
                return []
            had = [s.version for _, host in self.attempts(request) for s in self.sightings(host, request.sent, ended) if s.run == run]
            least = max([least, *(min(version + 1, newest) for version in had)])
            most = int(request.headers["policy-version"]) if "single" in request.accept else most
        if "single" in request.accept or request.wants_adapter:  # A gate that prepares a commit does not admit these.
            least = max(least, newest)
        if "exact" in request.accept:
            least = most = number_in(request, "exact", 0)
        return [host for host in self.evidence.islands if not self.has_suffered(host, HIDES, began, ended)
                and self.has_precision(host, request) and self.holds_allow(host, request, began, ended)
                and all(s.status == 200 and s.run == run and least <= s.version <= most for s in self.sightings(host, began, ended))
                and (not request.wants_adapter or self.has_adapter(host, began, ended))]

    def has_precision(self, host, request):
        """A stream that has begun needs its own."""
        needed = request.headers.get("policy-precision") if request.status == 200 else request.precision
        return needed in (None, self.evidence.precisions[self.evidence.islands[host]])

    def binding_holds(self, request):
        return [hold for hold in self.evidence.holds if hold.version == number_in(request, "exact", None)
                and self.evidence.is_binding(hold, request.sent, request.received)]

    def holds_allow(self, host, request, began, ended):
        island = self.evidence.islands[host]
        if "exact" in request.accept:
            return any(island in hold.islands for hold in self.binding_holds(request))
        sightings = self.sightings(host, began, ended)
        # An island that has to go back is withdrawn while its gate still shows the later version.
        awaited = [hold.version for hold in self.evidence.holds if began <= hold.reached]
        versions = {(s.run, version) for s in sightings for version in (s.version, *awaited) if version <= s.version}
        return not any(self.evidence.may_be_held(island, run, version, began, ended) for run, version in versions)

    def has_adapter(self, host, began, ended):
        """Its gate has served the newest adapter directly, both before and after that time."""
        newest = max((int(act.what.split()[1]) for act in self.evidence.acts
                      if act.what.startswith("adapter ") and act.began <= ended), default=0)

        def labels(is_meant):
            return {r.headers["policy-adapter"] for r in self.evidence.requests
                    if r.host == host and r.wants_adapter and r.error is None and is_meant(r)
                    and r.headers["policy-adapter"].startswith(f"math@{newest}.")}

        return bool(labels(lambda r: began - 3 < r.received < began) & labels(lambda r: ended < r.sent < ended + 3))

    def was_interrupted(self, request, kinds):
        """A request may also be lost on its way to an engine, whose log then lacks it."""
        attempts, named = self.attempts(request), re.search(r"to the island ([\w-]+)", request.error)
        hosts = ([host for host, island in self.evidence.islands.items() if island == named[1]] if named
                 else [host for _, host in attempts] or self.evidence.islands)
        return any(self.has_suffered(host, kinds, request.sent, request.received) for host in hosts)

    def has_gone_back(self, request):
        """Whether an island that has had the request was held meanwhile, at a version that it had passed."""
        islands = {self.evidence.islands[host] for _, host in self.attempts(request)}
        return any(hold.asked < request.received and request.sent < min(hold.reached, hold.over)
                   and hold.version < self.newest(request.received)[1] and not islands.isdisjoint(hold.islands or islands)
                   for hold in self.evidence.holds)

    def cannot_run_again(self, request):
        has_begun = request.status == 200 and request.is_stream and not request.is_held
        hosts = [host for _, host in self.attempts(request)]
        faults = [(host, since) for host, troubles in self.troubles.items() for what, since, until in troubles
                  if what in ENDS_TUNNEL and since <= request.received and request.sent <= until]
        losses = sum(host in hosts for host, _ in faults) + len({since for host, since in faults if host not in hosts})
        is_resumable = request.is_resumable and "only the end of the reply is missing" not in request.error
        return request.path == "/v1/responses" or (has_begun and not is_resumable) or losses > RETRIES

    def has_waited_in_vain(self, request, default_s):
        """It has waited for all of its time, in which the pool has sent no other request to a version that would have done."""
        wait_s = number_in(request, "wait", default_s)
        since, until = request.received - wait_s, request.received - NEWS_S / 2
        is_plain = request.status != 200 and not request.wants_adapter and not re.search("single|exact", request.accept)
        was_overtaken = is_plain and any(since < other.sent and at < until and other.number != request.number
                                         and "exact" not in other.accept and self.has_precision(host, request)
                                         and int(other.headers["policy-version"]) >= number_in(request, "min", 0)
                                         and not self.has_suffered(host, ENDS_TUNNEL, since, until)
                                         for at, host, other in self.successes)
        return request.sent <= since + 0.05 and not was_overtaken and not self.able_hosts(request)

    def is_during(self, request, what):
        return any(act.what == what and act.began <= request.received and request.sent <= act.ended for act in self.evidence.acts)

    # --- the reasons ---

    def pool_was_down(self, request):
        def back(act):
            return next((s.answered for s in self.evidence.sightings[POOL] if s.asked > act.ended and s.status), math.inf)

        return any(act.what == "kill trainer's daemon" and act.began <= request.received and request.sent <= back(act)
                   for act in self.evidence.acts)

    def cut_off(self, request):
        """A reply that is too large to hold has begun before it is whole, so the pool can neither replace it nor give a reason."""
        is_passed_on = int(request.headers.get("content-length", 0)) > self.evidence.held_max_bytes
        hosts = [host for host, island in self.evidence.islands.items() if island == request.headers.get("policy-island")]
        return self.pool_was_down(request) or (is_passed_on and (
            self.version_ended(request) or self.is_during(request, "/pause?mode=abort")
            or any(self.has_suffered(host, (*ENDS_ENGINE, *ENDS_TUNNEL), request.sent, request.received) for host in hosts)))

    def aborted(self, request):
        return (self.is_during(request, "/pause?mode=abort") and not self.binding_holds(request)) or self.handed_over(request)

    def no_island(self, request):
        return self.has_waited_in_vain(request, ISLAND_WAIT_S)

    def no_version_yet(self, request):
        return self.has_waited_in_vain(request, VERSION_WAIT_S)

    def no_adapter(self, request):
        return request.wants_adapter and not self.able_hosts(request, request.sent)

    def version_passed(self, request):
        return not self.able_hosts(request, request.sent) if "exact" in request.accept else self.no_adapter(request)

    def hold_lost(self, request):
        return any(hold.version == number_in(request, "exact", None) and hold.asked < request.received
                   and any(self.has_suffered(host, (*INTERRUPTS, "start", "scale down"), hold.asked, request.received)
                           for host in self.evidence.islands) for hold in self.evidence.holds)

    def version_ended(self, request):
        """Its island has gone on to another run, or to another version if the request was bound."""
        if self.has_gone_back(request) and self.cannot_run_again(request):
            return True
        attempts = self.attempts(request)[-1:] or [(request.sent, host) for host in self.evidence.islands]
        is_bound = "single" in request.accept or ("exact" in request.accept and not self.binding_holds(request))
        parts, newest = 2 if is_bound or request.wants_adapter else 1, self.newest(request.received)
        if "policy-run" in request.headers:
            admitted = int(request.headers["policy-version"]) + int(request.headers.get("policy-cache-age", 0))
            return (shared_part(request.headers["policy-run"]), admitted)[:parts] != newest[:parts]
        return any((s.run, s.version)[:parts] != newest[:parts]
                   for at, host in attempts for s in self.sightings(host, min(at, request.sent), request.received))

    def nowhere_to_continue(self, request):
        return ((self.was_interrupted(request, INTERRUPTS) or self.has_gone_back(request)) and not self.able_hosts(request)
                and (not re.search("no other island (of its precision )?is ready", request.error) or self.no_island(request)))

    def other_adapter(self, request):
        labels = {r.headers.get("policy-adapter") for r in self.evidence.requests} - {None}
        return request.wants_adapter and len(labels) > 1 and self.was_interrupted(request, INTERRUPTS)

    def island_lost(self, request):
        return self.was_interrupted(request, ENDS_TUNNEL) and self.cannot_run_again(request)

    def handed_over(self, request):
        return self.was_interrupted(request, HANDS_OVER) and self.cannot_run_again(request)

    def engine_failed(self, request):
        """A request does not return to a gate that has failed it, unless the pool has seen the engine dead."""
        others = set(self.able_hosts(request)) - {host for _, host in self.attempts(request)}
        return self.was_interrupted(request, ENDS_ENGINE) and (self.cannot_run_again(request) or not others)

    def quarantined(self, request):
        """An innocent request may be convicted if the test kills an engine after another death. culprits.py counts those."""
        deaths = [act.what for act in self.evidence.acts if act.what in KILLS_ENGINE and act.began < request.received]
        return len(deaths) >= 2 and set(deaths) != {"crash"}

    def is_true(self, request):
        reason = reason_of(request)
        return bool(reason and reason(self, request))


# The first of these texts that an error contains decides. No other reason is ever true, such as a lack of room.
REASONS = {
    "cut off": Judge.cut_off,
    "aborted": Judge.aborted,
    "no island that could serve the request is ready": Judge.no_island,
    "no island of that precision is ready": Judge.no_island,
    "not served here yet": Judge.no_version_yet,
    "is served here yet": Judge.no_version_yet,
    "has been published yet": Judge.no_version_yet,
    "will never serve a version": Judge.version_passed,
    "is held, but": Judge.hold_lost,
    "status 400": Judge.no_adapter,  # These are SGLang's and vLLM's answers if the gate has not heard of the adapter.
    "status 404": Judge.no_adapter,
    "AdapterNotReady": Judge.no_adapter,
    "continuation with the status 409: adapter": Judge.no_adapter,
    "WeightVersionEnded": Judge.version_ended,
    "continuation with the status 503: the weight version that the request is bound to": Judge.version_ended,
    "because no other island": Judge.nowhere_to_continue,
    "another version of the adapter": Judge.other_adapter,
    "ended while it held the request": Judge.island_lost,
    "has had to leave its island": Judge.handed_over,
    "is stopping, and": Judge.handed_over,
    "the engine did not answer": Judge.engine_failed,
    "ended prematurely": Judge.engine_failed,
    "InternalServerError": Judge.engine_failed,
    "RequestQuarantined": Judge.quarantined,
}


def reason_of(request):
    return next((reason for text, reason in REASONS.items() if text in request.error), None)


def describe(judge, request):
    def when(at):
        return f"{at - request.sent:+.2f} s"

    troubles = [f"{what} at {host} from {when(since)} to {when(until)}" for host, troubles in judge.troubles.items()
                for what, since, until in troubles if since <= request.received and request.sent - NEWS_S <= until]
    return (f"{request}\n  It failed at {when(request.received)}. Engines got it: "
            f"{[(host, when(at)) for at, host in judge.attempts(request)]}. Able to serve it: {judge.able_hosts(request)}. {troubles}")


def check(evidence):
    """Returns a summary. To test itself, the judge also gets each reason for requests that have in fact succeeded."""
    judge, at_pool = Judge(evidence), [request for request in evidence.requests if request.host == POOL]
    failed, served = [r for r in at_pool if r.error is not None], [r for r in at_pool if r.error is None]
    if wrong := [request for request in failed if not judge.is_true(request)]:
        examples = {request.error: request for request in wrong}.values()
        raise Failed(f"{len(wrong)} of {len(failed)} requests that failed at the pool were not told a true reason:\n"
                     + "\n".join(describe(judge, request) for request in examples))
    planted = [replace(request, error=text, accept=f"wait=1s, {request.accept}", sent=request.received - 1,
                       status=200 if request.is_stream else 503)
               for request in served[::-1 - len(served) // 200] for text in REASONS]
    refuted = [request.error for request in planted if not judge.is_true(request)]
    if len(refuted) < 0.6 * len(planted) or REASONS.keys() - refuted - {"RequestQuarantined"}:
        raise Failed(f"the judge has refuted too few of {len(planted)} planted reasons: {collections.Counter(refuted)}")
    reasons = collections.Counter(reason_of(request).__name__.replace("_", " ") for request in failed)
    return (f"{len(failed)} of {len(at_pool)} requests to the pool failed {dict(reasons)}, "
            f"{len(refuted)} of {len(planted)} planted reasons refuted")


if __name__ == "__main__":
    print(check(pickle.loads(Path(sys.argv[1]).read_bytes())))
