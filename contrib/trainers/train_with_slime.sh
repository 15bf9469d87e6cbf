#!/bin/bash
# Usage: train_with_slime.sh MODEL-SCRIPT MODEL PROMPTS OUTPUT [FLAG]...
#
# Trains a model with slime's GRPO and Megatron on a Ray cluster, on rollouts from the islands behind Godwit's pool. Run it in
# slime's directory on any node, with GODWIT_CLUSTER set (contrib/docs/trainers.md) and Megatron on PYTHONPATH.
#
# MODEL-SCRIPT is slime's description of the model, such as scripts/models/qwen3-4B.sh. All nodes must see the other three paths,
# which must be absolute. MODEL is the directory that the islands serve, and PROMPTS has a JSON object with a chat in "prompt" and
# its answer in "label" on each line. Flags, such as --actor-num-nodes 4 or --ref-load MASTER-WEIGHTS, go to slime.
#
#     island$  godwit serve sglang
#
# After a crash, run the script again: it resumes from its last checkpoint, and the islands go back to those weights.
set -euo pipefail
if [ $# -lt 4 ] || [ -z "${GODWIT_CLUSTER:-}" ]; then
	echo "usage: GODWIT_CLUSTER=VALUE train_with_slime.sh MODEL-SCRIPT MODEL PROMPTS OUTPUT [FLAG]..." >&2
	exit 2
fi
# shellcheck source=/dev/null
. "$1"
model=$2 prompts=$3 output=$4
shift 4

# slime asks its engine for its settings as soon as it starts, so the run must have begun, and an island must serve it.
pool=$(python3 - "$(basename "$output")" "$model" <<'EOF'
import sys
from godwit import Publisher
from godwit_trainers.pool import Pool, default_url

url = default_url({}) or sys.exit("GODWIT_CLUSTER names no pool; give --pool to `godwit up`")
with Publisher(sys.argv[1], checkpoint=sys.argv[2]) as publisher:
    print("waiting until an island serves the run", file=sys.stderr)
    Pool(url).update(publisher.newest)
print(url.removeprefix("http://"))
EOF
)

# slime prints its flags, so the secret value reaches the workers in the way that `ray job submit` would pass it.
export CUDA_DEVICE_MAX_CONNECTIONS=1 RAY_ADDRESS=${RAY_ADDRESS:-auto}
RAY_JOB_CONFIG_JSON_ENV_VAR=$(python3 -c '
import json, os, sys
job = json.loads(os.getenv("RAY_JOB_CONFIG_JSON_ENV_VAR", "{}"))
job.setdefault("runtime_env", {}).setdefault("env_vars", {}).update({name: os.getenv(name, "") for name in sys.argv[1:]})
print(json.dumps(job))' GODWIT_CLUSTER PYTHONPATH CUDA_DEVICE_MAX_CONNECTIONS)
export RAY_JOB_CONFIG_JSON_ENV_VAR

godwit=(
	--custom-megatron-init-path godwit_trainers.slime.install
	--rollout-external-engine-addrs "$pool" --sglang-router-ip "${pool%:*}" --sglang-router-port "${pool##*:}"
	--sglang-server-concurrency 16384
)
job=(
	--hf-checkpoint "$model" --ref-load "$model" --load "$output" --save "$output" --save-interval 20
	--prompt-data "$prompts" --input-key prompt --label-key label --apply-chat-template --rm-type math
	--num-rollout 1000 --rollout-batch-size 32 --n-samples-per-prompt 8 --rollout-max-response-len 4096
	--advantage-estimator grpo --num-steps-per-rollout 1 --lr 1e-6 --lr-decay-style constant
	--attention-dropout 0 --hidden-dropout 0 --use-dynamic-batch-size --max-tokens-per-gpu 8192
	--actor-num-nodes 1 --actor-num-gpus-per-node 8 --tensor-model-parallel-size 2
)
exec python3 train.py "${MODEL_ARGS[@]}" "${godwit[@]}" "${job[@]}" \
	--custom-config-path <(echo "godwit: {run: '$(basename "$output")', checkpoint: '$model'}") "$@"
