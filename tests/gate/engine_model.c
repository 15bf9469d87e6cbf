/*
 * A model whose next token depends on nothing but all tokens before it, so that a continued generation must equal an
 * uninterrupted one. The whole part of a token's negated log probability is the version that computed it.
 *
 * Replies have the forms of vLLM's /v1/completions and /inference/v1/generate, and of SGLang's /generate. As at those
 * engines, text waits for the end of a character, stop strings are looked for only in the output, vLLM's text lags by
 * their length, and vLLM returns a prompt that ends within a character as a part of the text. Requests must be compact
 * JSON, with at most one stop string and no escapes in it.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "engine.h"

enum { BYTES = 256, TOKENS_MAX = 4096, TEXT_MAX = 1 << 20 };
enum form { COMPLETIONS, TOKENS, GENERATE };

/* The last one always follows the one before it, with which it makes a square root sign. */
static const char *const vocabulary[] = {" token", " a", "b", " ", "\xc3\xa9", " <", "end", ">", " \xe2\x88", "\x9a"};
enum { WORDS = sizeof vocabulary / sizeof vocabulary[0], PARTIAL = BYTES + WORDS - 2 };

struct model {
	enum form form;
	char id[96], stop[32];
	int has_logprobs, returns_prompt, has_stopped;
	uint64_t state, prompt_n, last;
	unsigned ids[TOKENS_MAX];
	double logprobs[TOKENS_MAX];
	struct gw_wr text;
	size_t whole_text, sent_text; /* up to the last whole character, and what events have had of that */
	uint64_t sent;
};

static const char *value_of(const char *body, const char *name)
{
	char key[40];
	const char *at;

	(void)snprintf(key, sizeof key, "\"%s\":", name);
	at = strstr(body, key);
	return at ? at + strlen(key) : "";
}

char *prompt_read(struct job *j, const char *body)
{
	const char *const names[] = {"prompt", "token_ids", "input_ids", "text"};
	const char *at = "";
	struct gw_wr words;

	gw_wr_init(&j->prompt, TEXT_MAX);
	gw_wr_init(&words, SIZE_MAX / 4);
	gw_wr_bytes(&words, body, strlen(body));
	for (int i = 0; i < 4 && !*at; i++)
		at = value_of(body, names[i]);
	if (*at == '"')
		for (at++; *at && *at != '"' && j->prompt.n < 1024; at++) /* The rest of a long text has no tokens. */
			gw_wr_print(&j->prompt, "%s%u", j->prompt.n ? "," : "", (unsigned char)*at);
	else if (*at == '[')
		for (char *end; (*at == '[' || *at == ',') && at[1] >= '0' && at[1] <= '9'; at = end) {
			const unsigned long id = strtoul(at + 1, &end, 10);

			gw_wr_print(&j->prompt, "%s%lu", j->prompt.n ? "," : "", id);
			j->earlier += id >= BYTES;
			gw_wr_u8(&words, id && id < BYTES ? (uint8_t)id : ' ');
		}
	gw_wr_u8(&words, 0);
	return (char *)words.p;
}

static const char *word_of(uint64_t id)
{
	return vocabulary[(id - BYTES) % WORDS];
}

static void feed(struct model *m, uint64_t id)
{
	m->state = (m->state ^ id) * 0x9e3779b97f4a7c15u + 1;
	m->last = id;
}

void model_begin(struct engine *e, struct conn *c, const char *path, const char *body)
{
	struct model *m = c->job.model = calloc(1, sizeof *m);
	static const char *const prefixes[] = {"cmpl-", "generate-tokens-", ""};
	char id[64], *at;

	m->form = !strcmp(path, "/generate") ? GENERATE : !strcmp(path, "/v1/completions") ? COMPLETIONS : TOKENS;
	(void)snprintf(id, sizeof id, "%" PRIx64, now_ns() + e->seq);
	(void)sscanf(value_of(body, m->form == GENERATE ? "rid" : "request_id"), "\"%63[^\"]", id);
	(void)snprintf(m->id, sizeof m->id, "%s%s", prefixes[m->form], id);
	(void)sscanf(value_of(body, "stop"), "[\"%31[^\"]", m->stop);
	m->has_logprobs = *value_of(body, m->form == GENERATE ? "return_logprob" : "logprobs") != 0;
	m->returns_prompt =
		m->form == GENERATE ? *value_of(body, "return_prompt_token_ids") == 't' : c->job.returns_ids;
	if (m->form == GENERATE)
		c->job.tokens = strtoull(value_of(body, "max_new_tokens"), NULL, 10);
	c->job.tokens = c->job.tokens < TOKENS_MAX ? c->job.tokens : TOKENS_MAX;
	gw_wr_init(&m->text, TEXT_MAX);
	gw_wr_u8(&c->job.prompt, 0);
	c->job.prompt.n--;
	for (at = (char *)c->job.prompt.p; *at; at += *at == ',', m->prompt_n++) {
		feed(m, strtoull(at, &at, 10));
		if (m->last < BYTES)
			gw_wr_u8(&m->text, (uint8_t)m->last);
		else
			gw_wr_print(&m->text, "%s", word_of(m->last));
	}
	if (m->last != PARTIAL)
		m->text.n = 0;
}

void model_free(struct model *m)
{
	if (m)
		gw_wr_free(&m->text);
	free(m);
}

/* --- replies --- */

enum list { IDS, LOGPROBS, NAMES, OFFSETS, CONTENT, TRIPLES };

static size_t name_length(unsigned id)
{
	return (size_t)snprintf(NULL, 0, "token_id:%u", id);
}

static void write_list(struct gw_wr *w, const char *name, const struct conn *c, uint64_t from, enum list list)
{
	const struct model *m = c->job.model;
	size_t offset = 0;

	gw_wr_print(w, "\"%s\":[", name);
	for (uint64_t i = 0; i < c->job.done; offset += name_length(m->ids[i++])) {
		if (i < from)
			continue;
		gw_wr_print(w, "%s", i > from ? "," : "");
		if (list == IDS || list == NAMES)
			gw_wr_print(w, list == IDS ? "%u" : "\"token_id:%u\"", m->ids[i]);
		else if (list == OFFSETS)
			gw_wr_print(w, "%zu", offset);
		else if (list == TRIPLES)
			gw_wr_print(w, "[%.3f,%u,null]", m->logprobs[i], m->ids[i]);
		else
			gw_wr_print(w, list == CONTENT ? "{\"logprob\":%.3f}" : "%.3f", m->logprobs[i]);
	}
	gw_wr_u8(w, ']');
}

static void write_text(struct gw_wr *w, const struct model *m, size_t from)
{
	gw_wr_print(w, "\"text\":\"");
	gw_wr_bytes(w, m->sent_text > from ? m->text.p + from : NULL, m->sent_text - from);
}

static void write_prompt(struct gw_wr *w, const struct conn *c, int is_wanted)
{
	gw_wr_print(w, ",\"prompt_token_ids\":%s", is_wanted ? "[" : "null");
	gw_wr_bytes(w, c->job.prompt.p, is_wanted ? c->job.prompt.n : 0);
	gw_wr_print(w, "%s", is_wanted ? "]" : "");
}

static void write_sglang(struct gw_wr *w, const struct conn *c, uint64_t from, size_t text_from, const char *finish)
{
	const struct model *m = c->job.model;

	gw_wr_u8(w, '{');
	write_text(w, m, text_from);
	gw_wr_print(w, "%s\",", finish && c->job.done && m->last == PARTIAL ? " \xef\xbf\xbd" : "");
	write_list(w, "output_ids", c, from, IDS);
	gw_wr_print(w, ",\"meta_info\":{\"id\":\"%s\",\"finish_reason\":", m->id);
	if (finish && !strcmp(finish, "length"))
		gw_wr_print(w, "{\"type\":\"length\",\"length\":%" PRIu64 "},", c->job.done);
	else
		gw_wr_print(w, finish ? "{\"type\":\"%s\"}," : "null,", finish);
	if (m->has_logprobs) {
		write_list(w, "output_token_logprobs", c, from, TRIPLES);
		gw_wr_print(w, ",\"input_token_logprobs\":[[null,%" PRIu64 ",null]],", m->prompt_n);
	}
	gw_wr_print(w, "\"prompt_tokens\":%" PRIu64 ",\"completion_tokens\":%" PRIu64 "}", m->prompt_n, c->job.done);
	if (m->returns_prompt)
		write_prompt(w, c, 1);
	gw_wr_u8(w, '}');
}

static void write_vllm(struct gw_wr *w, const struct conn *c, uint64_t from, size_t text_from, const char *finish)
{
	const struct model *m = c->job.model;

	gw_wr_print(w, "{\"%s\":\"%s\",\"choices\":[{\"index\":0,", m->form == TOKENS ? "request_id" : "id", m->id);
	if (m->form == COMPLETIONS) {
		write_text(w, m, text_from);
		gw_wr_print(w, "\",");
	}
	gw_wr_print(w, "\"logprobs\":%s", m->has_logprobs ? "{" : "null");
	for (int i = 0; m->has_logprobs && i < (m->form == TOKENS ? 1 : 3); i++) {
		static const char *const names[] = {"token_logprobs", "tokens", "text_offset"};

		gw_wr_print(w, "%s", i ? "," : "");
		write_list(w, m->form == TOKENS ? "content" : names[i], c, from,
			   m->form == TOKENS ? CONTENT : LOGPROBS + i);
	}
	gw_wr_print(w, "%s,\"finish_reason\":", m->has_logprobs ? "}" : "");
	gw_wr_print(w, finish ? "\"%s\"," : "null,", finish);
	gw_wr_print(w, m->has_stopped ? "\"stop_reason\":\"%s\"," : "\"stop_reason\":null,", m->stop);
	if (m->form == TOKENS || c->job.returns_ids)
		write_list(w, "token_ids", c, from, IDS);
	else
		gw_wr_print(w, "\"token_ids\":null");
	write_prompt(w, c, m->returns_prompt && !from);
	gw_wr_print(w,
		    "}],\"usage\":{\"prompt_tokens\":%" PRIu64 ",\"completion_tokens\":%" PRIu64
		    ",\"total_tokens\":%" PRIu64 "}}",
		    m->prompt_n, c->job.done, m->prompt_n + c->job.done);
}

static void write_reply(struct engine *e, struct conn *c, const char *finish)
{
	struct model *m = c->job.model;
	const int is_delta = m->form != GENERATE || e->is_incremental;
	const size_t text_from = is_delta ? m->sent_text : 0;
	size_t to = m->whole_text;
	struct gw_wr w;

	for (size_t lag = finish || m->form == GENERATE ? 0 : strlen(m->stop); lag > 1 && to; lag--)
		while (--to && (m->text.p[to] & 0xc0) == 0x80)
			;
	m->sent_text = to > m->sent_text ? to : m->sent_text;
	gw_wr_init(&w, TEXT_MAX);
	(m->form == GENERATE ? write_sglang : write_vllm)(&w, c, is_delta ? m->sent : 0, text_from, finish);
	m->sent = c->job.done;
	if (c->job.stream)
		put(c, "%zx\r\ndata: ", w.n + strlen("data: \n\n"));
	else
		put(c, "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: %zu\r\n\r\n", w.n);
	gw_wr_bytes(&c->out, w.p, w.n);
	put(c, "%s", c->job.stream ? "\n\n\r\n" : "");
	gw_wr_free(&w);
}

/* SGLang sends no event while the text ends with the beginning of a stop string. */
static int may_stop(const struct model *m)
{
	for (size_t n = 1; n < strlen(m->stop) && n <= m->text.n; n++)
		if (!memcmp(m->text.p + m->text.n - n, m->stop, n))
			return 1;
	return 0;
}

int model_compute(struct engine *e, struct conn *c)
{
	struct model *m = c->job.model;
	const uint64_t i = c->job.done++;
	const uint8_t *stop;

	m->ids[i] = m->last == PARTIAL ? PARTIAL + 1 : BYTES + (unsigned)((m->state >> 33) % (WORDS - 1));
	m->logprobs[i] = -((double)version_of(e) + (double)(1 + (m->state >> 20) % 999) / 1000);
	feed(m, m->ids[i]);
	gw_wr_print(&m->text, "%s", word_of(m->last));
	if (m->last != PARTIAL)
		m->whole_text = m->text.n;
	stop = m->stop[0] ? memmem(m->text.p, m->whole_text, m->stop, strlen(m->stop)) : NULL;
	if (stop)
		m->whole_text = (size_t)(stop - m->text.p);
	m->has_stopped = stop != NULL;
	if (c->job.stream && !stop && c->job.done < c->job.tokens && !(m->form == GENERATE && may_stop(m)))
		write_reply(e, c, NULL);
	return m->has_stopped;
}

void model_end(struct engine *e, struct conn *c, const char *finish)
{
	write_reply(e, c, finish);
}
