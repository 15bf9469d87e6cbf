#!/usr/bin/python3
"""A request that crashes engines ends two of them and costs no other request, and other faults convict nobody.

With --openai, the requests go through that package with its default retries. With --with-older, the gates are released ones.
"""

from __future__ import annotations

import json
import os
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from common import BUILD, KEEP, TOP, main

sys.path.insert(0, str(TOP / "tests/gate"))
from client import Asked, ask  # noqa: E402
from parts import free_port  # noqa: E402
from pool_parts import Handler, Server  # noqa: E402
from pooled import Pooled  # noqa: E402
from upgrade import old_build  # noqa: E402

from mesh import Lab, Tools  # noqa: E402

ISLANDS, BYSTANDERS, GROUP, LAST_TOKEN = 6, 96, 16, 9
# A prompt that begins with one of these tokens ends the whole process, vLLM's core, or SGLang's scheduler.
PROCESS, CORE, SCHEDULER = 900001, 900002, 900003
ERROR = {"error": {"message": "The server had an error", "type": "InternalServerError", "param": None, "code": 500}}


class Mortal(Handler):
    """A generation runs until the test lets it finish. A stream gets eight tokens before that."""

    def fail(self, has_begun=False):
        self.close_connection = True
        with self.server.news:
            self.server.news.wait_for(lambda: self.server.dead != SCHEDULER)
        if self.server.dead == CORE and has_begun:
            self.chunk(f"data: {json.dumps(ERROR)}\n\ndata: [DONE]\n\n")
            self.chunk("")
        elif self.server.dead == CORE:
            self.whole(ERROR, 503 if self.path == "/health" else 500)

    def do_GET(self):
        return self.fail() if self.server.dead else self.whole({})

    def generate(self, body):
        def reply(token, reason=None):
            return {"id": "cmpl-1", "choices": [{"index": 0, "text": f" {token}", "token_ids": [token], "finish_reason": reason}]}

        server, first, is_stream = self.server, body["prompt"][0], body.get("stream")
        if server.dead or body["max_tokens"] == 1:
            return self.fail() if server.dead else self.whole(reply(0, "length"))
        if is_stream:
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
        if first in (PROCESS, CORE, SCHEDULER):
            server.die(first)
            return self.fail(is_stream)
        for token in range(8 * bool(is_stream)):
            self.chunk(f"data: {json.dumps(reply(token))}\n\n")
            time.sleep(0.02)
        with server.news:
            server.running[self], self.reason = body, ""
            server.news.wait_for(lambda: server.dead or self.reason)
            del server.running[self]
        if server.dead:
            return self.fail(is_stream)
        if not is_stream:
            return self.whole(reply(LAST_TOKEN, self.reason))
        self.chunk(f"data: {json.dumps(reply(LAST_TOKEN, self.reason))}\n\ndata: [DONE]\n\n")
        return self.chunk("")


class MortalServer(Server):
    def __init__(self):
        self.dead, self.news = 0, threading.Condition()
        super().__init__(("127.0.0.1", free_port()), 200)
        self.RequestHandlerClass = Mortal

    def die(self, how):
        with self.news:
            self.dead = how
            self.news.notify_all()

    def release(self, reason="stop", rid=""):
        with self.news:
            super().release(reason, rid)
            self.news.notify_all()


class Story(Pooled):
    """The mock engines only hold the weights."""

    def __init__(self, lab):
        super().__init__(lab)
        self.servers = {self.add(f"island-{i}", "eu"): MortalServer() for i in range(ISLANDS)}
        self.threads, self.openai = ThreadPoolExecutor(BYSTANDERS + GROUP), None
        if "--openai" in sys.argv:
            import openai
            self.openai, self.error = openai.OpenAI(base_url=f"http://127.0.0.1:{self.port}/v1", api_key="none"), openai.APIStatusError
        lab.start_forwarder()
        self.begin()
        current = lab.tools
        for h, server in self.servers.items():
            h.set("gate", engine=f"127.0.0.1:{server.server_port}")
            lab.tools = Tools(old_build(os.environ.get("OLD", ""))) if "--with-older" in sys.argv else current
            self.start(h)
        lab.tools = current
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

        self.lab.wait(f"{len(requests)} requests run", 60, all_run)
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
            self.lab.wait("its requests have failed", 60, lambda h=h: not self.servers[h].running)
            self.servers[h].die(0)

    def hand_over(self, h):
        self.lab.tools.call("drain", "--hand-over", "--timeout", "0", "--run", str(h.sockets), ok=range(8))  # It may time out.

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
            self.drain(h, "--undo")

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
        self.lab.wait("health names the request", 60, lambda: name in (self.trouble() or ("", ""))[1], every=0.2)
        code, text = self.trouble()
        assert code == "request_quarantined" and "the id r" in text and str(CORE) not in text, (code, text)
        assert name in self.lab.tools.call("health", "--policy", self.policy, "--run", str(self.trainer.sockets), ok=(0, 4))
        self.finish([self.send([1, *prompt])])

    def a_crash_of_sglangs_scheduler_is_no_handover(self):
        """Its server is silent until `godwit serve` announces a restart and ends it."""
        culprit = self.send([SCHEDULER])
        for left in ISLANDS - 1, ISLANDS - 2:
            h, = self.lab.wait("a scheduler dies", 60, lambda: [h for h in self.dead() if h in self.engines])
            self.engines.pop(h).stop()
            self.wait_ready(left)
            log = h.process.log
            before, restart = log.read_text().count("handover_begun"), self.threads.submit(self.hand_over, h)
            self.lab.wait("the handover begins", 60, lambda log=log, before=before: log.read_text().count("handover_begun") > before)
            self.servers[h].die(PROCESS)
            restart.result()
        self.is_refused(culprit)
        assert len(self.dead()) == 2, self.dead()

    def the_only_island_serves_the_others_when_it_is_back(self):
        for h in list(self.engines)[1:]:
            self.drain(h)
        self.wait_ready(1)
        others = self.bystanders(3)
        culprit = self.send([PROCESS])
        for _ in range(2):
            self.lab.wait("the pool finds the engine dead", 60, lambda: self.dead() and not self.is_ready())
            self.revive()
            self.lab.wait("it is back", 60, lambda: self.dead() or self.is_ready())
        self.is_refused(culprit)
        self.finish(others)
        assert not self.dead()

    def is_ready(self):
        return ask(self.port, path="/readyz", method="GET").status == 200


def test():
    with Lab(BUILD, ["eu"], ["p"], KEEP) as lab:
        s = Story(lab)
        for step in (s.other_faults_convict_nobody, s.a_group_that_kills_vllms_core_ends_two_engines,
                     s.a_crash_of_sglangs_scheduler_is_no_handover, s.the_only_island_serves_the_others_when_it_is_back):
            s.revive()
            s.wait_ready(len(s.engines))
            began = time.monotonic()
            step()
            print(f"- {step.__name__.replace('_', ' ')} ({time.monotonic() - began:.1f} s)", flush=True)


if __name__ == "__main__":
    main(test)
