#!/bin/bash
# Usage: train_with_verl.sh MODEL TRAIN-FILE VALIDATION-FILE OUTPUT [OVERRIDE]...
#
# Trains a model with verl's GRPO on a Ray cluster, on rollouts from the islands behind Godwit's pool. Run it on any node, with
# GODWIT_CLUSTER set (contrib/docs/trainers.md). All nodes must see the four paths, which must be absolute. The data are in verl's
# format, such as what its examples/data_preprocess/gsm8k.py writes. Overrides, such as trainer.nnodes=4, go to verl.
#
#     island$  godwit serve vllm --logprobs-mode processed_logprobs
#
# After a crash, run the script again: it resumes from its last checkpoint, and the islands go back to that step.
set -euo pipefail
if [ $# -lt 4 ] || [ -z "${GODWIT_CLUSTER:-}" ]; then
	echo "usage: GODWIT_CLUSTER=VALUE train_with_verl.sh MODEL TRAIN-FILE VALIDATION-FILE OUTPUT [OVERRIDE]..." >&2
	exit 2
fi
model=$1 train=$2 validation=$3 output=$4
shift 4

# verl prints its configuration, so the secret value reaches the workers in the way that `ray job submit` would pass it.
RAY_JOB_CONFIG_JSON_ENV_VAR=$(python3 -c '
import json, os, sys
job = json.loads(os.getenv("RAY_JOB_CONFIG_JSON_ENV_VAR", "{}"))
job.setdefault("runtime_env", {}).setdefault("env_vars", {}).update({name: os.getenv(name, "") for name in sys.argv[1:]})
print(json.dumps(job))' GODWIT_CLUSTER)
export RAY_JOB_CONFIG_JSON_ENV_VAR
export VERL_USE_EXTERNAL_MODULES=${VERL_USE_EXTERNAL_MODULES:+$VERL_USE_EXTERNAL_MODULES,}godwit_trainers.verl

godwit=(
	"+ray_kwargs.ray_init.runtime_env.env_vars.VERL_USE_EXTERNAL_MODULES='$VERL_USE_EXTERNAL_MODULES'"
	# At its default level, verl 0.9.1 crashes in a log call of this mode.
	+ray_kwargs.ray_init.runtime_env.env_vars.VERL_LOGGING_LEVEL=WARN
	trainer.v1.trainer_mode=separate_async
	actor_rollout_ref.hybrid_engine=False
	actor_rollout_ref.rollout.name=godwit
	# These three make one replica, which takes no GPU.
	actor_rollout_ref.rollout.{nnodes,n_gpus_per_node,tensor_model_parallel_size}"=1"
	actor_rollout_ref.rollout.checkpoint_engine.backend=godwit
	"+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit={run:'$(basename "$output")',checkpoint:'$model'}"
)
job=(
	"actor_rollout_ref.model.path=$model"
	"data.train_files=$train"
	"data.val_files=$validation"
	"trainer.default_local_dir=$output"
	algorithm.adv_estimator=grpo
	data.train_batch_size=256
	data.max_prompt_length=512
	data.max_response_length=1024
	actor_rollout_ref.rollout.n=8
	actor_rollout_ref.rollout.log_prob_micro_batch_size_per_gpu=4
	actor_rollout_ref.actor.strategy=fsdp2
	actor_rollout_ref.actor.optim.lr=1e-6
	actor_rollout_ref.actor.ppo_mini_batch_size=256
	actor_rollout_ref.actor.ppo_micro_batch_size_per_gpu=4
	trainer.v1.separate_async.parameter_sync_step=1
	trainer.nnodes=1
	trainer.n_gpus_per_node=8
	trainer.save_freq=20
	trainer.logger=console
)
exec python3 -m verl.trainer.main_ppo "${godwit[@]}" "${job[@]}" "$@"
