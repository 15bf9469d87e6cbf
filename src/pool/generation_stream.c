/*
 * The events of a generation's stream.
 *
 * A *seam* is a place after which another engine can go on, given only the token ids. That is not so in the middle of a
 * character or of a stop string. Events are therefore held back until a seam follows them, which most events are
 * themselves, and those that are held when an island is lost are computed again.
 *
 * vLLM sends a token's id at once, but with stop strings its text lags by a fixed number of characters. The text of
 * all tokens up to an event thus ends `text_lag` characters after that event's text, and later events tell what it is.
 *
 * In a chat completion, the engine marks each seam itself with a comment that describes the step before it.
 */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "gate/pick.h"
#include "pool/generation_inside.h"

#define NOT_KNOWN SIZE_MAX
#define STEP_COMMENT ": resume "

static size_t held_bytes(const struct gw_generation *g)
{
	return g->part.held_n ? g->part.held[g->part.held_n - 1].end : 0;
}

/* --- finding seams --- */

/* Where the text of the tokens up to a held event ends. */
static size_t text_of_tokens(const struct gw_generation *g, unsigned event)
{
	const struct gw_wr *text = &g->kept[GW_KEPT_TEXT];
	size_t at = g->part.held[event].text_end;

	for (uint64_t i = 0; i < g->text_lag; i++) {
		if (at == text->n)
			return NOT_KNOWN;
		while (++at < text->n && (text->p[at] & 0xc0) == 0x80)
			;
	}
	return at;
}

static int is_seam(const struct gw_generation *g, unsigned event)
{
	const struct gw_held_event *held = g->part.held;
	const uint8_t *text = g->kept[GW_KEPT_TEXT].p;
	size_t at, next;

	if (!held[event].tokens || !g->part.has_text)
		return held[event].tokens != 0;
	/* An engine sends no text for a token that ends within a character. */
	if (held[event].text_end == (event ? held[event - 1].text_end : g->part.sent_text))
		return 0;
	at = text_of_tokens(g, event);
	if (at == NOT_KNOWN || gw_generation_may_stop(g, (struct gw_bytes){text, at}))
		return 0;
	/* SGLang does send such a token's text up to its last space. */
	if (held[event].tokens == 1 && (g->route != GW_GENERATION_SGLANG || text[at - 1] != ' '))
		return 1;
	/* The last of several tokens may have begun a character, which would then be in the next text. */
	while (++event < g->part.held_n && (next = text_of_tokens(g, event)) != NOT_KNOWN)
		if (next > at)
			return gw_is_ascii((struct gw_bytes){text + at, next - at});
	return 0;
}

/* --- sending --- */

static int reads_events(const struct gw_generation *g)
{
	if (g->route == GW_GENERATION_CHAT && g->kept[GW_KEPT_FIRST].n)
		return g->seam.tokens != 0;
	return gw_generation_can_continue(g) || g->seam.tokens || g->seam.hides_token_ids;
}

/* `f` is the event's fields if they have been read already. */
static void send_event(struct gw_generation *g, struct gw_bytes event, const struct gw_fields *f, struct gw_wr *out)
{
	const size_t from = out->n;
	struct gw_fields read;

	g->has_sent = 1;
	if (!f && reads_events(g) && gw_fields_read(&read, event))
		f = &read;
	if (!f) {
		gw_append(out, event);
		return;
	}
	g->seam.is_cumulative = g->mode == GW_MODE_CUMULATIVE;
	g->seam.has_prompt_once = g->route != GW_GENERATION_SGLANG;
	gw_fields_join(f, &g->seam, out);
	g->seam.text.n *= !f->value[GW_FIELD_text].n;
	if (!out->err)
		gw_generation_keep(g, f, (struct gw_bytes){out->p + from, out->n - from});
}

/* Sends the first n held events. `newest` is the fields of the last held one, or NULL. */
static void release(struct gw_generation *g, unsigned n, const struct gw_fields *newest, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *events = &g->kept[GW_KEPT_EVENTS];
	size_t at = 0;

	if (!n)
		return;
	g->is_between_seams = !gw_generation_can_continue(g) || !is_seam(g, n - 1);
	part->sent_text = part->held[n - 1].text_end;
	part->text_of_tokens = g->is_between_seams || !part->has_text ? part->sent_text : text_of_tokens(g, n - 1);
	for (unsigned i = 0; i < n; at = part->held[i++].end)
		send_event(g, (struct gw_bytes){events->p + part->released + at, part->held[i].end - at},
			   i + 1 == part->held_n ? newest : NULL, out);
	part->held_n -= n;
	for (unsigned i = 0; i < part->held_n; i++) {
		part->held[i] = part->held[i + n];
		part->held[i].end -= at;
	}
	part->released += at;
}

/* --- taking events --- */

static void note_mode(struct gw_generation *g, const struct gw_fields *f, uint64_t listed)
{
	const uint64_t all = gw_number_of(f->value[GW_FIELD_completion_tokens]);
	const enum gw_stream_mode mode = listed == all ? GW_MODE_CUMULATIVE : GW_MODE_INCREMENTAL;

	if (g->route != GW_GENERATION_SGLANG || !g->part.seen_tokens || all <= g->part.seen_tokens)
		return;
	if (g->mode == GW_MODE_UNKNOWN)
		g->mode = mode;
	if (g->mode != mode) {
		gw_generation_give_up(g, "the islands differ in --incremental-streaming-output");
		g->part.is_unjoinable = 1;
	}
}

static void note_event(struct gw_generation *g, const struct gw_fields *f, struct gw_held_event *held)
{
	const struct gw_bytes finish = f->value[GW_FIELD_finish_reason];
	struct gw_bytes text = gw_inside(f->value[GW_FIELD_text]);
	uint64_t tokens = gw_count_numbers(gw_fields_token_ids(f));

	note_mode(g, f, tokens);
	if (g->mode == GW_MODE_CUMULATIVE && text.n) {
		const size_t seen = gw_min_u64(g->part.seen_text, text.n);

		text = (struct gw_bytes){text.p + seen, text.n - seen};
	}
	tokens -= g->mode == GW_MODE_CUMULATIVE ? gw_min_u64(tokens, g->part.seen_tokens) : 0;
	g->part.seen_text += text.n;
	g->part.seen_tokens += tokens;
	g->part.has_text |= f->value[GW_FIELD_text].n != 0;
	if (text.n && !gw_bytes_begin(gw_fields_token_ids(f), "["))
		gw_generation_give_up(g, "the engine did not return token ids");
	if (gw_generation_can_continue(g))
		gw_unescape(&g->kept[GW_KEPT_TEXT], text);
	held->text_end = g->kept[GW_KEPT_TEXT].n;
	held->tokens = finish.n && !gw_bytes_are(finish, "null") ? 0 : tokens;
}

/* A continuation's first event cannot be written before it is known whether the stream is cumulative. */
static int awaits_mode(const struct gw_generation *g)
{
	return g->seam.tokens && g->mode == GW_MODE_UNKNOWN;
}

static enum gw_generation_verdict take_data(struct gw_generation *g, struct gw_bytes event, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_held_event held = {.end = held_bytes(g) + event.n, .text_end = g->kept[GW_KEPT_TEXT].n};
	struct gw_fields f;
	const int is_data = g->route != GW_GENERATION_CHAT && reads_events(g) && event.p[0] != ':';
	const int is_read = is_data && gw_fields_read(&f, event);
	unsigned n;

	if (g->route == GW_GENERATION_CHAT && !part->reports_steps)
		(void)gw_generation_can_join_step(g, (struct gw_bytes){0});
	/* An event that an engine's death has cut short is followed by the gate's error, and is then dropped. */
	if (part->holds_malformed || is_read)
		(void)gw_generation_can_join(g, part->holds_malformed ? NULL : &f);
	part->holds_malformed = is_data && !is_read;
	if (is_read)
		note_event(g, &f, &held);
	if (g->seam.tokens && part->is_unjoinable)
		return GW_GENERATION_AGAIN;
	part->held[part->held_n++] = held;
	for (n = part->held_n; n && gw_generation_can_continue(g) && !is_seam(g, n - 1);)
		n--;
	if (awaits_mode(g))
		n = 0;
	release(g, n ? n : part->held_n == GW_HELD_EVENTS_MAX, is_read ? &f : NULL, out);
	return GW_GENERATION_PASS;
}

/* The first comment of a part has no tokens, and only says where the engine begins. */
static enum gw_generation_verdict take_step(struct gw_generation *g, struct gw_bytes line, size_t bytes,
					    struct gw_wr *out)
{
	const struct gw_bytes step = {line.p + strlen(STEP_COMMENT), line.n - strlen(STEP_COMMENT)};
	const uint64_t tokens = g->tokens;

	g->part.reports_steps = 1;
	if ((!gw_generation_can_join_step(g, step) || g->part.is_unjoinable) && g->seam.tokens && !g->part.has_ended)
		return GW_GENERATION_AGAIN;
	release(g, g->part.held_n, NULL, out);
	gw_generation_keep_step(g, step);
	g->is_between_seams &= g->tokens == tokens;
	if (gw_pick(step, "is_last").n)
		gw_generation_give_up(g, "only the end of the reply is missing");
	g->part.released += bytes;
	return GW_GENERATION_PASS;
}

/* The engine has finished its reply. `stamp` is the gate's, or empty. */
static enum gw_generation_verdict take_end(struct gw_generation *g, struct gw_bytes stamp, struct gw_wr *out)
{
	const uint8_t *end = stamp.n ? memmem(stamp.p, stamp.n, " end=", strlen(" end=")) : NULL;
	char run[33];

	if (awaits_mode(g) && g->part.held_n) {
		gw_generation_give_up(g, "the stream was too short to show whether it is cumulative");
		return GW_GENERATION_AGAIN;
	}
	release(g, g->part.held_n, NULL, out);
	g->part.has_ended = g->has_sent = 1;
	if (!g->seam.tokens) {
		gw_append(out, stamp);
		return GW_GENERATION_PASS;
	}
	if (end)
		g->part.end = strtoull((const char *)end + strlen(" end="), NULL, 10); /* A line end follows it. */
	g->part.end = gw_max_u64(g->part.end, g->end);
	g->part.start = gw_max_u64(g->part.start, g->end);
	gw_wr_print(out, ": policy-version-parts ");
	gw_generation_write_parts(g, g->tokens, out);
	gw_wr_print(out, "\n\n: policy-version run=%s start=%" PRIu64 " end=%" PRIu64 "\n\n",
		    gw_hex(run, g->run, sizeof g->run), g->start, g->part.end);
	return GW_GENERATION_PASS;
}

/* Whether an error event reports a failure of the engine, and not a decision of the gate or a fault of the request. */
static int is_failure(struct gw_bytes error)
{
	const struct gw_bytes type = gw_pick(error, "type");

	return gw_number_of(gw_pick(error, "code")) >= 500 && !gw_bytes_are(type, "\"WeightVersionEnded\"") &&
	       !gw_bytes_are(type, "\"RequestAborted\"");
}

/* vLLM gives no finish reason to a stream that it aborts before the first token. It sends at most the usage. */
static int is_end_of_nothing(const struct gw_generation *g, struct gw_bytes event)
{
	static const char no_choices[] = "\"choices\":[]";

	return !g->part.has_events &&
	       (gw_bytes_begin(event, ": policy-version ") || memmem(event.p, event.n, no_choices, strlen(no_choices)));
}

static enum gw_generation_verdict take_event(struct gw_generation *g, struct gw_bytes event,
					     const struct gw_generation_news *news, struct gw_wr *out)
{
	const struct gw_bytes line = gw_without_empty_lines(event);
	const int is_stamp = gw_bytes_begin(line, ": policy-version ");
	const int is_error = gw_bytes_begin(line, "data: {\"error\":");

	if (g->route == GW_GENERATION_CHAT && gw_bytes_begin(line, STEP_COMMENT))
		return take_step(g, line, event.n, out);
	if (event.p[0] == ':' && !is_stamp && !g->part.held_n) {
		g->has_sent = 1; /* a keepalive */
	} else if (!g->part.has_ended) {
		if (news->is_leaving && (is_error || gw_generation_is_aborted(event) || is_end_of_nothing(g, event)))
			return GW_GENERATION_AGAIN;
		g->part.has_events = 1;
		if (!is_stamp && !is_error && !gw_bytes_begin(line, "data: [DONE]"))
			return take_data(g, event, out);
		if (is_error) {
			g->part.error = (struct gw_bytes){line.p + strlen("data: "), line.n - strlen("data: ")};
			if (is_failure(gw_pick(g->part.error, "error")) &&
			    (gw_generation_can_continue(g) || gw_generation_can_restart(g)))
				return GW_GENERATION_FAILED;
		}
		if (take_end(g, is_stamp ? event : (struct gw_bytes){0}, out))
			return GW_GENERATION_AGAIN;
	}
	if (!is_stamp || (g->part.error.n && !g->seam.tokens))
		gw_append(out, event);
	g->part.released += event.n;
	return GW_GENERATION_PASS;
}

/* Returns the next whole event after those that are held, with any empty lines before it and the one that ends it. */
static struct gw_bytes next_event(struct gw_generation *g)
{
	const struct gw_wr *events = &g->kept[GW_KEPT_EVENTS];
	const size_t from = g->part.released + held_bytes(g);
	const uint8_t *at;

	while (g->part.scanned < events->n &&
	       (at = memchr(events->p + g->part.scanned, '\n', events->n - g->part.scanned))) {
		const size_t n = (size_t)(at + 1 - events->p) - from;

		g->part.scanned = from + n;
		if (((n > 1 && at[-1] == '\n') || (n > 2 && at[-1] == '\r' && at[-2] == '\n')) &&
		    gw_without_empty_lines((struct gw_bytes){events->p + from, n}).n)
			return (struct gw_bytes){events->p + from, n};
	}
	g->part.scanned = events->n;
	return (struct gw_bytes){0};
}

/* Keeps what has just been written of a held stream, or gives all of it to the client. */
static void hold_output(struct gw_generation *g, size_t from, uint64_t max_bytes, struct gw_wr *out)
{
	struct gw_wr *held = &g->kept[GW_KEPT_OUTPUT];

	if (!g->is_held || out->err)
		return;
	if (out->n > from)
		gw_wr_bytes(held, out->p + from, out->n - from);
	out->n = from;
	out->err = held->err;
	if (held->n > max_bytes) {
		gw_append(out, gw_written(held));
		gw_wr_free(held);
		g->is_held = 0;
	}
}

enum gw_generation_verdict gw_generation_events(struct gw_generation *g, struct gw_bytes data,
						const struct gw_generation_news *news, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *events = &g->kept[GW_KEPT_EVENTS];
	enum gw_generation_verdict verdict = GW_GENERATION_PASS;
	const uint64_t tokens = g->tokens;
	const size_t from = out->n;
	struct gw_bytes event;

	gw_append(events, data);
	while (!verdict && (event = next_event(g)).n)
		verdict = take_event(g, event, news, out);
	/* The gate ends a request that asks for one version, or for a highest one, before it serves another. */
	if ((out->n > from || g->tokens > tokens) && !g->want.single)
		part->end = gw_max_u64(part->end, gw_min_u64(news->highest_version, g->want.max));
	if (!verdict && part->released) {
		memmove(events->p, events->p + part->released, events->n - part->released);
		events->n -= part->released;
		part->scanned -= part->released;
		part->released = 0;
	}
	hold_output(g, from, !verdict && part->error.n ? 0 : news->held_max_bytes, out);
	gw_generation_trim(g);
	return events->err ? GW_GENERATION_AGAIN : verdict;
}

enum gw_generation_verdict gw_generation_end(struct gw_generation *g, struct gw_wr *out)
{
	const struct gw_wr *events = &g->kept[GW_KEPT_EVENTS];
	const size_t from = out->n;

	if (!g->part.has_ended && take_end(g, (struct gw_bytes){0}, out))
		return GW_GENERATION_AGAIN;
	if (events->n > g->part.released)
		gw_wr_bytes(out, events->p + g->part.released, events->n - g->part.released);
	hold_output(g, from, 0, out);
	return GW_GENERATION_PASS;
}

struct gw_bytes gw_generation_error(const struct gw_generation *g)
{
	return g->part.error;
}
