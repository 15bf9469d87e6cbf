"""Checks the engine's arguments, and finds the secrets in them."""

from __future__ import annotations

import json
import os
import re
from importlib.metadata import entry_points
from importlib.util import find_spec
from sys import executable
from typing import Any

from godwit.demo import DemoError

EXTRA = "--model-loader-extra-config"
_PLUGINS = {"vllm": "vllm.general_plugins", "sglang": "sglang.srt.plugins"}
_SECRET = r"(?:key|token|secret|password|credentials?)"
_REFUSED = {
    r"--model(-path)?": "the model is the second argument",
    r"--config": "the trial has to see the engine's options; give them on the command line",
    r"-o|--output|-h|--help": "the trial's own options go before the engine's name",
    r"--load-format": "the trial chooses the loaders",
    r"--(uds|ssl-.*|grpc(-mode)?|headless|disaggregation-mode|skip-tokenizer-init)": "the trial sends its own requests over HTTP",
    rf"{EXTRA}\..*": f"the trial needs {EXTRA} as one JSON object",
}


class Arguments:
    """`words` go to the engine. The trial gives it its own address and API key, and `extra` is its loader's configuration."""

    def __init__(self, engine: str, given: list[str]) -> None:
        if engine not in _PLUGINS:
            raise DemoError(f"{engine}: expected vllm or sglang", 2)
        if given and not given[0].startswith("-"):
            raise DemoError(f"{given[0]}: expected one of the engine's options after the model", 2)
        self.words: list[str] = []
        self.extra: dict[str, Any] = {}
        self._secrets = [value for name, value in os.environ.items() if re.search(f"{_SECRET}$", name, re.I) and len(value) > 7]
        starts = [n for n, word in enumerate(given) if re.match(r"--?[a-zA-Z]", word)]
        for start, end in zip(starts, [*starts[1:], None], strict=False):
            name, equals, value = given[start].partition("=")
            self._take(name.replace("_", "-"), [value] * bool(equals) + given[start + 1:end], given[start:end])
        if not find_spec(engine) or not entry_points(group=_PLUGINS[engine], name="godwit"):
            missing = "Godwit's plugin" if find_spec(engine) else engine
            raise DemoError(f"{missing} is not installed for {executable}; install {engine} and godwit in one virtual "
                            "environment, and run its godwit command")

    def _take(self, name: str, values: list[str], words: list[str]) -> None:
        if why := next((why for pattern, why in _REFUSED.items() if re.fullmatch(pattern, name)), ""):
            raise DemoError(f"leave out {name}, because {why}", 2)
        if name in ("--nnodes", "-n") and values != ["1"]:
            raise DemoError(f"leave out {name}, because the trial runs on one host only; try a model that fits on one", 2)
        if re.search(f"[-.]{_SECRET}$", name) and name != "--api-key":
            self._secrets += [value for value in values if not re.fullmatch(r"[\d.]{1,6}", value)]
        self._secrets += re.findall(r'(?:key|token|secret|passw|auth|credential)\w*"\s*:\s*"([^"]+)"', " ".join(values), re.I)
        if name == EXTRA:
            try:
                self.extra = {**json.loads(" ".join(values))}
            except (ValueError, TypeError):
                raise DemoError(f"{EXTRA} must be a JSON object", 2) from None
        elif name not in ("--host", "--port", "--api-key"):
            self.words += words

    def without_secrets(self, text: str) -> str:
        for secret in sorted(filter(None, self._secrets), key=len, reverse=True):
            text = text.replace(secret, "***")
        return re.sub(r"://[^/@\s]+@", "://***@", text)
