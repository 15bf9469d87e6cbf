"""Makes a vLLM follow versions where the plugin cannot do that by itself (contrib/engines/README)."""

import sys

from .for_vllm.control import Inside, main

__all__ = ["Inside"]

if __name__ == "__main__":
    sys.exit(main(sys.argv))
