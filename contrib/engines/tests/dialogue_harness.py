"""A harness of verifiers that holds a dialogue in its own process. The built-in ones download packages when they start."""

from __future__ import annotations

import verifiers.v1 as vf
from openai import AsyncOpenAI

__all__ = ["DialogueHarness"]

TURNS = 5


class DialogueHarness(vf.Harness[vf.HarnessConfig]):
    EXECUTES_CODE = NEEDS_CONTAINER = False

    async def launch(self, ctx: vf.ModelContext, trace: vf.Trace, runtime: vf.Runtime, endpoint: str, secret: str,
                     mcp_urls: dict[str, str], data: vf.TaskData) -> vf.ProgramResult:
        messages = [{"role": "user", "content": data.prompt}]
        async with AsyncOpenAI(base_url=endpoint, api_key=secret, max_retries=0) as client:
            for turn in range(TURNS):
                reply = await client.chat.completions.create(model=ctx.model, messages=messages)
                messages += [{"role": "assistant", "content": reply.choices[0].message.content},
                             {"role": "user", "content": f"t{10 + turn} t7 t8"}]
        return vf.ProgramResult(exit_code=0, stdout="", stderr="")
