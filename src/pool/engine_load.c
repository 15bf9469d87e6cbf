#include "pool/engine_load.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "gate/pick.h"
#include "pool/json_text.h"

enum { LINE_BYTES = 4096, FIRST_COUNTER = GW_LOAD_PREEMPTIONS };

static const struct {
	const char *name, *help;
} series[GW_LOAD_SERIES] = {
	[GW_LOAD_RUNNING] = {"vllm:num_requests_running", "Requests that the engines are computing."},
	[GW_LOAD_WAITING] = {"vllm:num_requests_waiting", "Requests that wait in the engines or at the pool."},
	[GW_LOAD_CACHE_TOKENS] = {"vllm:cache_config_info", "The label has the capacity of all KV caches."},
	[GW_LOAD_USED_CACHE_TOKENS] = {"vllm:kv_cache_usage_perc", "Fraction of that capacity that is in use."},
	[GW_LOAD_PREEMPTIONS] = {"vllm:num_preemptions_total", "Requests that the engines have preempted."},
	[GW_LOAD_PROMPT_TOKENS] = {"vllm:prompt_tokens_total", "Prompt tokens that the engines have processed."},
	[GW_LOAD_GENERATION_TOKENS] = {"vllm:generation_tokens_total", "Tokens that the engines have generated."},
};

/* --- reading --- */

/* Anything that cannot be a count, such as NaN or "None", is 0. */
static double number_at(const char *text)
{
	const double x = text ? strtod(text, NULL) : 0;

	return x > 0 && x < 1e15 ? x : 0;
}

static const char *after(const char *line, const char *text)
{
	const char *at = strstr(line, text);

	return at ? at + strlen(text) : NULL;
}

/* Older releases of vLLM give only the number of blocks. */
static double cache_tokens(const char *line)
{
	const double tokens = number_at(after(line, "kv_cache_size_tokens=\""));
	const char *size = after(line, "{block_size=\"");

	return tokens > 0 ? tokens
			  : number_at(after(line, "num_gpu_blocks=\"")) *
				    number_at(size ? size : after(line, ",block_size=\""));
}

void gw_engine_load_parse(struct gw_engine_load *out, struct gw_bytes text)
{
	double sums[GW_LOAD_SERIES] = {0}, samples[GW_LOAD_SERIES] = {0};
	char line[LINE_BYTES];

	*out = (struct gw_engine_load){0};
	for (const uint8_t *end; text.n && (end = memchr(text.p, '\n', text.n));) {
		const size_t n = (size_t)(end - text.p);

		(void)snprintf(line, sizeof line, "%.*s", n < sizeof line ? (int)n : 0, (const char *)text.p);
		text = (struct gw_bytes){end + 1, text.n - n - 1};
		for (size_t i = 0, name_n = strcspn(line, "{ "); i < GW_LOAD_SERIES; i++) {
			const char *labels_end = strrchr(line, '}');

			if (strlen(series[i].name) != name_n || memcmp(line, series[i].name, name_n) != 0)
				continue;
			sums[i] += i == GW_LOAD_CACHE_TOKENS ? cache_tokens(line)
							     : number_at(labels_end ? labels_end + 1 : line + name_n);
			samples[i]++;
			out->is_known = 1;
		}
	}
	if (samples[GW_LOAD_USED_CACHE_TOKENS] > 0)
		sums[GW_LOAD_USED_CACHE_TOKENS] *= sums[GW_LOAD_CACHE_TOKENS] / samples[GW_LOAD_USED_CACHE_TOKENS];
	for (size_t i = 0; i < GW_LOAD_SERIES; i++)
		out->v[i] = sums[i] < 1e15 ? (uint64_t)(sums[i] + 0.5) : 0;
}

/* Each data-parallel rank has an entry. The sixth of its moments counts tokens, even without --enable-metrics. */
void gw_engine_load_parse_sglang(struct gw_engine_load *out, struct gw_bytes json)
{
	const struct gw_bytes loads = gw_pick(json, "loads");

	*out = (struct gw_engine_load){0};
	for (struct gw_bytes rank = {0}; gw_next_element(loads, &rank);) {
		const struct gw_bytes moments = gw_pick(rank, "decode_moments");
		struct gw_bytes moment = {0};
		char tokens[32] = "";

		for (int i = 0; gw_next_element(moments, &moment); i++)
			if (i == 5)
				(void)snprintf(tokens, sizeof tokens, "%.*s", (int)moment.n, (const char *)moment.p);
		out->is_known |= gw_pick(rank, "num_running_reqs").n != 0;
		out->v[GW_LOAD_RUNNING] += gw_number_of(gw_pick(rank, "num_running_reqs"));
		out->v[GW_LOAD_WAITING] += gw_number_of(gw_pick(rank, "num_waiting_reqs"));
		out->v[GW_LOAD_GENERATION_TOKENS] += (uint64_t)number_at(tokens);
	}
}

void gw_engine_load_pack(const struct gw_engine_load *l, struct gw_wr *w)
{
	for (size_t i = 0; l->is_known && i < GW_LOAD_SERIES; i++)
		gw_wr_varint(w, l->v[i]);
}

void gw_engine_load_unpack(struct gw_engine_load *out, struct gw_bytes packed)
{
	struct gw_rd r;

	gw_rd_init(&r, packed.p, packed.n);
	out->is_known = packed.n != 0;
	for (size_t i = 0; i < GW_LOAD_SERIES; i++)
		out->v[i] = gw_rd_varint(&r);
}

/* --- summing --- */

void gw_engine_load_add(struct gw_engine_load *sum, const struct gw_engine_load *l)
{
	for (size_t i = 0; i < FIRST_COUNTER; i++)
		sum->v[i] += l->v[i];
}

void gw_engine_load_count(struct gw_engine_load *sum, const struct gw_engine_load *before,
			  const struct gw_engine_load *now)
{
	sum->is_known |= now->is_known;
	for (size_t i = FIRST_COUNTER; i < GW_LOAD_SERIES; i++)
		sum->v[i] += now->v[i] >= before->v[i] ? now->v[i] - before->v[i] : now->v[i];
}

/* TRL finds only series that have labels. */
void gw_engine_load_write(const struct gw_engine_load *sum, const char *policy, struct gw_wr *w)
{
	const uint64_t capacity = sum->v[GW_LOAD_CACHE_TOKENS];

	for (size_t i = 0; sum->is_known && i < GW_LOAD_SERIES; i++) {
		const char *name = series[i].name;

		if (!capacity && (i == GW_LOAD_CACHE_TOKENS || i == GW_LOAD_USED_CACHE_TOKENS))
			continue;
		gw_wr_print(w, "# HELP %s %s\n# TYPE %s %s\n%s{policy=\"%s\"", name, series[i].help, name,
			    i < FIRST_COUNTER ? "gauge" : "counter", name, policy);
		if (i == GW_LOAD_CACHE_TOKENS)
			gw_wr_print(w, ",kv_cache_size_tokens=\"%" PRIu64 "\"} 1\n", capacity);
		else if (i == GW_LOAD_USED_CACHE_TOKENS)
			gw_wr_print(w, "} %.6f\n", (double)sum->v[i] / (double)capacity);
		else
			gw_wr_print(w, "} %" PRIu64 "\n", sum->v[i]);
	}
}
