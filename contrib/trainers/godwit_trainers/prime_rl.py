"""prime-rl, which has no extension point for weight transfers. Start a job with this module instead of its command `rl`:

    python -m godwit_trainers.prime_rl @ rl.toml

prime-rl's launcher writes the command of each process to a file, also for Slurm. Here the trainer and the orchestrator get commands
that install Godwit's hook first, and no ModelExpress server is started.
"""

from __future__ import annotations

import sys
from typing import Any

from ._replacing import Replacement, find

_CONFIGS = "prime_rl.configs.components"
_PYTHON = ("python", "-m")
_LAUNCHER = "godwit_trainers.prime_rl"
_RANK = "godwit_trainers._prime_rl_trainer"


def _check_job(_original: object, config: Any) -> None:
    """It stands in for the function that configures the ModelExpress server, and so returns None."""
    if config.inference is not None:
        raise ValueError("Godwit's hook gives no weights to engines that prime-rl starts; remove the table [inference], and set "
                         "orchestrator.model.client.base_url to the pool")
    if (lora := config.trainer.model.lora) and not lora.merge_for_inference:
        raise ValueError("Godwit's hook for prime-rl sends only full weights; set trainer.model.lora.merge_for_inference = true")


def _replace_command(module: str, name: str, *arguments: str) -> None:
    config = find("prime-rl", f"{_CONFIGS}.{module}", name)
    find("prime-rl", config, "command")
    config.command = [*_PYTHON, *arguments]


def main() -> None:
    """It also stands in for two other programs of prime-rl. One starts a node's ranks, and finds their configuration by the last
    word of their command. The other writes all commands again at each start under Slurm."""
    _replace_command("trainer", "TrainerConfig", _LAUNCHER, _RANK)
    _replace_command("orchestrator", "OrchestratorConfig", "godwit_trainers._prime_rl_orchestrator")
    Replacement("prime-rl", find("prime-rl", "prime_rl.configs.entrypoints.rl", "RLConfig"), "modelexpress_server_config", _check_job)
    Replacement("prime-rl", "prime_rl.configs.base", "LaunchStep",
                lambda original, command, **named: original(command=[*_PYTHON, _LAUNCHER, *command], **named))
    program = "entrypoints.rl"
    if sys.argv[1:2] == [_RANK]:
        program = "components.torchrun"
    elif sys.argv[1:2] == ["prepare-attempt"]:
        program = "entrypoints.attempt"
        del sys.argv[1]
    find("prime-rl", f"prime_rl.{program}", "main")()


if __name__ == "__main__":
    main()
