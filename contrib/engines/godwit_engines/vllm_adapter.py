"""The worker extension with which vLLM runs the plugin from the source tree (contrib/engines/README)."""

from .for_vllm.adapter import GodwitWorker

__all__ = ["GodwitWorker"]
