/* The series of vLLM's /metrics by which trainers size their concurrency: read at each gate, and summed at the pool. */
#ifndef GW_POOL_ENGINE_LOAD_H
#define GW_POOL_ENGINE_LOAD_H

#include "base/buf.h"
#include "wire/msg.h"

/* This is the order in pool_state.load, so add at the end. */
enum gw_load_series {
	GW_LOAD_RUNNING,
	GW_LOAD_WAITING,
	GW_LOAD_CACHE_TOKENS,	   /* the capacity of the KV cache */
	GW_LOAD_USED_CACHE_TOKENS, /* which can be summed, unlike the fraction that vLLM reports */
	GW_LOAD_PREEMPTIONS,
	GW_LOAD_PROMPT_TOKENS,
	GW_LOAD_GENERATION_TOKENS,
	GW_LOAD_SERIES
};

enum { GW_LOAD_PACKED_MAX = 256 };

struct gw_engine_load {
	int is_known;
	uint64_t v[GW_LOAD_SERIES];
};

/* Reads the Prometheus text format, and sums over all labels. The load is known if the text has any of the series. */
void gw_engine_load_parse(struct gw_engine_load *out, struct gw_bytes text);
/* Reads SGLang's /v1/loads, of which only the requests and the generated tokens are taken. */
void gw_engine_load_parse_sglang(struct gw_engine_load *out, struct gw_bytes json);
/* An unknown load has no bytes. */
void gw_engine_load_pack(const struct gw_engine_load *l, struct gw_wr *w);
void gw_engine_load_unpack(struct gw_engine_load *out, struct gw_bytes packed);

/* Adds the gauges of one engine. */
void gw_engine_load_add(struct gw_engine_load *sum, const struct gw_engine_load *l);
/* Adds what an engine's counters have gained, so that the sums never fall when an engine restarts or leaves. */
void gw_engine_load_count(struct gw_engine_load *sum, const struct gw_engine_load *before,
			  const struct gw_engine_load *now);
/* Writes the series as one vLLM would. */
void gw_engine_load_write(const struct gw_engine_load *sum, const char *policy, struct gw_wr *w);

#endif
