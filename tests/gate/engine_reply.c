/*
 * Replies. What "lie=" may be, the first four being lies that a client must not take for the truth:
 *     short   Content-Length says more than comes            long     … less, and what follows looks like another reply
 *     both    Content-Length and Transfer-Encoding           chunk    a chunk whose size is no number
 *     noise   bytes that are no HTTP                         silent   nothing at all
 *     interim an interim reply first                         old      HTTP/1.0: the body ends with the connection
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "engine.h"

static uint64_t number(const char *body, const char *word, uint64_t otherwise)
{
	const char *at = strstr(body, word);

	return at ? strtoull(at + strlen(word), NULL, 10) : otherwise;
}

static int lies(const struct conn *c, const char *how)
{
	return strcmp(c->job.lie, how) == 0;
}

/* --- a token --- */

static void event(struct conn *c, uint64_t version)
{
	const struct job *j = &c->job;
	const size_t prompt_bytes = j->returns_ids && !j->done ? j->prompt.n : 0;
	char head[256], tail[256];
	int n = snprintf(head, sizeof head,
			 "data: {\"id\":\"cmpl-%" PRIu64
			 "\",\"object\":\"text_completion\",\"model\":\"fake\",\"choices\":[{\"index\":0,"
			 "\"text\":\" token\",\"logprobs\":null,\"finish_reason\":null,\"prompt_token_ids\":%s",
			 j->id, prompt_bytes ? "[" : "null");

	n += snprintf(tail, sizeof tail,
		      "%s,\"token_ids\":%s}],\"n\":%" PRIu64 ",\"version\":%" PRIu64 ",\"ns\":%" PRIu64 "}\n\n",
		      prompt_bytes ? "]" : "", j->returns_ids ? "[256]" : "null", j->earlier + j->done, version, now_ns());
	put(c, "%zx\r\n%s", (size_t)n + prompt_bytes, head);
	gw_wr_bytes(&c->out, j->prompt.p, prompt_bytes);
	put(c, "%s\r\n", tail);
}

static void compute(struct engine *e, struct conn *c)
{
	uint64_t version = version_of(e);
	char text[32];

	if (c->job.stream)
		event(c, version);
	else
		gw_wr_bytes(&c->job.versions, text,
			    (size_t)snprintf(text, sizeof text, "%s%" PRIu64, c->job.done ? "," : "", version));
	c->job.done++;
	e->tokens++;
}

/* --- a reply's begin and end --- */

/* How routes without finish reasons end: a whole reply, and an aborted one at vLLM and at SGLang. */
static const struct ending {
	const char *path, *whole, *at_vllm, *at_sglang;
} endings[] = {
	{"/v1/messages", "\"stop_reason\":\"end_turn\"", "\"stop_reason\":null", "\"stop_reason\":\"end_turn\""},
	{"/v1/responses", "\"status\":\"completed\"", "\"status\":\"completed\"", "\"status\":\"failed\""},
	{"/cohere/v2/chat", "\"finish_reason\":\"COMPLETE\"", "\"finish_reason\":\"COMPLETE\"", ""},
	{"/api/chat", "\"done_reason\":\"stop\"", "", "\"done_reason\":\"stop\""},
	{"/api/generate", "\"done_reason\":\"stop\"", "", "\"done_reason\":\"stop\""},
};

static const struct ending *ending_of(const char *path)
{
	for (size_t i = 0; i < sizeof endings / sizeof endings[0]; i++)
		if (strcmp(endings[i].path, path) == 0)
			return &endings[i];
	return NULL;
}

static void begin_stream(struct conn *c)
{
	put(c, "HTTP/1.1 200 OK\r\nserver: uvicorn\r\ncontent-type: text/event-stream; charset=utf-8\r\n"
	       "transfer-encoding: chunked\r\n\r\n");
	if (lies(c, "chunk"))
		put(c, "zz\r\n\r\n");
}

static void whole_reply(struct engine *e, struct conn *c, const char *member)
{
	struct job *j = &c->job;
	char head[512], usage[64] = "";

	if (e->has_metrics)
		(void)snprintf(usage, sizeof usage, "\"usage\":{\"completion_tokens\":%" PRIu64 "},", j->done);
	int n = snprintf(head, sizeof head,
			 "{\"id\":\"cmpl-%" PRIu64
			 "\",\"object\":\"text_completion\",\"model\":\"fake\",\"choices\":[{\"index\":0,"
			 "\"text\":\"%" PRIu64
			 " tokens\",%s}],%s\"weight_version\":\"%s\",\"versions\":[",
			 j->id, j->done, member, usage, e->label);
	uint64_t length =
		(uint64_t)n + j->versions.n + (j->fill ? strlen("],\"filler\":\"\"}") + j->fill : strlen("]}"));

	if (lies(c, "interim"))
		put(c, "HTTP/1.1 103 Early Hints\r\nlink: </x>\r\n\r\n");
	put(c, "HTTP/1.%d 200 OK\r\nserver: uvicorn\r\ncontent-type: application/json\r\n", lies(c, "old") ? 0 : 1);
	if (!lies(c, "old"))
		put(c, "content-length: %" PRIu64 "\r\n",
		    length + (lies(c, "short") ? 100 : 0) - (lies(c, "long") ? 10 : 0));
	put(c, "%s\r\n%s", lies(c, "both") ? "transfer-encoding: chunked\r\n" : "", head);
	gw_wr_bytes(&c->out, j->versions.p, j->versions.n);
	put(c, j->fill ? "],\"filler\":\"" : "]}"); /* the rest: engine_conn.c */
	if (lies(c, "long"))
		put(c, "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nwrong");
	j->close_after = lies(c, "short") || lies(c, "old");
}

static void end(struct engine *e, struct conn *c, const char *finish)
{
	const struct ending *ending = c->job.ending;
	const int is_aborted = strcmp(finish, "abort") == 0;
	char member[64], last[128];

	(void)snprintf(member, sizeof member, "\"finish_reason\":\"%s\"", finish);
	if (ending)
		(void)snprintf(member, sizeof member, "%s",
			       !is_aborted	   ? ending->whole
			       : e->kind == SGLANG ? ending->at_sglang
						   : ending->at_vllm);
	(void)snprintf(last, sizeof last, "data: {\"choices\":[{\"index\":0,\"text\":\"\",%s}]}\n\n", member);
	if (c->job.model)
		model_end(e, c, finish);
	else if (c->job.stream && (ending || is_aborted))
		put(c, "%zx\r\n%s\r\n", strlen(last), last);
	if (c->job.stream)
		put(c, "e\r\ndata: [DONE]\n\n\r\n%s", c->job.is_unclosed ? "" : "0\r\n\r\n");
	else if (!c->job.model)
		whole_reply(e, c, member);
	job_over(e, c);
	c->job.stage = ENDING;
}

/* --- a job --- */

static void start(struct engine *e, struct conn *c)
{
	struct job *j = &c->job;

	j->stage = RUNNING;
	e->running++;
	j->due_ns = now_ns() + e->slower * j->late_ms * 1000000;
	if (j->stream)
		begin_stream(c);
	(void)gw_heap_push(&e->due, j->due_ns, conn_key(c), NULL);
}

static void start_next(struct engine *e)
{
	struct conn *next = NULL;

	for (uint32_t i = 0; i < e->conn_n; i++) {
		struct conn *c = e->conns[i];

		if (c && c->job.stage == QUEUED && (!next || c->job.seq < next->job.seq))
			next = c;
	}
	if (next)
		start(e, next);
}

void job_over(struct engine *e, struct conn *c)
{
	int ran = c->job.stage == RUNNING;

	gw_wr_free(&c->job.versions);
	gw_wr_free(&c->job.prompt);
	model_free(c->job.model);
	c->job.model = NULL;
	c->job.stage = ENDING;
	e->running -= (uint64_t)ran;
	if (ran && e->running + 1 == e->slots)
		start_next(e);
}

/* One more token, if it is time; then the next one's time. */
void job_step(struct engine *e, struct conn *c)
{
	struct job *j = &c->job;
	int has_stopped = 0;

	if (j->stage != RUNNING || j->held)
		return;
	if (e->paused) {
		j->held = 1;
		return;
	}
	do {
		if (j->die == j->earlier + j->done) {
			conn_drop(e, c);
			return;
		}
		if (j->done == j->tokens)
			break;
		if (e->holds && j->hold == j->earlier + j->done) {
			if (!j->has_said_held)
				puts("held");
			j->held = j->has_said_held = 1;
			conn_flush(e, c);
			return;
		}
		if (j->model)
			has_stopped = model_compute(e, c);
		else
			compute(e, c);
	} while (!j->rate && !has_stopped);
	if (j->done == j->tokens || has_stopped) {
		end(e, c, has_stopped ? "stop" : "length");
	} else {
		j->due_ns += e->slower * 1000000000 / j->rate + (j->stall == j->earlier + j->done ? 1000000000 : 0);
		(void)gw_heap_push(&e->due, j->due_ns, conn_key(c), NULL);
	}
	conn_flush(e, c);
}

void job_abort(struct engine *e, struct conn *c)
{
	if (c->job.stage != QUEUED && c->job.stage != RUNNING)
		return;
	if (c->job.stage == QUEUED && c->job.stream)
		begin_stream(c);
	end(e, c, "abort");
	conn_flush(e, c);
}

/* What the engine is told of versions and caches, for whoever reads the output. */
static void tell(const struct engine *e, const struct conn *c, const char *path, const char *head, const char *body)
{
	const char *salt = strstr(body, e->kind == SGLANG ? "\"extra_key\"" : "\"cache_salt\"");
	char value[128] = "";

	if (salt)
		(void)sscanf(strchr(salt + 1, ':') ? strchr(salt, ':') : "", ":%*[ ]\"%127[^\"]", value);
	if (salt && !value[0])
		(void)sscanf(strchr(salt, ':') ? strchr(salt, ':') : "", ":\"%127[^\"]", value);
	printf("took %" PRIu64 " version=%" PRIu64 " path=%s salt=%s%s\n", c->job.id, version_of(e), path, value,
	       strstr(body, "\"weight_version\"") || strcasestr(head, "\npolicy-version-accept") ? " LEAKED" : "");
}

void job_begin(struct engine *e, struct conn *c, const char *path, const char *head, const char *request)
{
	struct job *j = &c->job, prompt = {0};
	char *body = prompt_read(&prompt, request);
	const char *lie = strstr(body, "lie=");

	*j = (struct job){.stage = QUEUED,
			  .seq = ++e->seq,
			  .id = number(body, "id=", 0),
			  .tokens = number(body, "\"max_tokens\":", 1),
			  .rate = number(body, "rate=", 0),
			  .late_ms = number(body, "late=", 0),
			  .stall = number(body, "stall=", UINT64_MAX),
			  .hold = number(body, "hold=", UINT64_MAX),
			  .is_unclosed = number(body, "unclosed=", 0) != 0,
			  .die = number(body, "die=", UINT64_MAX),
			  .fill = number(body, "bytes=", 0),
			  .ending = ending_of(path),
			  .prompt = prompt.prompt,
			  .earlier = prompt.earlier,
			  .returns_ids = strstr(body, "\"return_token_ids\":true") != NULL,
			  .stream = strstr(body, "\"stream\":true") || strstr(body, "\"stream\": true")};
	gw_wr_init(&j->versions, 1 << 20);
	if (lie)
		(void)sscanf(lie, "lie=%15[a-z]", j->lie);
	if (j->id)
		tell(e, c, path, head, body);
	if (number(body, "model=", 0))
		model_begin(e, c, path, request);
	free(body);
	if (lies(c, "silent")) {
		j->stage = SILENT;
		return;
	}
	if (lies(c, "noise")) {
		put(c, "\x16\x03\x01 this is no HTTP\n\n\r\n\r\n");
		j->stage = ENDING;
		return;
	}
	if (e->running < e->slots)
		start(e, c);
}
