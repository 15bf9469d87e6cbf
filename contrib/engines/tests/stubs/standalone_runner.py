"""A plugin that venv.sh installs beside a vLLM that is newer than the newest compiled CPU kernels on PyPI.

On x86 such a release wants triton-cpu, which PyPI lacks. The plugin chooses the model runner that it uses on other CPUs, and adds
Python versions of the operators with which that runner keeps its batches and samples. Their names and arguments are those of
vllm/_cpu_ops.py, and none of them reads a weight. `idx_mapping` gives the request of each row of the batch.
"""

from unittest import mock

import torch


def register():
    from vllm import triton_utils
    from vllm.platforms import current_platform

    if triton_utils.HAS_TRITON or not current_platform.is_cpu():
        return
    from vllm import _cpu_ops
    from vllm.platforms.cpu import CpuPlatform

    check = CpuPlatform.check_and_update_config.__func__

    def check_as_with_triton(cls, config):
        with mock.patch.object(triton_utils, "HAS_TRITON", True):
            check(cls, config)

    CpuPlatform.check_and_update_config = classmethod(check_as_with_triton)
    CpuPlatform.uses_standalone_cpu_model_runner = classmethod(lambda cls: True)
    vars(_cpu_ops).update({name: kernel for name, kernel in globals().items() if name.endswith("_cpu")})
    _cpu_ops.cpu_topk_topp_exact = mask_top_k_top_p


def rows(idx_mapping, query_start_loc):
    """Yields each row's request, and where its tokens start and end in the batch."""
    return zip(idx_mapping.tolist(), query_start_loc.tolist(), query_start_loc[1:].tolist())


def gather_block_table_cpu(block_table, output, idx_mapping, num_blocks, num_reqs_padded):
    output[:len(idx_mapping)] = block_table[idx_mapping]
    output[len(idx_mapping):num_reqs_padded] = 0


def compute_slot_mapping_cpu(block_table, slot_mapping, idx_mapping, query_start_loc, positions, block_size, enabled, padding):
    slot_mapping.fill_(padding)
    for request, start, end in rows(idx_mapping, query_start_loc) if enabled else ():
        at = positions[start:end]
        slot_mapping[start:end] = block_table[request, at // block_size] * block_size + at % block_size


def prepare_prefill_inputs_cpu(input_ids, next_prefill_tokens, idx_mapping, query_start_loc, all_token_ids, prefill_len,
                               computed):
    for request, start, end in rows(idx_mapping, query_start_loc):
        if computed[request] < prefill_len[request]:
            following = int(computed[request]) + end - start
            input_ids[start:end] = all_token_ids[request, computed[request]:following]
            if following < prefill_len[request]:
                next_prefill_tokens[..., request] = all_token_ids[request, following]


def get_prompt_logprobs_token_ids_cpu(num_tokens, query_start_loc, idx_mapping, computed, all_token_ids):
    token_ids = torch.zeros(num_tokens, dtype=torch.int64)
    for request, start, end in rows(idx_mapping, query_start_loc):
        token_ids[start:end] = all_token_ids[request, computed[request] + 1:][:end - start]
    return token_ids


def prepare_pos_seq_lens_cpu(idx_mapping, query_start_loc, computed, positions, seq_lens):
    seq_lens.zero_()
    for row, (request, start, end) in enumerate(rows(idx_mapping, query_start_loc)):
        positions[start:end] = torch.arange(end - start) + computed[request]
        seq_lens[row] = computed[request] + end - start


def prepare_mrope_positions_cpu(positions, prefill_positions, prefill_delta, idx_mapping, query_start_loc, prefill_len, computed):
    """Each token has a position in time, height and width. After the prompt, all three follow from the token's index."""
    for request, start, end in rows(idx_mapping, query_start_loc):
        at = torch.arange(end - start) + computed[request]
        in_prompt = computed[request] < prefill_len[request]
        positions[:, start:end] = (prefill_positions.unflatten(0, (-1, len(positions)))[request][:, at] if in_prompt
                                   else at + prefill_delta[request])


def combine_sampled_and_draft_tokens_cpu(input_ids, idx_mapping, last_sampled_tokens, query_start_loc, seq_lens, prefill_len,
                                         draft_tokens, cu_num_logits, num_logits, num_new_sampled_tokens):
    assert num_logits == len(idx_mapping), "draft tokens are not implemented"
    for row, (request, _, end) in enumerate(rows(idx_mapping, query_start_loc)):
        if seq_lens[row] > prefill_len[request]:
            input_ids[end - 1] = last_sampled_tokens[request].item()
    return query_start_loc[1:num_logits + 1].long() - 1


def post_update_cpu(idx_mapping, computed, last_sampled_tokens, output_bin_counts, sampled_tokens, num_sampled, num_rejected,
                    query_start_loc, all_token_ids, total_len):
    """An earlier stage of a pipeline is told the tokens later, without `query_start_loc`, and skips the rows of ended requests."""
    starts = torch.zeros(len(idx_mapping) + 1, dtype=torch.int32) if query_start_loc is None else query_start_loc
    for row, (request, start, end) in enumerate(rows(idx_mapping, starts)):
        if request < 0:
            continue
        for token in sampled_tokens[row, :num_sampled[row]].tolist():
            last_sampled_tokens[request] = all_token_ids[request, total_len[request]] = token
            total_len[request] += 1
        computed[request] += end - start - num_rejected[row]


def gumbel_sample_cpu(logits, expanded_idx_mapping, temperature, seeds, positions, apply_temperature, *unused):
    sampled = logits.argmax(-1)
    for row, request in enumerate(expanded_idx_mapping.tolist()):
        if temperature[request]:
            generator = torch.Generator().manual_seed((int(seeds[request]) + int(positions[row])) % 2**63)
            scaled = logits[row].float() / (temperature[request] if apply_temperature else 1)
            sampled[row] = torch.multinomial(scaled.softmax(-1), 1, generator=generator)
    return sampled


def apply_logit_bias_cpu(logits, expanded_idx_mapping, positions, num_allowed, allowed, num_biased, biased, bias, min_lens, num_stops,
                         restore_when_all_masked, stops, check_all_masked_rows):
    for row, request, position in zip(logits, expanded_idx_mapping.tolist(), positions.tolist()):
        if num_allowed[request]:
            row[~torch.isin(torch.arange(len(row)), allowed[request, :num_allowed[request]])] = -torch.inf
        row[biased[request, :num_biased[request]]] += bias[request, :num_biased[request]]
        if position + 1 < min_lens[request]:
            without_stops = row.index_fill(0, stops[request, :num_stops[request]].long(), -torch.inf)
            if not (check_all_masked_rows and restore_when_all_masked[request] and without_stops.isneginf().all()):
                row.copy_(without_stops)


def mask_top_k_top_p(logits, k, p):
    from vllm.v1.sample.ops.topk_topp_sampler import apply_top_k_top_p_pytorch

    logits.copy_(apply_top_k_top_p_pytorch(logits.clone(), k, p))


def chunk_gated_delta_rule_cpu(checkpoint_offsets=None, checkpoint_slots=None, **arguments):
    """The older kernel cannot save the state in the middle of a prompt, which only the prefix cache asks for."""
    assert checkpoint_offsets is None and checkpoint_slots is None, "start this model with --no-enable-prefix-caching"
    return torch.ops._C.chunk_gated_delta_rule_cpu(**arguments)
