"""Python versions of the operators with which vLLM's standalone CPU runner keeps its batches, for greedy sampling without drafts.

They are newer than the newest compiled CPU kernels on PyPI. Their names and arguments are those of vllm/_cpu_ops.py, and none of
them reads a weight. `idx_mapping` gives the request of each row of the batch.
"""

import torch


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


def combine_sampled_and_draft_tokens_cpu(input_ids, idx_mapping, last_sampled_tokens, query_start_loc, seq_lens, prefill_len,
                                         draft_tokens, cu_num_logits, num_logits, num_new_sampled_tokens):
    assert num_logits == len(idx_mapping), "draft tokens are not implemented"
    for row, (request, _, end) in enumerate(rows(idx_mapping, query_start_loc)):
        if seq_lens[row] > prefill_len[request]:
            input_ids[end - 1] = last_sampled_tokens[request].item()
    return query_start_loc[1:num_logits + 1].long() - 1


def post_update_cpu(idx_mapping, computed, last_sampled_tokens, output_bin_counts, sampled_tokens, num_sampled, num_rejected,
                    query_start_loc, all_token_ids, total_len):
    for row, (request, start, end) in enumerate(rows(idx_mapping, query_start_loc)):
        for token in sampled_tokens[row, :num_sampled[row]].tolist():
            last_sampled_tokens[request] = all_token_ids[request, total_len[request]] = token
            total_len[request] += 1
        computed[request] += end - start - num_rejected[row]


def gumbel_sample_cpu(logits, expanded_idx_mapping, temperature, *unused):
    assert not temperature[expanded_idx_mapping].any(), "only greedy sampling is implemented"
    return logits.argmax(-1)
