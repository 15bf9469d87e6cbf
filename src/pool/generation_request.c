/* Which requests can be continued, and the body of each attempt. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "gate/pick.h"
#include "pool/generation_inside.h"

int gw_generation_can_continue(const struct gw_generation *g)
{
	return !g->obstacle[0];
}

void gw_generation_give_up(struct gw_generation *g, const char *format, ...)
{
	va_list args;

	va_start(args, format);
	if (gw_generation_can_continue(g))
		(void)vsnprintf(g->obstacle, sizeof g->obstacle, format, args);
	va_end(args);
}

int gw_generation_needs(const struct gw_generation *g, struct gw_want *want)
{
	*want = g->want;
	if (!g->seam.is_bound)
		return -1;
	memcpy(want->run, g->run, sizeof want->run);
	want->run_digits = 2 * sizeof want->run;
	want->min = g->end;
	want->max = want->single ? g->end : want->max;
	want->wait_ns = GW_WANT_ANY - 1; /* as long as the pool allows, because work is at stake */
	return g->tokens ? (int)g->kind : -1;
}

/* What a member of a request means for a continuation. */
enum role {
	UNKNOWN, /* It must be switched off: null, false or empty. */
	SAME,	 /* It applies to the rest of a generation as it does to the whole. */
	ZERO,	 /* It must be 0, because it counts only output tokens or cannot be joined. */
	ONE,
	OFF, /* a boolean that must be false */
	IGNORES_EOS,
	SAMPLING, /* the object with the sampling parameters */
	STOP,
	KEEPS_STOP,
	OUTPUT_MODE,
	RETURN_IDS,
	SEED,
	/* A continuation has these in another form, or not at all. */
	PROMPT,
	EXPERTS_START,
	MAX_TOKENS,
	MIN_TOKENS,
	ID,
	FIRST_ONLY,
	CONSTRAINT,
	STREAM,
	ROLES
};

/* Where a member may stand. On the completion route the sampling parameters are at the top level too. */
enum {
	COMPLETIONS = 1,
	TOKENS = 2,
	SGLANG = 4,
	VLLM_SAMPLING = 8,
	SGLANG_SAMPLING = 16,
	CHAT = 32, /* The engine says whether it can resume a chat completion, so its other members do not matter. */
	VLLM = COMPLETIONS | TOKENS,
	ANY_SAMPLING = VLLM_SAMPLING | SGLANG_SAMPLING,
};

/* From vLLM 0.32 and SGLang 0.5.23. Each name stands between spaces. */
static const struct {
	unsigned places;
	enum role role;
	const char *names;
} members[] = {
	{COMPLETIONS, PROMPT, " prompt "},
	{TOKENS, PROMPT, " token_ids "},
	{SGLANG, PROMPT, " input_ids text "},
	{TOKENS | SGLANG, SAMPLING, " sampling_params "},
	{VLLM | SGLANG, STREAM, " stream "},
	{VLLM | SGLANG, SAME, " model priority cache_salt "},
	{VLLM | SGLANG | CHAT, CONSTRAINT, " weight_version "},
	{VLLM | SGLANG | CHAT, FIRST_ONLY, " logprob_start_len "},
	{VLLM, OFF,
	 " echo use_beam_search return_token_offsets return_mm_kwargs return_prompt_features reasoning_ended "},
	{VLLM_SAMPLING, OFF, " watermarking flat_logprobs skip_clone skip_reading_prefix_cache "},
	{SGLANG, OFF, " return_hidden_states return_indexer_topk return_entropy require_reasoning background "},
	{CHAT, PROMPT, " godwit_resume "},
	{VLLM, SAME, " stream_options user session_id add_special_tokens return_tokens_as_token_ids "},
	{VLLM, SAME, " return_weight_versions length_penalty "},
	{VLLM, ID, " request_id "},
	{COMPLETIONS, RETURN_IDS, " return_token_ids "},
	{TOKENS, SAME, " return_token_ids "},
	{TOKENS, OUTPUT_MODE, " output_mode "},
	{SGLANG, ID, " rid "},
	{SGLANG, SAME,
	 " return_logprob top_logprobs_num token_ids_logprob return_text_in_logprobs lora_path extra_key "},
	{SGLANG, SAME, " return_prompt_token_ids return_sampling_mask sampling_logprobs_mode log_metrics no_logs "},
	{SGLANG, SAME, " routing_key routed_dp_rank data_parallel_rank custom_labels return_routed_experts "},
	{SGLANG, EXPERTS_START, " routed_experts_start_len "},
	{ANY_SAMPLING, SAME, " temperature top_p top_k min_p logit_bias stop_token_ids stream_interval "},
	{ANY_SAMPLING, IGNORES_EOS, " ignore_eos "},
	{ANY_SAMPLING, SAME, " skip_special_tokens spaces_between_special_tokens "},
	{ANY_SAMPLING, STOP, " stop "},
	{ANY_SAMPLING, ZERO, " presence_penalty frequency_penalty "},
	{ANY_SAMPLING, ONE, " n best_of "},
	/* vLLM's repetition penalty treats the tokens of the prompt and of the output alike, and SGLang's does not. */
	{VLLM_SAMPLING, SAME,
	 " repetition_penalty logprobs logprob_token_ids allowed_token_ids detokenize output_kind "},
	{SGLANG_SAMPLING, ONE, " repetition_penalty "},
	{VLLM_SAMPLING, MAX_TOKENS, " max_tokens "},
	{VLLM_SAMPLING, MIN_TOKENS, " min_tokens "},
	{VLLM_SAMPLING, KEEPS_STOP, " include_stop_str_in_output "},
	/* Both engines mix a token's position into the seed, so the same seed gives the uninterrupted sample. */
	{VLLM_SAMPLING, SEED, " seed "},
	{VLLM_SAMPLING, SAME, " routed_experts_prompt_start "},
	{VLLM_SAMPLING, FIRST_ONLY, " prompt_logprobs "},
	{SGLANG_SAMPLING, MAX_TOKENS, " max_new_tokens "},
	{SGLANG_SAMPLING, MIN_TOKENS, " min_new_tokens "},
	{SGLANG_SAMPLING, SAME, " no_stop_trim sampling_seed "},
};

static const struct {
	unsigned top, sampling;
	const char *prompt, *max_tokens, *min_tokens, *id, *id_prefix;
	uint64_t default_max_tokens;
} routes[] = {
	[GW_GENERATION_COMPLETIONS] = {COMPLETIONS | VLLM_SAMPLING, 0, "prompt", "max_tokens", "min_tokens",
				       "request_id", "\"cmpl-", 16},
	[GW_GENERATION_TOKENS] = {TOKENS, VLLM_SAMPLING, "token_ids", "max_tokens", "min_tokens", "request_id",
				  "\"generate-tokens-", UINT64_MAX},
	[GW_GENERATION_SGLANG] = {SGLANG, SGLANG_SAMPLING, "input_ids", "max_new_tokens", "min_new_tokens", "rid", "\"",
				  128},
	[GW_GENERATION_CHAT] = {.top = CHAT, .prompt = "godwit_resume", .default_max_tokens = UINT64_MAX},
};

static enum role role_of(struct gw_bytes name, unsigned place)
{
	char word[48] = " ";

	if (name.n + 3 > sizeof word || memchr(name.p, ' ', name.n))
		return UNKNOWN;
	memcpy(word + 1, name.p, name.n);
	word[name.n + 1] = ' ';
	for (size_t i = 0; i < sizeof members / sizeof members[0]; i++)
		if (members[i].places & place && strstr(members[i].names, word))
			return members[i].role;
	return UNKNOWN;
}

/* --- reading --- */

static int is_off(struct gw_bytes value)
{
	return gw_bytes_are(value, "null") || gw_bytes_are(value, "false") || gw_bytes_are(value, "[]") ||
	       gw_bytes_are(value, "{}");
}

static int is_allowed(enum role role, struct gw_bytes value)
{
	uint64_t n;

	if (role == ZERO || role == ONE)
		return gw_pick_real(value) == (role == ONE);
	if (role == MAX_TOKENS || role == MIN_TOKENS)
		return gw_pick_count(value, &n);
	if (role == OUTPUT_MODE)
		return gw_bytes_are(value, "\"tokens\"") || gw_bytes_are(value, "\"text\"");
	if (role == KEEPS_STOP || role == RETURN_IDS)
		return gw_pick_boolean(value) >= 0;
	if (role == OFF)
		return !gw_pick_boolean(value);
	return role == SAMPLING ? value.p[0] == '{' : role != UNKNOWN;
}

static void read_members(struct gw_generation *g, struct gw_bytes object, unsigned place, struct gw_bytes *values)
{
	struct gw_skim r = {.p = object.p, .n = object.n};
	struct gw_bytes name = {0}, value;

	while (gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		const enum role role = role_of(name, place);

		/* On the completion route, vLLM takes null to mean the default. */
		if (role == MAX_TOKENS && !(is_off(value) && g->route == GW_GENERATION_COMPLETIONS))
			g->max_tokens = is_off(value) ? UINT64_MAX : gw_number_of(value);
		/* The pool must not replace a value that the engine would refuse. */
		if (role == RETURN_IDS ? gw_bytes_are(value, "null") : is_off(value))
			continue;
		if (!is_allowed(role, value) || (role == PROMPT && values[role].n))
			gw_generation_give_up(g, "the request sets %.*s", (int)gw_min_u64(name.n, 48), name.p);
		values[role] = value;
	}
}

static void read_stop(struct gw_generation *g, struct gw_bytes string, int is_held_back)
{
	struct gw_wr *stops = &g->kept[GW_KEPT_STOPS];
	const size_t from = stops->n;

	gw_unescape(stops, gw_inside(string));
	if (stops->err || stops->n == from || memchr(stops->p + from, 0, stops->n - from))
		gw_generation_give_up(g, "a stop string is empty or not text");
	else if (is_held_back)
		g->text_lag = gw_max_u64(g->text_lag,
					 gw_count_characters((struct gw_bytes){stops->p + from, stops->n - from}) - 1);
	gw_wr_u8(stops, 0);
}

static void read_prompt(struct gw_generation *g, struct gw_bytes body, struct gw_bytes prompt)
{
	struct gw_bytes first = {0}, second;

	/* vLLM also takes a list of one prompt. */
	if (g->route == GW_GENERATION_COMPLETIONS && gw_next_element(prompt, &first) && gw_inside(first).p) {
		second = first;
		prompt = gw_next_element(prompt, &second) ? (struct gw_bytes){0} : first;
	}
	first.n = 0;
	if (gw_next_element(prompt, &first) && first.p[0] >= '0' && first.p[0] <= '9') {
		g->prompt_at = (size_t)(gw_inside(prompt).p - body.p);
		g->prompt_bytes = gw_inside(prompt).n;
	} else if (!prompt.n || first.n) {
		gw_generation_give_up(g, "the request does not have exactly one prompt");
	}
}

void gw_generation_read_request(struct gw_generation *g, struct gw_bytes body)
{
	struct gw_bytes values[ROLES] = {{0}}, stop = {0};
	int is_held_back;

	g->max_tokens = routes[g->route].default_max_tokens;
	if (g->route != GW_GENERATION_CHAT) {
		read_members(g, body, routes[g->route].top, values);
		read_members(g, values[SAMPLING], routes[g->route].sampling, values);
		read_prompt(g, body, values[PROMPT]);
	}
	/* The completion route's limit is fixed by its protocol. Only from 0.36 on does vLLM's plugin report. */
	if (routes[g->route].sampling && !values[MAX_TOKENS].n)
		g->needs_report = "the request sets no token limit, and the engine does not report its own";
	else if (values[SEED].n)
		g->needs_report = "the request has a seed, and an older vLLM would repeat its first random numbers";
	g->min_tokens = gw_number_of(values[MIN_TOKENS]);
	g->wants_token_ids = g->route != GW_GENERATION_COMPLETIONS || gw_pick_is_true(values[RETURN_IDS]);
	is_held_back = g->route != GW_GENERATION_SGLANG && !gw_pick_is_true(values[KEEPS_STOP]);
	if (gw_bytes_begin(values[STOP], "\""))
		read_stop(g, values[STOP], is_held_back);
	while (gw_next_element(values[STOP], &stop))
		read_stop(g, stop, is_held_back);
}

/* A default counts like a member of the request, except that the pool cannot adjust it or follow its stop strings. */
static void take_first_defaults(struct gw_generation *g, struct gw_bytes sampling)
{
	struct gw_skim r = {.p = sampling.p, .n = sampling.n};
	struct gw_bytes name = {0}, value;

	g->kept[GW_KEPT_DEFAULTS].n = 0;
	gw_append(&g->kept[GW_KEPT_DEFAULTS], sampling);
	while (g->route != GW_GENERATION_CHAT && gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		const enum role role =
			role_of(name, g->route == GW_GENERATION_SGLANG ? SGLANG_SAMPLING : VLLM_SAMPLING);
		const int is_harmless = role == SAME || ((role == ZERO || role == ONE) && is_allowed(role, value));

		if (!is_harmless && !is_off(value))
			gw_generation_give_up(g, "the engine's defaults set %.*s", (int)gw_min_u64(name.n, 48), name.p);
	}
}

void gw_generation_read_defaults(struct gw_generation *g, struct gw_bytes report)
{
	const struct gw_bytes sampling = gw_pick(report, "sampling"), limit = gw_pick(report, "limit");
	const struct gw_wr *first = &g->kept[GW_KEPT_DEFAULTS];
	uint64_t tokens = UINT64_MAX;

	if (!report.n && g->needs_report)
		gw_generation_give_up(g, "%s", g->needs_report);
	if (limit.n && !gw_pick_count(limit, &tokens))
		tokens = UINT64_MAX;
	if (!g->tokens && limit.n)
		g->max_tokens = tokens;
	if (!g->tokens || !first->n)
		take_first_defaults(g, sampling);
	if (tokens < g->max_tokens - g->tokens)
		gw_generation_give_up(g, "the next island's engine has a lower token limit");
	if (sampling.n && (first->n != sampling.n || memcmp(first->p, sampling.p, first->n) != 0))
		gw_generation_give_up(g, "the next island's engine has other sampling defaults");
}

/* --- writing --- */

static void write_packed(const struct gw_wr *packed, struct gw_wr *out)
{
	gw_unpack_ids(out, &(struct gw_rd){.p = packed->p, .n = packed->n}, UINT64_MAX);
}

static int is_replaced(const struct gw_generation *g, enum role role)
{
	if (role == PROMPT || role == STREAM)
		return g->tokens && g->part.is_lookup == (role == STREAM);
	if (role == CONSTRAINT)
		return g->seam.is_bound;
	return role == RETURN_IDS || (g->tokens && (role > PROMPT || role == SAMPLING));
}

/* Copies the members that stay, each with a comma after it, and notes all. */
static void copy_members(const struct gw_generation *g, struct gw_bytes object, unsigned place, struct gw_bytes *values,
			 struct gw_wr *out)
{
	struct gw_skim r = {.p = object.p, .n = object.n};
	struct gw_bytes name = {0}, value;

	while (gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		const enum role role = role_of(name, place);

		values[role] = is_off(value) ? (struct gw_bytes){0} : value;
		if (is_replaced(g, role))
			continue;
		gw_wr_bytes(out, name.p - 1, (size_t)(value.p + value.n - name.p) + 1);
		gw_wr_u8(out, ',');
	}
}

static void end_object(struct gw_wr *out)
{
	out->n -= !out->err && out->p[out->n - 1] == ',';
	gw_wr_u8(out, '}');
}

static void write_sampling(const struct gw_generation *g, struct gw_wr *out)
{
	if (g->part.is_lookup || g->max_tokens != UINT64_MAX)
		gw_wr_print(out, "\"%s\":%" PRIu64 ",", routes[g->route].max_tokens,
			    g->part.is_lookup ? 0 : g->max_tokens - g->tokens);
	else if (g->route == GW_GENERATION_SGLANG)
		gw_wr_print(out, "\"%s\":null,", routes[g->route].max_tokens);
	if (g->min_tokens > g->tokens && !g->part.is_lookup)
		gw_wr_print(out, "\"%s\":%" PRIu64 ",", routes[g->route].min_tokens, g->min_tokens - g->tokens);
}

static void write_constraint(const struct gw_generation *g, struct gw_wr *out)
{
	struct gw_want w;
	char run[33];

	(void)gw_generation_needs(g, &w);
	gw_wr_print(out, "\"weight_version\":{\"run\":\"%s\",\"min_version\":%" PRIu64 ",\"single\":%s,",
		    gw_hex(run, w.run, sizeof w.run), w.min, w.single ? "true" : "false");
	if (w.max != GW_WANT_ANY)
		gw_wr_print(out, "\"max_version\":%" PRIu64 ",", w.max);
	if (w.lag != GW_WANT_ANY)
		gw_wr_print(out, "\"max_lag\":%" PRIu64 ",", w.lag);
	end_object(out);
	gw_wr_u8(out, ',');
}

/* The engine gets the id that the client knows, so that a call to abort it finds the continuation. */
static void write_id(const struct gw_generation *g, struct gw_wr *out)
{
	const struct gw_bytes id = g->seam.first[g->route == GW_GENERATION_TOKENS ? GW_FIELD_request_id : GW_FIELD_id];
	const size_t prefix = strlen(routes[g->route].id_prefix);

	if (!gw_bytes_begin(id, routes[g->route].id_prefix))
		return;
	gw_wr_print(out, "\"%s\":\"", routes[g->route].id);
	gw_wr_bytes(out, id.p + prefix, id.n - prefix);
	gw_wr_u8(out, ',');
}

static void write_steps(const struct gw_generation *g, struct gw_wr *out)
{
	struct gw_rd packed = {.p = g->kept[GW_KEPT_IDS].p, .n = g->kept[GW_KEPT_IDS].n};

	gw_wr_print(out, "\"%s\":[", routes[g->route].prompt);
	gw_append(out, gw_written(&g->kept[GW_KEPT_FIRST_STEP]));
	while (gw_rd_left(&packed)) {
		const uint64_t tokens = gw_rd_varint(&packed);

		gw_wr_print(out, ",{\"characters\":%" PRIu64 ",\"token_ids\":[", gw_rd_varint(&packed));
		gw_unpack_ids(out, &packed, tokens);
		gw_wr_print(out, "]}");
	}
	gw_wr_u8(out, ']');
}

static void write_prompt(const struct gw_generation *g, struct gw_bytes original, struct gw_bytes experts_start,
			 struct gw_wr *out)
{
	size_t from, to;

	gw_wr_print(out, "\"%s\":[", routes[g->route].prompt);
	from = out->n;
	if (g->prompt_bytes)
		gw_wr_bytes(out, original.p + g->prompt_at, g->prompt_bytes);
	else
		write_packed(&g->kept[GW_KEPT_PROMPT], out);
	to = out->n;
	gw_wr_u8(out, ',');
	write_packed(&g->kept[GW_KEPT_IDS], out);
	gw_wr_print(out, "],");
	if (!experts_start.n || out->err)
		return;
	gw_wr_print(out, "\"routed_experts_start_len\":");
	if (gw_pick_real(experts_start) == -1) /* It means the last token of the prompt, which is now longer. */
		gw_append_number(out, gw_count_ids((struct gw_bytes){out->p + from, to - from}) - 1);
	else
		gw_append(out, experts_start);
	gw_wr_u8(out, ',');
}

static void write_continuation(const struct gw_generation *g, struct gw_bytes original, struct gw_bytes *values,
			       struct gw_wr *out)
{
	if (g->route == GW_GENERATION_CHAT) {
		write_steps(g, out);
	} else if (g->part.is_lookup) {
		gw_wr_print(out, "\"return_prompt_token_ids\":true,");
	} else {
		write_id(g, out);
		write_prompt(g, original, values[EXPERTS_START], out);
	}
	if (routes[g->route].sampling) {
		gw_wr_print(out, "\"sampling_params\":{");
		copy_members(g, values[SAMPLING], routes[g->route].sampling, values, out);
	}
	/* SGLang reports the first stop token that it has ignored. The plugin looks for it among these tokens too. */
	if (g->route == GW_GENERATION_SGLANG && values[IGNORES_EOS].n && !g->part.is_lookup)
		gw_wr_print(out, "\"custom_params\":{\"godwit_output_in_prompt\":%" PRIu64 "},", g->tokens);
	write_sampling(g, out);
	if (routes[g->route].sampling)
		end_object(out);
}

void gw_generation_attempt(struct gw_generation *g, enum gw_engine_kind kind, struct gw_bytes original,
			   struct gw_wr *body)
{
	struct gw_bytes values[ROLES] = {{0}};

	g->kind = kind;
	if (g->route != GW_GENERATION_CHAT &&
	    kind != (g->route == GW_GENERATION_SGLANG ? GW_KIND_SGLANG : GW_KIND_VLLM))
		gw_generation_give_up(g, "the pool does not know this route of this kind of engine");
	g->part.is_lookup = g->tokens && !gw_generation_knows_prompt(g) && g->route != GW_GENERATION_CHAT;
	g->seam.hides_token_ids = gw_generation_can_continue(g) && !g->wants_token_ids;
	if (!g->seam.is_bound && !g->seam.hides_token_ids)
		return;
	gw_wr_u8(body, '{');
	copy_members(g, original, routes[g->route].top, values, body);
	if (g->route == GW_GENERATION_COMPLETIONS && (g->wants_token_ids || g->seam.hides_token_ids))
		gw_wr_print(body, "\"return_token_ids\":true,");
	if (g->seam.is_bound)
		write_constraint(g, body);
	if (g->tokens)
		write_continuation(g, original, values, body);
	end_object(body);
}
