#include "gate/refuse.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/hex.h"
#include "base/num.h"
#include "base/utf8.h"

/* When to come again, where nobody knows better. */
#define SOON_NS 1000000000ull
static const char ended_text[] = "the weight version that the request is bound to is no longer served";

static const char *reason(unsigned status)
{
	static const struct {
		unsigned status;
		const char *text;
	} rows[] = {
		{200, "OK"},
		{400, "Bad Request"},
		{401, "Unauthorized"},
		{403, "Forbidden"},
		{404, "Not Found"},
		{409, "Conflict"},
		{413, "Content Too Large"},
		{415, "Unsupported Media Type"},
		{429, "Too Many Requests"},
		{431, "Request Header Fields Too Large"},
		{500, "Internal Server Error"},
		{501, "Not Implemented"},
		{502, "Bad Gateway"},
		{503, "Service Unavailable"},
		{504, "Gateway Timeout"},
		{505, "HTTP Version Not Supported"},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		if (rows[i].status == status)
			return rows[i].text;
	return "Refused";
}

/* A reply in the making: what its head says besides the length of its body. */
struct reply {
	unsigned status;
	const char *type, *text;
	uint64_t retry_ns; /* 0: not said */
	int never, close;
	char more[160]; /* members of the error besides the three that all have */
};

static void json_text(struct gw_wr *w, const char *text)
{
	char clean[512];

	(void)gw_utf8_clean(clean, sizeof clean, text);
	gw_wr_u8(w, '"');
	for (const char *p = clean; *p; p++) {
		if (*p == '"' || *p == '\\')
			gw_wr_u8(w, '\\');
		gw_wr_u8(w, (uint8_t)*p);
	}
	gw_wr_u8(w, '"');
}

static void error_object(struct gw_wr *w, const struct reply *r)
{
	gw_wr_print(w, "{\"error\": {\"type\": \"%s\", \"message\": ", r->type);
	json_text(w, r->text);
	gw_wr_print(w, ", \"code\": %u%s}}", r->status, r->more);
}

/* span: of what is served, or NULL. */
static void write_reply(struct gw_wr *w, const struct reply *r, const struct gw_admit_span *span, uint64_t newest)
{
	struct gw_wr body;

	gw_wr_init(&body, 4096);
	error_object(&body, r);
	gw_wr_print(w, "HTTP/1.1 %u %s\r\nContent-Type: application/json\r\nContent-Length: %zu\r\n", r->status,
		    reason(r->status), body.n);
	if (span)
		gw_policy_headers(w, span, newest);
	/* Whole seconds are all that the standard has; OpenAI's clients take the finer one first. */
	if (r->retry_ns)
		gw_wr_print(w, "Retry-After: %" PRIu64 "\r\nRetry-After-Ms: %" PRIu64 "\r\n",
			    gw_div_up(r->retry_ns, 1000000000), gw_div_up(r->retry_ns, 1000000));
	if (r->status == 401)
		gw_wr_print(w, "WWW-Authenticate: Bearer\r\n");
	if (r->never)
		gw_wr_print(w, "X-Should-Retry: false\r\n");
	gw_wr_print(w, "%s\r\n", r->close ? "Connection: close\r\n" : "");
	gw_wr_bytes(w, body.p, body.n);
	if (body.err && !w->err)
		w->err = body.err;
	gw_wr_free(&body);
}

static struct reply answer_of(enum gw_answer what, const char *text)
{
	static const struct reply rows[] = {
		[GW_ANSWER_MALFORMED] = {400, "BadRequest", "the request is not valid HTTP/1.1", 0, 0, 1, ""},
		[GW_ANSWER_HEAD_MAX] = {431, "BadRequest", "the request headers are too large", 0, 0, 1, ""},
		[GW_ANSWER_UNSUPPORTED] = {501, "BadRequest",
					   "protocol upgrades and transfer codings other than chunked are not "
					   "supported", 0, 0,
					   1, ""},
		[GW_ANSWER_VERSION] = {505, "BadRequest", "this HTTP version is not supported; use HTTP/1.1",
				       0, 0, 1, ""},
		[GW_ANSWER_BODY_MAX] = {413, "BodyTooLarge", "the request body is larger than gate.body_max",
					0, 0, 1, ""},
		[GW_ANSWER_BUDGET] = {429, "QueueFull", "the gate's buffer for requests is full; retry shortly",
				      SOON_NS, 0, 0, ""},
		[GW_ANSWER_WORDS] = {400, "BadRequest", "the version constraint of the request is not valid",
				     0, 0, 0, ""},
		[GW_ANSWER_BLOCKED] = {403, "RouteBlocked", "the gate blocks this route", 0, 0, 0, ""},
		[GW_ANSWER_FAILED] = {502, "EngineFailed", "the engine did not answer", SOON_NS, 0, 0, ""},
		[GW_ANSWER_TIMEOUT] = {504, "EngineFailed", "the engine did not answer in time", 0, 0, 0, ""},
		[GW_ANSWER_ENDED] = {503, "WeightVersionEnded", ended_text, SOON_NS, 0, 0, ""},
		[GW_ANSWER_TOKEN] = {401, "Unauthorized", "send the token as the header Authorization: Bearer TOKEN", 0, 0, 0, ""},
		[GW_ANSWER_ADDRESS] = {403, "Forbidden", "the address of this client is not admitted; add it to "
				       "gate.allow or pool.allow, or set gate.token_file or pool.token_file", 0, 0, 0, ""},
		[GW_ANSWER_NO_ISLAND] = {503, "EngineUnavailable", "no island that could serve the request is ready",
					 SOON_NS, 0, 0, ""},
		[GW_ANSWER_ENCODING] = {415, "BadRequest", "the request body is compressed", 0, 0, 0, ""},
		[GW_ANSWER_ABORTED] = {503, "RequestAborted", "the request was aborted", 0, 1, 0, ""},
		[GW_ANSWER_QUARANTINED] = {400, "RequestQuarantined", "the request crashes engines", 0, 1, 0, ""},
		[GW_ANSWER_HOLD_LOST] = {409, "WeightVersionNotReady", "the held version is lost", 0, 1, 0, ""},
	};
	struct reply r = rows[what];

	if (text)
		r.text = text;
	return r;
}

void gw_answer_event(struct gw_wr *w, enum gw_answer what, const char *text)
{
	const struct reply r = answer_of(what, text);

	gw_wr_print(w, "\n\ndata: ");
	error_object(w, &r);
	gw_wr_print(w, "\n\n");
}

void gw_reply_write(struct gw_wr *w, unsigned status, const char *type, const struct gw_wr *body, int close)
{
	gw_wr_print(w, "HTTP/1.1 %u %s\r\nContent-Type: %s\r\nContent-Length: %zu\r\n%s\r\n", status, reason(status), type,
		    body->n, close ? "Connection: close\r\n" : "");
	gw_wr_bytes(w, body->p, body->n);
	if (body->err && !w->err)
		w->err = body->err;
}

const char *gw_answer_write(struct gw_wr *w, enum gw_answer what, const char *text, int close)
{
	struct reply r = answer_of(what, text);

	r.close |= close;
	write_reply(w, &r, NULL, 0);
	return r.text;
}

void gw_adapter_refusal_write(struct gw_wr *w, const char *text, int never, unsigned unmet_status, int close)
{
	struct reply r = {unmet_status, "AdapterNotReady", text, never ? 0 : SOON_NS, never, close, ""};

	(void)snprintf(r.more, sizeof r.more, ", \"retryable\": %s", never ? "false" : "true");
	write_reply(w, &r, NULL, 0);
}

static const char *down_text(enum gw_admit_down down)
{
	switch (down) {
	case GW_DOWN_UNPROVEN:
		return "the engine's weights are not verified yet";
	case GW_DOWN_WAITING:
		return "no version has been applied to the engine yet";
	case GW_DOWN_POISONED:
		return "the engine is poisoned: it serves no requests until its weights are verified again";
	case GW_DOWN_SILENT:
		return "the engine does not respond, or is paused although no commit is in progress";
	case GW_DOWN_DRAINED:
		return "the engine is stopping or restarting, or this host is drained until you run `godwit drain --undo`";
	case GW_DOWN_ENGINE:
		break;
	}
	return "no engine is attached";
}

const char *gw_denial_name(enum gw_denial why)
{
	static const char *const names[] = {"not_yet", "never", "down", "stale", "full"};

	return names[why];
}

const char *gw_denial_text(enum gw_denial why, enum gw_admit_down down)
{
	static const char *const texts[] = {
		[GW_REFUSE_NOT_YET] = "no version that the request accepts is served here yet",
		[GW_REFUSE_NEVER] = "this host will never serve a version that the request accepts",
		[GW_REFUSE_STALE] = "this host has no recent information about the newest version",
		[GW_REFUSE_FULL] = "too many requests are waiting",
	};

	return why == GW_REFUSE_DOWN ? down_text(down) : texts[why];
}

/* A version, or null, as a member. */
static void add_version(struct reply *r, const char *name, uint64_t version)
{
	size_t n = strlen(r->more);

	if (version == GW_WANT_ANY)
		(void)snprintf(r->more + n, sizeof r->more - n, ", \"%s\": null", name);
	else
		(void)snprintf(r->more + n, sizeof r->more - n, ", \"%s\": %" PRIu64, name, version);
}

static void of_version(struct reply *r, const struct gw_admit_action *refusal, const struct gw_admit_view *view)
{
	r->type = "WeightVersionNotReady";
	r->never = refusal->refusal == GW_REFUSE_NEVER;
	if (!r->never && refusal->target != GW_WANT_ANY && view->newest != GW_WANT_ANY)
		r->text = refusal->target <= view->newest
				  ? "a version that the request accepts is published, but is not served here yet"
				  : "no version that the request accepts has been published yet, as far as this host knows";
	add_version(r, "target_version", refusal->target);
	add_version(r, "applied", view->low);
	(void)strcat(r->more, r->never ? ", \"retryable\": false" : ", \"retryable\": true");
}

void gw_refusal_write(struct gw_wr *w, const struct gw_admit_action *refusal, const struct gw_admit_view *view,
		      unsigned unmet_status, unsigned deny, int close)
{
	struct reply r = {.status = 503, .type = "EngineUnavailable", .retry_ns = refusal->retry_ns, .close = close};
	struct gw_admit_span span = {.start = view->low, .end = view->high};

	r.text = gw_denial_text(refusal->refusal, view->down);
	switch (refusal->refusal) {
	case GW_REFUSE_NOT_YET:
	case GW_REFUSE_NEVER:
		r.status = unmet_status;
		of_version(&r, refusal, view);
		break;
	case GW_REFUSE_DOWN:
	case GW_REFUSE_STALE:
		break;
	case GW_REFUSE_FULL:
		r.status = 429;
		r.type = "QueueFull";
		break;
	}
	if (deny)
		r.status = deny;
	if (r.never)
		r.retry_ns = 0;
	else if (!r.retry_ns)
		r.retry_ns = SOON_NS;
	memcpy(span.run, view->run, sizeof span.run);
	write_reply(w, &r, view->low == GW_WANT_ANY ? NULL : &span, view->newest);
}

void gw_policy_headers(struct gw_wr *w, const struct gw_admit_span *span, uint64_t newest)
{
	char run[33];

	gw_wr_print(w, "Policy-Run: %s\r\nPolicy-Version: %" PRIu64 "\r\n", gw_hex(run, span->run, 16), span->start);
	if (newest != GW_WANT_ANY)
		gw_wr_print(w, "Policy-Version-Latest: %" PRIu64 "\r\nPolicy-Lag: %" PRIu64 "\r\n", newest,
			    newest > span->start ? newest - span->start : 0);
}

void gw_ended_event(struct gw_wr *w, const struct gw_admit_span *span)
{
	struct reply r = {.status = 503, .type = "WeightVersionEnded", .text = ended_text};

	add_version(&r, "weight_version_start", span->start);
	add_version(&r, "weight_version_end", span->end);
	/* The engine may have been in the middle of a line. */
	gw_wr_print(w, "\n\ndata: ");
	error_object(w, &r);
	gw_wr_print(w, "\n\n");
}
