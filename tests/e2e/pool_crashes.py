#!/usr/bin/python3
"""A request that crashes engines ends two of them and costs no other request, and other faults convict nobody.

With --openai, the requests go through that package with its default retries.
"""

from __future__ import annotations

import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Asked, FaultyEngine, Fleet, ask, in_order, main
from harness.mock_faults import CORE, PROCESS, SCHEDULER

ISLANDS, BYSTANDERS, GROUP, LAST_TOKEN = 6, 96, 16, 9


class Mortal(FaultyEngine):
    """A prompt's first token may name a crash. Other generations wait for the test, and a stream gets eight tokens before that."""

    is_broken, crashes = False, 0  # Every generation then crashes it, also the pool's probe.

    def compute(self, generation):
        if self.is_broken:
            self.crashes += 1
            self.die(PROCESS)
            self.fail(generation.call)
        if generation.prompt[0] in (PROCESS, CORE, SCHEDULER):
            self.die(generation.prompt[0])
            self.fail(generation.call)
        for token in range(8 * generation.call.is_streaming):
            yield token
            time.sleep(0.02)
        if generation.length > 1:
            self.hold(generation)
        yield LAST_TOKEN


class Story(Fleet):
    """The scripted engines only hold the weights."""

    def __init__(self):
        super().__init__(policies=["p"])
        self.add_pool()
        self.servers = {self.add_gated(f"island-{i}"): Mortal(model="p") for i in range(ISLANDS)}
        self.threads, self.openai = ThreadPoolExecutor(BYSTANDERS + GROUP), None
        if "--openai" in sys.argv:
            import openai
            self.openai, self.error = openai.OpenAI(base_url=f"http://127.0.0.1:{self.port}/v1", api_key="none"), openai.APIStatusError
        self.start_trainer()
        self.publish()
        for h, server in self.servers.items():
            h.set("gate", engine=f"127.0.0.1:{server.server_port}")
            h.join(self.trainer)
            self.start_scripted(h)
        self.wait_ready(ISLANDS)

    def complete(self, prompt, stream, session):
        """Returns the text, or the error's object."""
        number = next(self.ids)
        body = {"model": "p", "prompt": prompt, "max_tokens": 99, "stream": stream, "seed": number}
        more, headers = {"request_id": f"r{number}"}, {"X-Session-Id": str(number)} if session else {}
        if self.openai:
            try:
                raw = self.openai.completions.with_raw_response.create(**body, extra_body=more, extra_headers=headers)
            except self.error as error:
                assert error.request.headers["x-stainless-retry-count"] == "0", error
                return error.body
            assert not raw.retries_taken
            return "".join(part.choices[0].text for part in (raw.parse() if stream else [raw.parse()]))
        reply = Asked(self.port, json.dumps(body | more).encode(), timeout=120, more_headers=headers).reply()
        if reply.status != 200:
            assert (reply.status, reply.headers.get("x-should-retry")) == (400, "false"), reply
            return reply.error()
        assert reply.whole and b"error" not in reply.body, reply
        return "".join(re.findall(r'"text": ?"(.*?)"', reply.body.decode()))

    def send(self, prompt, stream=False, session=False):
        return self.threads.submit(self.complete, prompt, stream, session)

    def await_running(self, requests):
        def all_run():
            assert not (ended := [request.result() for request in requests if request.done()]), ended
            return sum(len(s.running) for s in self.servers.values() if not s.dead) == len(requests)

        self.wait(f"{len(requests)} requests run", 60, all_run)
        return requests

    def bystanders(self, count):
        return self.await_running([self.send([next(self.ids)], stream=i % 5 < 2) for i in range(count)])

    def finish(self, requests):
        self.await_running(requests)
        for server in self.servers.values():
            server.release()
        assert all(request.result().endswith(f" {LAST_TOKEN}") for request in requests)

    def dead(self):
        return [h for h, server in self.servers.items() if server.dead]

    def busy(self):
        return next(h for h, server in self.servers.items() if server.running and not server.dead)

    def revive(self):
        for h in self.dead():
            self.wait("its requests have failed", 60, lambda h=h: not self.servers[h].running)
            self.servers[h].die(0)

    def hand_over(self, h):
        h.call("drain", "--hand-over", "--timeout", "0", ok=range(8))  # It may time out.

    def is_refused(self, request):
        error = request.result(120)
        assert error["type"] == "RequestQuarantined", error
        return re.search("fingerprint [0-9a-f]{16}", error["message"])[0]

    # The steps, in order.

    def other_faults_convict_nobody(self):
        """Each of them hits the same stream twice. Only the lost islands use up its retries."""
        def kill_engine(h):
            self.servers[h].die(PROCESS)

        def hand_over(h):
            self.hand_over(h)
            h.drain("--undo")

        def lose(h):
            h.kill()
            self.servers[h].die(PROCESS)
            h.start()

        requests = self.bystanders(1)
        for fault in hand_over, hand_over, kill_engine, kill_engine, lose, lose:
            fault(self.busy())
            self.await_running(requests)
        self.finish(requests)
        assert not self.trainer.log_has("request_quarantined")

    def a_group_that_kills_vllms_core_ends_two_engines(self):
        others, prompt = self.bystanders(BYSTANDERS), [CORE] * 30
        name, = {self.is_refused(request) for request in [self.send(prompt, i % 2 == 0, session=True) for i in range(GROUP)]}
        assert self.is_refused(self.send(prompt)) == name
        self.finish(others)
        assert len(self.dead()) == 2, self.dead()
        self.wait("health names the request", 60, lambda: name in (self.pool_trouble() or ("", ""))[1], every=0.2)
        code, text = self.pool_trouble()
        assert code == "request_quarantined" and "the id r" in text and str(CORE) not in text, (code, text)
        assert name in self.tools.call("health", "--policy", self.policy, "--run", str(self.trainer.sockets), ok=(0, 4))
        self.finish([self.send([1, *prompt])])

    def a_crash_of_sglangs_scheduler_is_no_handover(self):
        """Its server is silent until `godwit serve` announces a restart and ends it."""
        culprit = self.send([SCHEDULER])
        for left in ISLANDS - 1, ISLANDS - 2:
            h, = self.wait("a scheduler dies", 60, lambda: [h for h in self.dead() if h in self.scripted])
            self.scripted.pop(h).stop()
            self.wait_ready(left)
            log = h.process.log
            before, restart = log.read_text().count("handover_begun"), self.threads.submit(self.hand_over, h)
            self.wait("the handover begins", 60, lambda log=log, before=before: log.read_text().count("handover_begun") > before)
            self.servers[h].die(PROCESS)
            restart.result()
        self.is_refused(culprit)
        assert len(self.dead()) == 2, self.dead()

    def the_only_island_serves_the_others_when_it_is_back(self):
        for h in list(self.scripted)[1:]:
            h.drain()
        self.wait_ready(1)
        others = self.bystanders(3)
        culprit = self.send([PROCESS])
        for _ in range(2):
            self.wait("the pool finds the engine dead", 60, lambda: self.dead() and not self.is_ready())
            self.revive()
            self.wait("it is back", 60, lambda: self.dead() or self.is_ready())
        self.is_refused(culprit)
        self.finish(others)
        assert not self.dead()

    def a_broken_gpu_on_the_only_island_convicts_nobody(self):
        broken, sound = list(self.scripted)[:2]
        server, convictions = self.servers[broken], self.trainer.process.text().count("request_quarantined")
        server.is_broken = True
        request = self.send([next(self.ids)])
        for crashes in range(3):
            self.wait("it crashes", 60, lambda crashes=crashes: server.crashes > crashes and not self.is_ready())
            self.revive()
        broken.drain()
        sound.drain("--undo")
        self.finish([request])
        assert self.trainer.process.text().count("request_quarantined") == convictions

    def is_ready(self):
        return ask(self.port, path="/readyz", method="GET").status == 200


def test():
    with Story() as s:
        for step in (s.other_faults_convict_nobody, s.a_group_that_kills_vllms_core_ends_two_engines,
                     s.a_crash_of_sglangs_scheduler_is_no_handover, s.the_only_island_serves_the_others_when_it_is_back):
            s.revive()
            s.wait_ready(len(s.scripted))
            began = time.monotonic()
            step()
            print(f"- {step.__name__.replace('_', ' ')} ({time.monotonic() - began:.1f} s)", flush=True)
        in_order(s.a_broken_gpu_on_the_only_island_convicts_nobody)


if __name__ == "__main__":
    main(test)
