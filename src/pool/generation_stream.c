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

#include "base/err.h"
#include "base/hex.h"
#include "base/num.h"
#include "gate/pick.h"
#include "pool/generation_inside.h"

#define NOT_KNOWN SIZE_MAX
#define LARGE_EVENT_BYTES 65536
#define STEP_COMMENT ": resume "
#define VERSIONS_COMMENT ": versions "

static size_t held_bytes(const struct gw_generation *g)
{
	return g->part.held_n ? g->part.held[g->part.held_n - 1].end : 0;
}

static struct gw_bytes after(struct gw_bytes line, const char *prefix)
{
	return (struct gw_bytes){line.p + strlen(prefix), line.n - strlen(prefix)};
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

/* Without Godwit's plugin, SGLang sends the text of a token that ends within a character up to its last space, or all
 * of it after a Chinese character. Those begin at U+3400, whose first byte is 0xe3. */
static int may_hide_begun_character(const struct gw_generation *g, const uint8_t *text, size_t end)
{
	if (g->route != GW_GENERATION_SGLANG || g->part.reports_defaults)
		return 0;
	while (--end && (text[end] & 0xc0) == 0x80)
		;
	return text[end] == ' ' || text[end] >= 0xe3;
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
	if (held[event].tokens == 1 && !may_hide_begun_character(g, text, at))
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
		return g->seam.is_bound;
	return gw_generation_can_continue(g) || g->seam.is_bound || g->seam.hides_token_ids;
}

/* `f` is the event's fields if they have been read already. */
static void send_event(struct gw_generation *g, struct gw_bytes event, const struct gw_fields *f, struct gw_wr *out)
{
	struct gw_fields read;

	if (gw_bytes_begin(event, VERSIONS_COMMENT))
		return;
	g->has_sent = 1;
	if (!f && reads_events(g) && gw_fields_read(&read, event))
		f = &read;
	if (!f) {
		if (event.n >= LARGE_EVENT_BYTES && event.p == g->kept[GW_KEPT_EVENTS].p && !out->n)
			g->part.uncopied = event.n;
		else
			gw_append(out, event);
		return;
	}
	g->seam.is_cumulative = g->mode == GW_MODE_CUMULATIVE;
	g->seam.has_prompt_once = g->route != GW_GENERATION_SGLANG;
	gw_fields_join(f, &g->seam, out);
	g->seam.text.n *= !f->value[GW_FIELD_text].n;
	gw_generation_keep(g, f);
}

/* Sends the first n held events. `newest` is the fields of the last held one, or NULL. */
static void release(struct gw_generation *g, unsigned n, const struct gw_fields *newest, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	size_t at = 0;

	if (!n)
		return;
	g->is_between_seams = !gw_generation_can_continue(g) || !is_seam(g, n - 1);
	part->sent_text = part->held[n - 1].text_end;
	part->text_of_tokens = g->is_between_seams || !part->has_text ? part->sent_text : text_of_tokens(g, n - 1);
	for (unsigned i = 0; i < n; at = part->held[i++].end)
		send_event(g, (struct gw_bytes){part->input.p + part->released + at, part->held[i].end - at},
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

/* Each event of SGLang has the label of its version. The list of spans ends with the latest label and "}]". */
static void note_label(struct gw_generation *g, struct gw_bytes label)
{
	struct gw_wr *list = &g->kept[GW_KEPT_VERSIONS];

	if (!gw_bytes_begin(label, "\"") ||
	    (list->n > label.n + 2 && !memcmp(list->p + list->n - label.n - 2, label.p, label.n)))
		return;
	list->n -= list->n != 0;
	gw_wr_print(list, "%c{\"start\":%" PRIu64 ",\"version\":", list->n ? ',' : '[', g->part.seen_tokens);
	gw_append(list, label);
	gw_wr_print(list, "}]");
}

static void note_event(struct gw_generation *g, const struct gw_fields *f, struct gw_held_event *held)
{
	const struct gw_bytes finish = f->value[GW_FIELD_finish_reason];
	struct gw_bytes text = gw_inside(f->value[GW_FIELD_text]);
	uint64_t tokens = f->tokens;

	note_mode(g, f, tokens);
	/* A stream has them only at its end, so the rows of the earlier tokens would come from this engine's prefill.
	 */
	if (g->seam.tokens && gw_inside(f->value[GW_FIELD_routed_experts]).n) {
		gw_generation_give_up(g, "the routed experts of its earlier tokens are lost");
		g->part.is_unjoinable = 1;
	}
	if (gw_generation_can_continue(g))
		note_label(g, f->value[GW_FIELD_weight_version]);
	if (g->mode == GW_MODE_CUMULATIVE && text.n) {
		const size_t seen = gw_min_u64(g->part.seen_text, text.n);

		text = (struct gw_bytes){text.p + seen, text.n - seen};
	}
	tokens -= g->mode == GW_MODE_CUMULATIVE ? gw_min_u64(tokens, g->part.seen_tokens) : 0;
	g->part.seen_text += text.n;
	g->part.seen_tokens += tokens;
	g->part.has_text |= f->value[GW_FIELD_text].n != 0;
	if (text.n && !gw_bytes_begin(f->token_ids, "["))
		gw_generation_give_up(g, "the engine did not return token ids");
	if (gw_generation_can_continue(g))
		gw_unescape(&g->kept[GW_KEPT_TEXT], text);
	if (g->kept[GW_KEPT_TEXT].err == GW_EMALFORMED)
		gw_generation_give_up(g, "the reply's text is not valid JSON");
	held->text_end = g->kept[GW_KEPT_TEXT].n;
	held->tokens = finish.n && !gw_bytes_are(finish, "null") ? 0 : tokens;
}

/* A continuation's first event cannot be written before it is known whether the stream is cumulative. */
static int awaits_mode(const struct gw_generation *g)
{
	return g->seam.tokens && g->mode == GW_MODE_UNKNOWN;
}

/* `f` has the fields of the previous event of this call, if any. */
static enum gw_generation_verdict take_data(struct gw_generation *g, struct gw_bytes event, struct gw_fields *f,
					    struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_held_event held = {.end = held_bytes(g) + event.n, .text_end = g->kept[GW_KEPT_TEXT].n};
	const int is_data = g->route != GW_GENERATION_CHAT && reads_events(g) && event.p[0] != ':';
	const int is_read = is_data && gw_fields_read_next(f, event);
	unsigned n;

	if (g->route == GW_GENERATION_CHAT && !part->reports_steps)
		(void)gw_generation_can_join_step(g, (struct gw_bytes){0});
	/* An event that an engine's death has cut short is followed by the gate's error, and is then dropped. */
	if (part->holds_malformed || is_read)
		(void)gw_generation_can_join(g, part->holds_malformed ? NULL : f);
	part->holds_malformed = is_data && !is_read;
	if (is_read)
		note_event(g, f, &held);
	if (g->seam.tokens && part->is_unjoinable)
		return GW_GENERATION_AGAIN;
	part->held[part->held_n++] = held;
	for (n = part->held_n; n && gw_generation_can_continue(g) && !is_seam(g, n - 1);)
		n--;
	if (awaits_mode(g))
		n = 0;
	release(g, n ? n : part->held_n == GW_HELD_EVENTS_MAX, is_read ? f : NULL, out);
	return GW_GENERATION_PASS;
}

/* The first comment of a part has no tokens, and only says where the engine begins. */
static enum gw_generation_verdict take_step(struct gw_generation *g, struct gw_bytes line, size_t bytes,
					    struct gw_wr *out)
{
	const struct gw_chat_step step = gw_generation_read_step(after(line, STEP_COMMENT));
	const uint64_t tokens = g->tokens;

	g->part.reports_steps = 1;
	if ((!gw_generation_can_join_step(g, step.start) || g->part.is_unjoinable) && g->seam.tokens &&
	    !g->part.has_ended)
		return GW_GENERATION_AGAIN;
	release(g, g->part.held_n, NULL, out);
	gw_generation_keep_step(g, &step);
	g->is_between_seams &= g->tokens == tokens;
	if (step.is_last.n && gw_generation_can_continue(g))
		g->final_tokens = g->tokens;
	if (step.is_last.n)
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
	if (g->route != GW_GENERATION_CHAT && gw_generation_can_continue(g))
		g->final_tokens = g->seam.tokens + g->part.seen_tokens;
	gw_generation_give_up(g, "only the end of the reply is missing");
	release(g, g->part.held_n, NULL, out);
	g->part.has_ended = g->has_sent = 1;
	if (!g->seam.is_bound) {
		gw_append(out, stamp);
		return GW_GENERATION_PASS;
	}
	if (end)
		g->part.end = strtoull((const char *)end + strlen(" end="), NULL, 10); /* A line end follows it. */
	g->part.end = gw_max_u64(g->part.end, g->end);
	g->part.start = gw_max_u64(g->part.start, g->end);
	if (g->seam.tokens) {
		gw_wr_print(out, ": policy-version-parts ");
		gw_generation_write_parts(g, g->tokens, out);
		gw_wr_print(out, "\n\n");
	}
	gw_wr_print(out, ": policy-version run=%s start=%" PRIu64 " end=%" PRIu64 "\n\n",
		    gw_hex(run, g->run, sizeof g->run), g->seam.start, g->part.end);
	return GW_GENERATION_PASS;
}

/* Such an error would have ended the request on any island, so it is no handover if its island happens to leave. */
static int has_version_ended(struct gw_bytes error)
{
	return gw_bytes_are(gw_pick(error, "type"), "\"WeightVersionEnded\"");
}

/* Whether an error event reports a failure of the engine, and not a decision of the gate or a fault of the request. */
static int is_failure(struct gw_bytes error)
{
	return gw_number_of(gw_pick(error, "code")) >= 500 && !has_version_ended(error) &&
	       !gw_bytes_are(gw_pick(error, "type"), "\"RequestAborted\"");
}

/* vLLM gives no finish reason to a stream that it aborts before the first token. It sends at most the usage. */
static int is_end_of_nothing(const struct gw_generation *g, struct gw_bytes event)
{
	static const char no_choices[] = "\"choices\":[]";

	return !g->part.has_events &&
	       (gw_bytes_begin(event, ": policy-version ") || memmem(event.p, event.n, no_choices, strlen(no_choices)));
}

/* The event that reports the abort is dropped, but only it has the engine's list of versions. */
static enum gw_generation_verdict take_handover(struct gw_generation *g, struct gw_bytes line)
{
	struct gw_fields f;

	if (gw_fields_read(&f, line))
		gw_generation_keep_versions(g, f.value[GW_FIELD_weight_versions]);
	return GW_GENERATION_AGAIN;
}

static enum gw_generation_verdict take_event(struct gw_generation *g, struct gw_bytes event, struct gw_fields *f,
					     const struct gw_generation_news *news, struct gw_wr *out)
{
	const struct gw_bytes line = gw_without_empty_lines(event);
	const int is_stamp = gw_bytes_begin(line, ": policy-version ");
	const int is_error = gw_bytes_begin(line, "data: {\"error\":");
	const int is_versions = gw_bytes_begin(event, VERSIONS_COMMENT);

	if (is_versions)
		gw_generation_keep_versions(g, after(event, VERSIONS_COMMENT));
	if (g->route == GW_GENERATION_CHAT && gw_bytes_begin(line, STEP_COMMENT))
		return take_step(g, line, event.n, out);
	if (event.p[0] == ':' && !is_stamp && !g->part.held_n) {
		g->has_sent |= !is_versions; /* a keepalive */
	} else if (!g->part.has_ended) {
		if (news->is_leaving && (is_error ? !has_version_ended(gw_pick(after(line, "data: "), "error"))
						  : gw_generation_is_aborted(event) || is_end_of_nothing(g, event)))
			return take_handover(g, line);
		if (news->goes_back && is_error && has_version_ended(gw_pick(after(line, "data: "), "error")) &&
		    (gw_generation_can_continue(g) || gw_generation_can_restart(g)))
			return take_handover(g, line);
		g->part.has_events = 1;
		if (!is_stamp && !is_error && !gw_bytes_begin(line, "data: [DONE]"))
			return take_data(g, event, f, out);
		if (is_error) {
			gw_append(&g->kept[GW_KEPT_ERROR], after(line, "data: "));
			if (is_failure(gw_pick(gw_generation_error(g), "error")) &&
			    (gw_generation_can_continue(g) || gw_generation_can_restart(g)))
				return GW_GENERATION_FAILED;
		}
		if (take_end(g, is_stamp ? event : (struct gw_bytes){0}, out))
			return GW_GENERATION_AGAIN;
	} else if (is_error && !g->kept[GW_KEPT_ERROR].n &&
		   !(is_failure(gw_pick(after(line, "data: "), "error")) && gw_generation_can_restart(g))) {
		gw_append(&g->kept[GW_KEPT_ERROR], after(line, "data: ")); /* The client needs no second error. */
	}
	if (is_stamp ? g->kept[GW_KEPT_ERROR].n && !g->seam.is_bound : !is_versions)
		gw_append(out, event);
	g->part.released += event.n;
	return GW_GENERATION_PASS;
}

/* Returns the next whole event after those that are held, with any empty lines before it and the one that ends it. */
static struct gw_bytes next_event(struct gw_generation *g)
{
	const struct gw_bytes *events = &g->part.input;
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

/* Puts a buffer's bytes before those of `out`, without copying them. The buffer is empty afterwards. */
static void prepend(struct gw_wr *out, struct gw_wr *buffer)
{
	buffer->max = out->max;
	gw_append(buffer, gw_written(out));
	buffer->err = out->err ? out->err : buffer->err;
	gw_wr_free(out);
	*out = *buffer;
	gw_wr_init(buffer, out->max);
}

/* Keeps the rest of the input for the next call, in a buffer that is not as large as earlier events were. */
static void keep_input(struct gw_generation *g, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *events = &g->kept[GW_KEPT_EVENTS], old = *events;

	if (events->err || !part->input.n || (events->n && !part->released))
		return;
	gw_wr_init(events, old.max);
	gw_append(events, (struct gw_bytes){part->input.p + part->released, part->input.n - part->released});
	old.n = part->uncopied;
	if (old.n)
		prepend(out, &old);
	gw_wr_free(&old);
	part->scanned -= part->released;
	part->released = part->uncopied = 0;
}

/* Of the text that has been sent, only the end matters, in which a stop string may have begun. */
static void forget_text(struct gw_generation *g)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *text = &g->kept[GW_KEPT_TEXT];
	const size_t n = part->sent_text - gw_min_u64(part->sent_text, g->kept[GW_KEPT_STOPS].n);

	if (!n || !gw_generation_can_continue(g))
		return;
	text->n -= n;
	memmove(text->p, text->p + n, text->n);
	part->sent_text -= n;
	part->text_of_tokens -= n;
	for (unsigned i = 0; i < part->held_n; i++)
		part->held[i].text_end -= n;
}

/* Gives a held stream to the client if it is larger than this. */
static void limit_held_output(struct gw_generation *g, uint64_t max_bytes, struct gw_wr *out)
{
	struct gw_wr *held = &g->kept[GW_KEPT_OUTPUT];

	if (held->err)
		out->err = held->err;
	if (held->n <= max_bytes)
		return;
	if (out->n)
		gw_append(out, gw_written(held));
	else
		prepend(out, held);
	gw_wr_free(held);
	g->is_held = 0;
}

enum gw_generation_verdict gw_generation_events(struct gw_generation *g, struct gw_bytes data,
						const struct gw_generation_news *news, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *events = &g->kept[GW_KEPT_EVENTS], *to = g->is_held ? &g->kept[GW_KEPT_OUTPUT] : out;
	enum gw_generation_verdict verdict = part->is_unlike ? GW_GENERATION_AGAIN : GW_GENERATION_PASS;
	const uint64_t tokens = g->tokens;
	const size_t from = to->n;
	struct gw_fields fields;
	struct gw_bytes event;

	fields.all.n = 0;
	if (events->n)
		gw_append(events, data);
	part->input = events->n ? gw_written(events) : data;
	while (!verdict && (event = next_event(g)).n)
		verdict = take_event(g, event, &fields, news, to);
	keep_input(g, to);
	/* The gate ends a request that asks for one version, or for a highest one, before it serves another. */
	if ((to->n > from || g->tokens > tokens) && !g->want.single)
		part->end = gw_max_u64(part->end, gw_min_u64(news->highest_version, g->want.max));
	forget_text(g);
	limit_held_output(g, !verdict && g->kept[GW_KEPT_ERROR].n ? 0 : news->held_max_bytes, out);
	gw_generation_trim(g);
	return events->err ? GW_GENERATION_AGAIN : verdict;
}

enum gw_generation_verdict gw_generation_end(struct gw_generation *g, struct gw_wr *out)
{
	struct gw_generation_part *part = &g->part;
	struct gw_wr *to = g->is_held ? &g->kept[GW_KEPT_OUTPUT] : out;

	part->input = gw_written(&g->kept[GW_KEPT_EVENTS]);
	if (!part->has_ended && take_end(g, (struct gw_bytes){0}, to))
		return GW_GENERATION_AGAIN;
	keep_input(g, to);
	gw_append(to, gw_written(&g->kept[GW_KEPT_EVENTS]));
	limit_held_output(g, 0, out);
	return GW_GENERATION_PASS;
}

uint64_t gw_generation_final_tokens(const struct gw_generation *g)
{
	return g->final_tokens;
}

struct gw_bytes gw_generation_error(const struct gw_generation *g)
{
	return gw_written(&g->kept[GW_KEPT_ERROR]);
}
