/* Every query here has its parameters in alphabetical order, as io/http/sigv4.h requires. */
#include "io/http/bucket.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "io/http/s3_text.h"
#include "io/os/clock.h"

enum {
	TRIES = 5,
	TURN_MS = 50,
	PART_BYTES = 16 << 20,
	PARTS_MAX = 10000, /* S3's limit */
	PARTS_AT_ONCE = 8,
	PART_XML_MAX = GW_HTTP_TAG_MAX + 64,
	REPLY_MAX = 16384,
	LISTING_MAX = 4 << 20, /* A page has at most 1000 keys of 1024 bytes. */
};
#define SECOND 1000000000ULL
#define WAIT_MAX_NS (30 * SECOND)  /* A call fails at once if the server asks for a longer pause. */
#define PATIENCE_NS (900 * SECOND) /* for which a call of a multipart upload is tried again */
#define DOUBT_NS (300 * SECOND)	   /* for which an upload may still be completing after its reply was lost */
#define LOOK_MAX_NS (30 * SECOND)
#define ABORT_NS (2 * SECOND)

struct gw_bucket {
	struct gw_bucket_config cfg;
	struct gw_loop *loop;
	struct gw_http *http;
	struct gw_http_backoff backoff;
	uint64_t grace_until_ns; /* Until then, requests go on although `stop` is set. */
};

enum call_state { CALL_IDLE, CALL_DUE, CALL_RUNNING, CALL_ENDED };

/* One request with its retries. */
struct call {
	struct gw_http_get get; /* first */
	struct gw_bucket *bucket;
	enum call_state state;
	int err;
	unsigned tries;
	int is_patient;		    /* Giving up would waste an upload. */
	uint64_t due_ns, failed_ns; /* It does not begin earlier; its first failure. */
	uint32_t part;
	struct gw_http_source body;
	char path[GW_HTTP_URL_MAX];
	char reply[REPLY_MAX];
};

/* --- requests --- */

/* Starts to describe a request for a key, or for the bucket itself if the key is NULL. */
static void prepare(struct gw_bucket *b, struct call *c, const char *method, const char *key)
{
	memset(c, 0, sizeof *c);
	c->bucket = b;
	c->state = CALL_DUE;
	c->get = (struct gw_http_get){
		.path = c->path, .method = method, .p = (uint8_t *)c->reply, .cap = sizeof c->reply - 1};
	if (key &&
	    (gw_s3_encode(c->path, sizeof c->path, b->cfg.prefix, 1) || gw_s3_encode(c->path, sizeof c->path, key, 1)))
		c->err = GW_ELIMIT;
}

static void add_parameter(struct call *c, const char *name, const char *value)
{
	size_t n = strlen(c->path), room = sizeof c->path - n;

	if ((size_t)snprintf(c->path + n, room, "%c%s=", strchr(c->path, '?') ? '&' : '?', name) >= room ||
	    gw_s3_encode(c->path, sizeof c->path, value, 0))
		c->err = GW_ELIMIT;
}

static void add_prefix(struct call *c, const char *rest)
{
	add_parameter(c, "prefix", c->bucket->cfg.prefix);
	if (gw_s3_encode(c->path, sizeof c->path, rest, 0))
		c->err = GW_ELIMIT;
}

static void set_body(struct call *c, struct gw_http_source body)
{
	c->body = body;
	c->get.body = &c->body;
}

/* S3 sends its status before it completes an upload, so a failure can arrive with status 200. */
static int check_completion(struct call *c)
{
	char text[GW_S3_TEXT_MAX];

	if (!c->get.slow_reply || (!gw_s3_text(c->reply, "/CompleteMultipartUploadResult/ETag", text) && text[0]))
		return 0;
	(void)gw_s3_text(c->reply, "/Error/Code", text);
	(void)snprintf(c->get.words, sizeof c->get.words, "the server reported an error after status 200");
	c->get.transient =
		strcmp(text, "NoSuchUpload") && strcmp(text, "InvalidPart") && strcmp(text, "InvalidPartOrder");
	return GW_EUNREACH;
}

static void on_done(struct gw_http_get *g, int err)
{
	struct call *c = (struct call *)(void *)g;
	const uint64_t now_ns = gw_clock_mono_ns();

	if (g->p == (uint8_t *)c->reply)
		c->reply[g->n] = 0;
	c->err = err ? err : check_completion(c);
	gw_http_backoff_note(&c->bucket->backoff, g, now_ns);
	if (g->transient && !c->tries++)
		c->failed_ns = now_ns;
	c->state = g->transient && (c->tries < TRIES || (c->is_patient && now_ns < c->failed_ns + PATIENCE_NS))
			   ? CALL_DUE
			   : CALL_ENDED;
}

static void start_if_due(struct gw_bucket *b, struct call *c, uint64_t now_ns)
{
	uint64_t until_ns = b->backoff.until_ns;

	if (c->state != CALL_DUE || now_ns < c->due_ns)
		return;
	if (c->err && !c->tries) {
		c->state = CALL_ENDED; /* Its URL is too long. */
	} else if (!c->is_patient && until_ns > now_ns + WAIT_MAX_NS) {
		(void)snprintf(c->get.words, sizeof c->get.words, "the server has asked for a pause of %llu more s",
			       (unsigned long long)((until_ns - now_ns) / SECOND));
		c->err = GW_EAGAIN;
		c->state = CALL_ENDED;
	} else if (until_ns <= now_ns) {
		c->get.done = on_done;
		c->get.tag[0] = 0;
		c->err = gw_http_get(b->http, &c->get);
		c->state = c->err ? CALL_ENDED : CALL_RUNNING;
	}
}

/* Runs the calls until one of them has ended, which *ended then names. */
static int await_one(struct gw_bucket *b, struct call *calls, size_t n, struct call **ended)
{
	int err = 0;

	while (!err) {
		uint64_t now_ns = gw_clock_mono_ns();

		if (atomic_load(b->cfg.stop) && now_ns >= b->grace_until_ns)
			return GW_EINTR;
		for (size_t i = 0; i < n; i++) {
			start_if_due(b, &calls[i], now_ns);
			if (calls[i].state == CALL_ENDED) {
				calls[i].state = CALL_IDLE;
				*ended = &calls[i];
				return 0;
			}
		}
		err = gw_loop_turn(b->loop, TURN_MS);
	}
	return err;
}

static int explain(const struct call *c, const char *verb, const char *key, struct gw_diag *why)
{
	return c->err ? gw_diag_set(why, c->err, "cannot %s %s: %s", verb, key,
				    c->get.words[0] ? c->get.words : gw_err_text(c->err))
		      : 0;
}

static int perform(struct call *c, const char *verb, const char *key, struct gw_diag *why)
{
	struct call *ended;
	int err = await_one(c->bucket, c, 1, &ended);

	gw_http_cancel(&c->get);
	return err ? err : explain(c, verb, key, why);
}

/* --- reading and deleting --- */

int gw_bucket_get(struct gw_bucket *b, const char *key, uint8_t *p, size_t cap, size_t *n, struct gw_diag *why)
{
	struct call c;
	int err;

	prepare(b, &c, "GET", key);
	c.get.p = p;
	c.get.cap = cap;
	err = perform(&c, "read", key, why);
	*n = c.get.n;
	return err;
}

int gw_bucket_get_range(struct gw_bucket *b, const char *key, uint64_t from, uint8_t *p, size_t n)
{
	struct call c;

	prepare(b, &c, "GET", key);
	c.get.p = p;
	c.get.cap = n;
	c.get.part = 1;
	c.get.from = from;
	return perform(&c, "read", key, NULL);
}

int gw_bucket_delete(struct gw_bucket *b, const char *key, struct gw_diag *why)
{
	struct call c;
	int err;

	prepare(b, &c, "DELETE", key);
	err = perform(&c, "delete", key, NULL);
	if (err == GW_ENOENT)
		return 0;
	return c.err ? explain(&c, "delete", key, why) : err;
}

/* Replaces `token` with that of the next page, which is empty after the last page. */
static int read_page(struct gw_bucket *b, const char *directory, char *token, char *page, struct gw_diag *why)
{
	char is_truncated[GW_S3_TEXT_MAX];
	struct call c;
	int err;

	prepare(b, &c, "GET", NULL);
	if (token[0])
		add_parameter(&c, "continuation-token", token);
	add_parameter(&c, "delimiter", "/");
	add_parameter(&c, "list-type", "2");
	add_prefix(&c, directory);
	c.get.p = (uint8_t *)page;
	c.get.cap = LISTING_MAX - 1;
	err = perform(&c, "list", directory, why);
	if (err)
		return err;
	page[c.get.n] = 0;
	token[0] = 0;
	err = gw_s3_text(page, "/ListBucketResult/IsTruncated", is_truncated);
	if (!err && !strcmp(is_truncated, "true"))
		err = gw_s3_text(page, "/ListBucketResult/NextContinuationToken", token);
	if (err || (!token[0] && strcmp(is_truncated, "false") != 0))
		return gw_diag_set(why, GW_EMALFORMED,
				   "cannot list %s: the reply is not an S3 listing; check s3.endpoint", directory);
	return 0;
}

struct listing {
	char prefix[GW_S3_TEXT_MAX];
	int (*each)(void *ctx, const char *name);
	void *ctx;
};

static int take_key(void *ctx, const char *key)
{
	const struct listing *l = ctx;
	const size_t n = strlen(l->prefix);

	return !strncmp(key, l->prefix, n) && key[n] ? l->each(l->ctx, key + n) : 0;
}

int gw_bucket_list(struct gw_bucket *b, const char *directory, int (*each)(void *ctx, const char *name), void *ctx,
		   struct gw_diag *why)
{
	char token[GW_S3_TEXT_MAX] = "", *page = malloc(LISTING_MAX);
	struct listing l = {.each = each, .ctx = ctx};
	int err;

	if (!page)
		return GW_ENOMEM;
	(void)snprintf(l.prefix, sizeof l.prefix, "%s%s", b->cfg.prefix, directory);
	do {
		err = read_page(b, directory, token, page, why);
		if (!err)
			err = gw_s3_each(page, "/ListBucketResult/Contents/Key", take_key, &l);
	} while (!err && token[0]);
	free(page);
	return err;
}

/* --- multipart uploads --- */

struct upload {
	struct gw_bucket *bucket;
	const char *key;
	const struct gw_http_source *body;
	char id[GW_S3_TEXT_MAX];
	uint64_t part_bytes;
	uint32_t parts;
	char (*tags)[GW_HTTP_TAG_MAX];
};

static int abort_upload(void *ctx, const char *id)
{
	const struct upload *u = ctx;
	struct call c;

	if (!id[0]) /* Without an ID, the request could delete the object. */
		return 0;
	prepare(u->bucket, &c, "DELETE", u->key);
	add_parameter(&c, "uploadId", id);
	return perform(&c, "abort the upload of", u->key, NULL) == GW_EINTR ? GW_EINTR : 0;
}

/* A process that was killed could not abort its upload. The credentials need not allow this search. */
static void abort_earlier_uploads(struct upload *u)
{
	struct call c;

	prepare(u->bucket, &c, "GET", NULL);
	add_parameter(&c, "max-uploads", "8");
	add_prefix(&c, u->key);
	add_parameter(&c, "uploads", "");
	if (!perform(&c, "list the uploads of", u->key, NULL))
		(void)gw_s3_each(c.reply, "/ListMultipartUploadsResult/Upload/UploadId", abort_upload, u);
}

static int create_upload(struct upload *u, int uncached, struct gw_diag *why)
{
	struct call c;
	int err;

	prepare(u->bucket, &c, "POST", u->key);
	add_parameter(&c, "uploads", "");
	set_body(&c, gw_http_source_of("", 0));
	c.get.uncached = uncached;
	err = perform(&c, "begin the upload of", u->key, why);
	if (!err && (gw_s3_text(c.reply, "/InitiateMultipartUploadResult/UploadId", u->id) || !u->id[0]))
		err = gw_diag_set(why, GW_EMALFORMED, "cannot upload %s: the server sent no upload ID", u->key);
	return err;
}

static void prepare_part(const struct upload *u, struct call *c, uint32_t part)
{
	struct gw_http_source slice = *u->body;
	char number[16];

	(void)snprintf(number, sizeof number, "%u", part + 1);
	prepare(u->bucket, c, "PUT", u->key);
	add_parameter(c, "partNumber", number);
	add_parameter(c, "uploadId", u->id);
	slice.from += part * u->part_bytes;
	slice.size = gw_min_u64(u->part_bytes, u->body->size - part * u->part_bytes);
	set_body(c, slice);
	c->part = part;
	c->is_patient = 1;
}

static int keep_part(struct upload *u, const struct call *c, struct gw_diag *why)
{
	if (c->err)
		return explain(c, "upload", u->key, why);
	if (!c->get.tag[0] || strpbrk(c->get.tag, "<&"))
		return gw_diag_set(why, GW_EMALFORMED, "cannot upload %s: the server sent no valid ETag", u->key);
	memcpy(u->tags[c->part], c->get.tag, sizeof c->get.tag);
	return 0;
}

static int send_parts(struct upload *u, struct gw_diag *why)
{
	struct call *calls = calloc(PARTS_AT_ONCE, sizeof *calls), *c = NULL;
	uint32_t next = 0;
	int err = 0;

	if (!calls)
		return GW_ENOMEM;
	for (; next < u->parts && next < PARTS_AT_ONCE; next++)
		prepare_part(u, &calls[next], next);
	for (uint32_t sent = 0; !err && sent < u->parts; sent++) {
		err = await_one(u->bucket, calls, PARTS_AT_ONCE, &c);
		if (!err)
			err = keep_part(u, c, why);
		if (!err && next < u->parts)
			prepare_part(u, c, next++);
	}
	for (size_t i = 0; i < PARTS_AT_ONCE; i++)
		gw_http_cancel(&calls[i].get);
	free(calls);
	return err;
}

static void prepare_look(const struct upload *u, struct call *c, uint64_t pause_ns)
{
	prepare(u->bucket, c, NULL, u->key);
	c->get.p = NULL;
	c->due_ns = gw_clock_mono_ns() + pause_ns;
}

static int has_appeared(const struct upload *u, const struct call *look)
{
	return !look->err && look->get.size == u->body->size;
}

/*
 * A completion can take minutes, and its reply can get lost. The server then refuses the repeated request, perhaps
 * while it is still working on the first. So the object is looked for meanwhile, and its presence counts as success.
 */
static int await_completion(const struct upload *u, struct call calls[2], struct gw_diag *why)
{
	struct call *completion = &calls[0], *look = &calls[1], *ended;
	uint64_t pause_ns = SECOND, give_up_ns = UINT64_MAX;
	int err;

	prepare_look(u, look, pause_ns);
	while (!(err = await_one(u->bucket, calls, 2, &ended))) {
		if (ended == completion ? !completion->err : has_appeared(u, look))
			break;
		if (ended == completion) {
			give_up_ns = gw_clock_mono_ns() + (completion->tries ? DOUBT_NS : 0);
			pause_ns = SECOND;
			gw_http_cancel(&look->get);
			prepare_look(u, look, 0);
		} else if (gw_clock_mono_ns() < give_up_ns) {
			pause_ns = gw_min_u64(2 * pause_ns, LOOK_MAX_NS);
			prepare_look(u, look, pause_ns);
		} else {
			err = explain(completion, "complete the upload of", u->key, why);
			break;
		}
	}
	gw_http_cancel(&completion->get);
	gw_http_cancel(&look->get);
	return err;
}

static int complete_upload(const struct upload *u, struct gw_diag *why)
{
	size_t size = (u->parts + 1ULL) * PART_XML_MAX, n;
	char *xml = malloc(size);
	struct call calls[2], *c = calls;
	int err;

	if (!xml)
		return GW_ENOMEM;
	n = (size_t)snprintf(xml, size, "<CompleteMultipartUpload>");
	for (uint32_t i = 0; i < u->parts; i++)
		n += (size_t)snprintf(xml + n, size - n, "<Part><PartNumber>%u</PartNumber><ETag>%s</ETag></Part>",
				      i + 1, u->tags[i]);
	n += (size_t)snprintf(xml + n, size - n, "</CompleteMultipartUpload>");
	prepare(u->bucket, c, "POST", u->key);
	add_parameter(c, "uploadId", u->id);
	set_body(c, gw_http_source_of(xml, n));
	c->is_patient = c->get.slow_reply = 1;
	err = await_completion(u, calls, why);
	free(xml);
	return err;
}

/* All parts but the last have the same size, which R2 requires. */
static int put_in_parts(struct gw_bucket *b, const char *key, const struct gw_http_source *body, int uncached,
			struct gw_diag *why)
{
	struct upload u = {.bucket = b, .key = key, .body = body};
	struct call look;
	int err;

	prepare_look(&u, &look, 0);
	if (!perform(&look, "look for", key, NULL) && has_appeared(&u, &look))
		return 0; /* An earlier update ended between the object and its manifest. */
	u.part_bytes = gw_max_u64(PART_BYTES, gw_div_up(body->size, PARTS_MAX));
	u.parts = (uint32_t)gw_div_up(body->size, u.part_bytes);
	u.tags = calloc(u.parts, sizeof *u.tags);
	if (!u.tags)
		return GW_ENOMEM;
	abort_earlier_uploads(&u);
	err = create_upload(&u, uncached, why);
	if (!err)
		err = send_parts(&u, why);
	if (!err)
		err = complete_upload(&u, why);
	if (err == GW_EINTR)
		b->backoff = (struct gw_http_backoff){0}; /* The abort cannot wait. */
	if (err) {
		b->grace_until_ns = gw_clock_mono_ns() + ABORT_NS;
		(void)abort_upload(&u, u.id);
		b->grace_until_ns = 0;
	}
	free((void *)u.tags);
	return err;
}

int gw_bucket_put(struct gw_bucket *b, const char *key, const struct gw_http_source *body, int uncached,
		  struct gw_diag *why)
{
	struct call c;

	if (body->size > PART_BYTES)
		return put_in_parts(b, key, body, uncached, why);
	prepare(b, &c, "PUT", key);
	set_body(&c, *body);
	c.get.uncached = uncached;
	return perform(&c, "write", key, why);
}

/* --- life --- */

int gw_bucket_new(struct gw_bucket **out, const struct gw_bucket_config *cfg, struct gw_diag *why)
{
	struct gw_http_config http = {.base = cfg->url, .login = "", .ca = cfg->ca, .signer = cfg->signer};
	struct gw_bucket *b = calloc(1, sizeof *b);
	int err;

	if (!b)
		return GW_ENOMEM;
	b->cfg = *cfg;
	err = gw_loop_new(&b->loop, why);
	http.loop = b->loop;
	if (!err)
		err = gw_http_new(&b->http, &http, why);
	if (err) {
		gw_bucket_free(b);
		return err;
	}
	*out = b;
	return 0;
}

void gw_bucket_free(struct gw_bucket *b)
{
	if (!b)
		return;
	gw_http_free(b->http);
	if (b->loop)
		gw_loop_free(b->loop);
	free(b);
}
