/* The life of a generation: what is kept of its parts, the seams between them, and replies that are not streamed. */
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gate/pick.h"
#include "pool/generation_inside.h"
#include "pool/routed_experts.h"
#include "weights/json.h"

enum { BUFFER_MAX_BYTES = 1 << 30, CHARACTER_MAX_TOKENS = 4, TOKEN_MAX_BYTES = 16 };

enum gw_generation_route gw_generation_route_of(struct gw_http_text target)
{
	if (gw_route_is(target, "/v1/completions"))
		return GW_GENERATION_COMPLETIONS;
	if (gw_route_is(target, "/v1/chat/completions"))
		return GW_GENERATION_CHAT;
	if (gw_route_is(target, "/inference/v1/generate"))
		return GW_GENERATION_TOKENS;
	return gw_route_is(target, "/generate") ? GW_GENERATION_SGLANG : GW_GENERATION_OTHER;
}

struct gw_generation *gw_generation_new(enum gw_generation_route route, struct gw_bytes body,
					const struct gw_want *want)
{
	struct gw_generation *g = calloc(1, sizeof *g);

	if (!g)
		return NULL;
	g->route = route;
	g->want = *want;
	g->mode = route == GW_GENERATION_SGLANG ? GW_MODE_UNKNOWN : GW_MODE_INCREMENTAL;
	for (int i = 0; i < GW_KEPT_BUFFERS; i++)
		gw_wr_init(&g->kept[i], BUFFER_MAX_BYTES);
	if (route == GW_GENERATION_OTHER)
		gw_generation_give_up(g, "the pool does not continue generations on this route");
	else
		gw_generation_read_request(g, body);
	gw_generation_trim(g);
	return g;
}

void gw_generation_free(struct gw_generation *g)
{
	if (!g)
		return;
	for (int i = 0; i < GW_KEPT_BUFFERS; i++)
		gw_wr_free(&g->kept[i]);
	free(g);
}

void gw_generation_hold(struct gw_generation *g)
{
	g->is_held = 1;
}

uint64_t gw_generation_bytes(const struct gw_generation *g)
{
	uint64_t bytes = sizeof *g;

	for (int i = 0; i < GW_KEPT_BUFFERS; i++)
		bytes += g->kept[i].cap;
	return bytes;
}

void gw_generation_trim(struct gw_generation *g)
{
	for (int i = 0; i < GW_KEPT_BUFFERS; i++)
		if (g->kept[i].err)
			gw_generation_give_up(g, "the pool ran out of memory for its tokens");
	for (int i = 0; !gw_generation_can_continue(g) && i < GW_KEPT_FIRST; i++)
		gw_wr_free(&g->kept[i]);
}

/* --- parts --- */

uint64_t gw_generation_kept_tokens(const struct gw_generation *g)
{
	return g->tokens;
}

void gw_generation_begin(struct gw_generation *g, const struct gw_generation_origin *origin)
{
	struct gw_wr *adapter = &g->kept[GW_KEPT_ADAPTER];

	(void)snprintf(g->part.island, sizeof g->part.island, "%s", origin->island);
	g->part.start = origin->version;
	g->part.admitted = g->part.end = origin->version + origin->cache_age;
	if (!g->seam.is_bound) {
		memcpy(g->run, origin->run, sizeof g->run);
		g->seam.start = origin->version;
		g->end = g->part.admitted;
		adapter->n = 0;
		if (origin->adapter.n)
			gw_wr_bytes(adapter, origin->adapter.p, origin->adapter.n);
	} else if (adapter->n != origin->adapter.n ||
		   (adapter->n && memcmp(adapter->p, origin->adapter.p, adapter->n) != 0)) {
		gw_generation_give_up(g, "the next island has another version of the adapter");
		g->part.is_unlike = 1;
	}
	g->part.reports_defaults = origin->defaults.n != 0;
	if (!g->part.is_lookup)
		gw_generation_read_defaults(g, origin->defaults);
	g->part.is_unlike |= g->tokens && !gw_generation_can_continue(g);
}

int gw_generation_can_join(struct gw_generation *g, const struct gw_fields *f)
{
	if (!f)
		gw_generation_give_up(g, "the engine's reply is not that of one generation");
	else if (f->unjoinable.n)
		gw_generation_give_up(g, "the reply's %.*s cannot be joined", (int)gw_min_u64(f->unjoinable.n, 48),
				      f->unjoinable.p);
	else
		return 1;
	g->part.is_unjoinable = 1;
	return 0;
}

struct gw_chat_step gw_generation_read_step(struct gw_bytes object)
{
	struct gw_skim r;
	struct gw_chat_step step = {.all = object};
	struct gw_bytes name = {0}, value;

	gw_walk(&r, object);
	while (gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		if (gw_bytes_are(name, "start"))
			step.start = value;
		else if (gw_bytes_are(name, "token_ids"))
			step.token_ids = value;
		else if (gw_bytes_are(name, "characters"))
			step.characters = value;
		else if (gw_bytes_are(name, "is_last"))
			step.is_last = value;
	}
	return r.what ? (struct gw_chat_step){0} : step;
}

int gw_generation_can_join_step(struct gw_generation *g, struct gw_bytes start)
{
	uint64_t tokens;

	if (gw_pick_count(start, &tokens) && tokens == g->tokens)
		return 1;
	gw_generation_give_up(g, g->seam.tokens ? "the next island's engine has not resumed the request"
						: "the engine cannot resume this request");
	g->part.is_unjoinable = 1;
	return 0;
}

void gw_generation_keep_step(struct gw_generation *g, const struct gw_chat_step *step)
{
	const uint64_t n = gw_count_ids(step->token_ids);

	g->tokens += n;
	if (!n || !gw_generation_can_continue(g))
		return;
	if (g->tokens == n) {
		gw_append(&g->kept[GW_KEPT_FIRST_STEP], step->all);
		return;
	}
	gw_wr_varint(&g->kept[GW_KEPT_IDS], n);
	gw_wr_varint(&g->kept[GW_KEPT_IDS], gw_number_of(step->characters));
	gw_pack_ids(&g->kept[GW_KEPT_IDS], step->token_ids);
}

static void keep_prompt(struct gw_generation *g, const struct gw_fields *f)
{
	struct gw_wr *prompt = &g->kept[GW_KEPT_PROMPT];
	uint8_t *fitted;

	gw_pack_ids(prompt, f->value[GW_FIELD_prompt_token_ids]);
	if (prompt->n && (fitted = realloc(prompt->p, prompt->n))) {
		prompt->p = fitted;
		prompt->cap = prompt->n;
	}
}

static void keep_token_ids(struct gw_generation *g, const struct gw_fields *f)
{
	const uint64_t before = g->tokens;

	g->tokens = (g->seam.is_cumulative ? g->seam.tokens : before) + f->tokens;
	if (g->tokens < before)
		gw_generation_give_up(g, "the engine has withdrawn tokens");
	if (!gw_generation_can_continue(g))
		return;
	if (!gw_generation_knows_prompt(g))
		keep_prompt(g, f);
	gw_pack_ids(&g->kept[GW_KEPT_IDS], gw_last_ids(f->token_ids, g->tokens - before));
	if (!gw_generation_knows_prompt(g) && g->route != GW_GENERATION_SGLANG)
		gw_generation_give_up(g, "the engine did not return the prompt's token ids");
	if (!f->value[GW_FIELD_text].n && g->kept[GW_KEPT_STOPS].n)
		gw_generation_give_up(g, "the request has stop strings, but its reply has no text");
}

void gw_generation_keep(struct gw_generation *g, const struct gw_fields *f)
{
	const int may_repeat_output = g->seam.is_cumulative || g->mode == GW_MODE_UNKNOWN;

	if (g->route == GW_GENERATION_CHAT) {
		const struct gw_chat_step step = gw_generation_read_step(f->value[GW_FIELD_godwit_resume]);

		gw_generation_keep_step(g, &step);
	} else if (f->tokens) {
		keep_token_ids(g, f);
	} else {
		return;
	}
	if (!gw_generation_can_continue(g))
		return;
	if (!g->kept[GW_KEPT_FIRST].n)
		gw_fields_keep(f, &g->seam, GW_FIELDS_OF_PROMPT, &g->kept[GW_KEPT_FIRST]);
	if (may_repeat_output || f->value[GW_FIELD_text_offset].n)
		gw_fields_keep(f, &g->seam, may_repeat_output ? GW_FIELDS_OF_OUTPUT : GW_FIELDS_OF_OFFSETS,
			       &g->kept[GW_KEPT_LAST]);
}

void gw_generation_keep_versions(struct gw_generation *g, struct gw_bytes list)
{
	if (!gw_inside(list).n)
		return;
	g->kept[GW_KEPT_VERSIONS].n = 0;
	gw_append(&g->kept[GW_KEPT_VERSIONS], list);
}

int gw_generation_may_stop(const struct gw_generation *g, struct gw_bytes text)
{
	const struct gw_wr *stops = &g->kept[GW_KEPT_STOPS];

	for (size_t at = 0, length; at < stops->n; at += length + 1) {
		length = strlen((const char *)stops->p + at);
		for (size_t n = 1; n < length && n <= text.n; n++)
			if (!memcmp(text.p + text.n - n, stops->p + at, n))
				return 1;
	}
	return 0;
}

static void write_part(const struct gw_generation *g, uint64_t tokens, struct gw_wr *out)
{
	gw_wr_print(out, "%s{\"tokens\":%" PRIu64 ",\"start\":%" PRIu64 ",\"end\":%" PRIu64 ",\"island\":",
		    g->seam.tokens ? "," : "", tokens - g->seam.tokens, g->part.start, g->part.end);
	gw_json_write_string(out, g->part.island, strlen(g->part.island));
	gw_wr_u8(out, '}');
}

void gw_generation_write_parts(const struct gw_generation *g, uint64_t tokens, struct gw_wr *out)
{
	gw_wr_u8(out, '[');
	gw_append(out, gw_written(&g->kept[GW_KEPT_PARTS]));
	write_part(g, tokens, out);
	gw_wr_u8(out, ']');
}

/* An engine's label is the version's number. */
static void keep_spans(struct gw_generation *g)
{
	struct gw_wr *listed = &g->kept[GW_KEPT_VERSIONS], spans;

	if (!listed->n && g->part.admitted == g->part.end)
		gw_wr_print(listed, "[{\"version\":\"%" PRIu64 "\"}]", g->part.admitted);
	gw_wr_init(&spans, BUFFER_MAX_BYTES);
	gw_fields_join_spans(gw_written(listed), &g->seam, g->tokens, &spans);
	gw_wr_free(&g->kept[GW_KEPT_SPANS]);
	g->kept[GW_KEPT_SPANS] = spans;
	g->seam.spans = gw_inside(gw_written(&spans));
}

static void make_seam(struct gw_generation *g)
{
	const struct gw_wr before = g->kept[GW_KEPT_BEFORE_SEAM];
	struct gw_wr *owed = &g->kept[GW_KEPT_OWED_TEXT];

	assert(g->part.sent_text <= g->part.text_of_tokens && g->part.text_of_tokens <= g->kept[GW_KEPT_TEXT].n);
	g->kept[GW_KEPT_BEFORE_SEAM] = g->kept[GW_KEPT_LAST];
	g->kept[GW_KEPT_LAST] = before;
	gw_wr_free(&g->kept[GW_KEPT_LAST]);
	gw_fields_restore(g->seam.first, gw_written(&g->kept[GW_KEPT_FIRST]));
	gw_fields_restore(g->seam.last, gw_written(&g->kept[GW_KEPT_BEFORE_SEAM]));
	owed->n = 0;
	if (g->part.sent_text < g->part.text_of_tokens)
		gw_json_write_string(owed, (const char *)g->kept[GW_KEPT_TEXT].p + g->part.sent_text,
				     g->part.text_of_tokens - g->part.sent_text);
	g->seam.text = gw_inside(gw_written(owed));
	keep_spans(g);
	write_part(g, g->tokens, &g->kept[GW_KEPT_PARTS]);
	g->seam.tokens = g->tokens;
	g->seam.is_resumed = g->route == GW_GENERATION_CHAT;
	g->end = g->part.end;
}

static void forget_tokens(struct gw_generation *g)
{
	for (int i = GW_KEPT_IDS; i < GW_KEPT_BUFFERS; i++)
		gw_wr_free(&g->kept[i]);
	g->tokens = 0;
	g->has_sent = g->is_between_seams = 0;
	g->seam = (struct gw_seam){0};
}

const char *gw_generation_interrupt(struct gw_generation *g)
{
	if (g->is_between_seams)
		gw_generation_give_up(g, "its last token may be a part of a character or of a stop string");
	if (g->has_sent && g->tokens >= g->max_tokens)
		gw_generation_give_up(g, "only the end of the reply is missing");
	if (gw_generation_can_continue(g) && g->tokens > g->seam.tokens)
		make_seam(g);
	gw_generation_trim(g);
	if (!gw_generation_can_continue(g) && !gw_generation_can_restart(g))
		return g->obstacle;
	if (!gw_generation_can_continue(g))
		forget_tokens(g);
	gw_wr_free(&g->kept[GW_KEPT_EVENTS]);
	g->kept[GW_KEPT_TEXT].n = g->kept[GW_KEPT_VERSIONS].n = g->kept[GW_KEPT_ERROR].n = 0;
	g->seam.is_bound = g->tokens || !gw_generation_can_restart(g);
	g->part = (struct gw_generation_part){0};
	return NULL;
}

/* --- whole replies --- */

/* It looks for the name's underscore, which base64 does not have, because memchr() is much faster than memmem(). */
static const uint8_t *find_name(struct gw_bytes text, const char *name)
{
	const size_t before = strcspn(name, "_");
	const uint8_t *found;

	for (size_t at = before; at < text.n && (found = memchr(text.p + at, '_', text.n - at)); at++) {
		at = (size_t)(found - text.p);
		if (gw_bytes_begin((struct gw_bytes){found - before, text.n - at + before}, name))
			return found - before;
	}
	return NULL;
}

int gw_generation_is_aborted(struct gw_bytes reply)
{
	static const char name[] = "\"finish_reason\":";
	const uint8_t *at;

	/* Within a string the quotes would be escaped. */
	while ((at = find_name(reply, name))) {
		struct gw_skim r = {.p = reply.p, .n = reply.n, .at = (size_t)(at - reply.p) + strlen(name)};
		const struct gw_bytes reason = gw_next_value(&r);

		/* SGLang has the second word in chat completions of Kimi K3. */
		if (gw_bytes_are(reason, "\"abort\"") || gw_bytes_are(reason, "\"server_interrupted\"") ||
		    gw_bytes_are(gw_pick(reason, "type"), "\"abort\""))
			return 1;
		reply = (struct gw_bytes){reply.p + r.at, reply.n - r.at};
	}
	return 0;
}

/*
 * A whole reply of vLLM does not show that its last token is a part of a character. The continuation does: after such a
 * prompt, vLLM returns the whole prompt as text, or finds a stop string in it.
 */
static int repeats_prompt(const struct gw_generation *g, const struct gw_fields *f)
{
	const struct gw_bytes before = gw_inside(g->seam.last[GW_FIELD_text]);
	struct gw_bytes text = gw_inside(f->value[GW_FIELD_text]);
	const uint8_t *at;

	if (g->route == GW_GENERATION_SGLANG || !before.n)
		return 0;
	if (gw_bytes_begin(f->value[GW_FIELD_stop_reason], "\"") && f->tokens < CHARACTER_MAX_TOKENS)
		return 1;
	while (text.n && (at = memmem(text.p, text.n, before.p, before.n))) {
		text = (struct gw_bytes){at + 1, text.n - (size_t)(at + 1 - text.p)};
		if (!gw_is_ascii((struct gw_bytes){at + before.n, gw_min_u64(text.n + 1 - before.n, TOKEN_MAX_BYTES)}))
			return 1;
	}
	return 0;
}

/* Whether another engine can go on from the end of an aborted reply. */
static int ends_at_seam(struct gw_generation *g, const struct gw_fields *f)
{
	struct gw_wr *text = &g->kept[GW_KEPT_TEXT];
	static const char replacement[] = "\xef\xbf\xbd"; /* U+FFFD, which SGLang writes for a part of a character */

	/* Without these, the gate has answered, or SGLang has done so without decoding the last tokens. */
	if (!f->value[GW_FIELD_weight_version_end].n || !f->value[GW_FIELD_prompt_tokens].n ||
	    g->tokens + f->tokens >= g->max_tokens)
		return 0;
	if (!f->value[GW_FIELD_text].n)
		return 1;
	gw_unescape(text, gw_inside(f->value[GW_FIELD_text]));
	return text->n && !gw_generation_may_stop(g, gw_written(text)) &&
	       !(text->n >= 3 && !memcmp(text->p + text->n - 3, replacement, 3));
}

/* Returns 0, and gives up, unless a whole reply follows the earlier parts. */
static int can_join_whole(struct gw_generation *g, const struct gw_fields *f)
{
	if (g->route == GW_GENERATION_CHAT &&
	    !gw_generation_can_join_step(g, gw_pick(f->value[GW_FIELD_godwit_resume], "start")))
		return 0;
	if (!g->tokens || gw_experts_fit(gw_inside(g->seam.last[GW_FIELD_routed_experts]),
					 gw_inside(f->value[GW_FIELD_routed_experts])))
		return 1;
	gw_generation_give_up(g, "the routed experts of its parts do not fit together");
	return 0;
}

static enum gw_generation_verdict take_whole(struct gw_generation *g, struct gw_bytes reply, int is_handed_over,
					     struct gw_wr *out)
{
	struct gw_fields f;

	if (!is_handed_over && !g->tokens) {
		const int has_step = g->route == GW_GENERATION_CHAT && gw_generation_is_aborted(reply);

		if ((g->seam.hides_token_ids || has_step) && gw_fields_read(&f, reply))
			gw_fields_join(&f, &g->seam, out);
		return GW_GENERATION_PASS;
	}
	if (g->part.is_unlike || !gw_generation_can_join(g, gw_fields_read(&f, reply) ? &f : NULL))
		return GW_GENERATION_AGAIN;
	if (g->part.is_lookup) {
		keep_prompt(g, &f);
		if (!gw_generation_knows_prompt(g) && !is_handed_over)
			gw_generation_give_up(g, "the engine did not return the prompt's token ids");
		return GW_GENERATION_AGAIN;
	}
	if (g->has_sent) {
		gw_generation_give_up(g, "the next island did not answer with a stream");
		return GW_GENERATION_AGAIN;
	}
	if (repeats_prompt(g, &f)) {
		forget_tokens(g);
		return GW_GENERATION_AGAIN;
	}
	if ((is_handed_over && !f.tokens) || !can_join_whole(g, &f))
		return GW_GENERATION_AGAIN;
	g->seam.is_cumulative = 1;
	g->part.end = gw_max_u64(g->part.start, gw_number_of(f.value[GW_FIELD_weight_version_end]));
	if (is_handed_over) {
		gw_generation_keep_versions(g, f.value[GW_FIELD_weight_versions]);
		if (gw_generation_can_continue(g) && ends_at_seam(g, &f))
			gw_generation_keep(g, &f);
		return GW_GENERATION_AGAIN;
	}
	gw_fields_join(&f, &g->seam, out);
	while (!out->err && out->p[--out->n] != '}')
		;
	gw_wr_print(out, ", \"weight_version_parts\": ");
	gw_generation_write_parts(g, g->tokens + f.tokens, out);
	gw_wr_u8(out, '}');
	return GW_GENERATION_PASS;
}

enum gw_generation_verdict gw_generation_whole(struct gw_generation *g, struct gw_bytes reply,
					       const struct gw_generation_news *news, struct gw_wr *out)
{
	const enum gw_generation_verdict verdict =
		take_whole(g, reply, news->is_leaving && gw_generation_is_aborted(reply), out);

	gw_generation_trim(g);
	return verdict;
}
