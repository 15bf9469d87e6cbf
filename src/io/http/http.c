#include "io/http/http.h"

#include <curl/curl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

#include "base/num.h"
#include "io/http/s3_text.h"
#include "io/http/sigv4.h"
#include "io/os/clock.h"

enum { REFUSAL_MAX = 65536, SERVER_BYTES = 384, SLOW_REPLY_S = 3600 };
enum { REDIRECTS_MAX = 3, CONNECT_MS = 10000, SLOW_BYTES_PER_S = 1000, SLOW_S = 5, SAME_TAG_S = 2,
       LINE_BYTES = 8448 };
enum { SLOW_WRITE_S = 60, UPLOAD_BUFFER = 512 << 10, BACKOFF_MS = 100, DOUBLINGS_MAX = 7, RETRY_AFTER_MAX_S = 600 };
#define MS 1000000ull

struct gw_http {
	struct gw_loop *loop;
	CURLM *multi;
	struct gw_timer timer;
	char *base, *login, *ca;
	struct gw_http_signer signer;
	struct gw_http_get *gets[GW_HTTP_GETS_MAX];
};

/* --- libcurl on the loop --- */

/* Tells what came, then what ended. Here libcurl is not inside a call, so that callbacks may begin and cancel requests. */
static void tell(struct gw_http *h);

static void turn(struct gw_http *h, int fd, int events)
{
	int running;

	(void)curl_multi_socket_action(h->multi, fd, events, &running);
	tell(h);
}

struct socket {
	struct gw_http *http;
	int fd;
	struct gw_watch *watch;
};

static void on_ready(void *ctx, uint32_t events)
{
	const struct socket *s = ctx;
	int what = (events & EPOLLIN ? CURL_CSELECT_IN : 0) | (events & EPOLLOUT ? CURL_CSELECT_OUT : 0) |
		   (events & (EPOLLERR | EPOLLHUP) ? CURL_CSELECT_ERR : 0);

	turn(s->http, s->fd, what);
}

/* libcurl wants a socket watched, or no longer. */
static int on_socket(CURL *easy, curl_socket_t fd, int what, void *ctx, void *given)
{
	uint32_t events = (what & CURL_POLL_IN ? EPOLLIN : 0) | (what & CURL_POLL_OUT ? EPOLLOUT : 0);
	struct gw_http *h = ctx;
	struct socket *s = given;

	(void)easy;
	if (what == CURL_POLL_REMOVE) {
		if (s)
			gw_loop_unwatch(s->watch);
		free(s);
		return 0;
	}
	if (s)
		return gw_loop_watch_events(s->watch, events) ? -1 : 0;
	s = calloc(1, sizeof *s);
	if (!s)
		return -1;
	s->http = h;
	s->fd = fd;
	if (gw_loop_watch(h->loop, fd, events, on_ready, s, &s->watch)) {
		free(s);
		return -1;
	}
	(void)curl_multi_assign(h->multi, fd, s);
	return 0;
}

static int on_timer(CURLM *multi, long ms, void *ctx)
{
	struct gw_http *h = ctx;

	(void)multi;
	if (ms >= 0)
		return gw_timer_set(h->loop, &h->timer, gw_loop_now_ns(h->loop) + (uint64_t)ms * MS) ? -1 : 0;
	gw_timer_stop(h->loop, &h->timer);
	return 0;
}

static void on_time(void *ctx)
{
	turn(ctx, CURL_SOCKET_TIMEOUT, 0);
}

/* --- one reply --- */

static long status_of(const struct gw_http_get *g)
{
	long status = 0;

	(void)curl_easy_getinfo(g->easy, CURLINFO_RESPONSE_CODE, &status);
	return status;
}

/* 200 in answer to a range is the whole file. */
static int is_the_part(const struct gw_http_get *g)
{
	curl_off_t size = -1;

	(void)curl_easy_getinfo(g->easy, CURLINFO_CONTENT_LENGTH_DOWNLOAD_T, &size);
	return !g->part || status_of(g) == 206 || (g->from == 0 && size >= 0 && (uint64_t)size == g->cap);
}

static int is_blank(const char *p, size_t n)
{
	while (n && (unsigned char)p[n - 1] <= ' ')
		n--;
	return !n;
}

static size_t on_bytes(char *p, size_t one, size_t n, void *ctx)
{
	struct gw_http_get *g = ctx;

	n *= one;
	if (g->http->signer.region && status_of(g) >= 300) {
		size_t kept = strlen(g->refusal);

		(void)snprintf(g->refusal + kept, sizeof g->refusal - kept, "%.*s", (int)n, p);
		g->refusal_bytes += n;
		return g->refusal_bytes <= REFUSAL_MAX ? n : 0;
	}
	if (g->slow_reply && is_blank(p, n))
		return n;
	if (!is_the_part(g)) {
		g->fault = "the server does not support range requests";
		return 0;
	}
	if (n > g->cap - g->n) {
		g->fault = "the response is longer than expected";
		return 0;
	}
	memcpy(g->p + g->n, p, n);
	g->n += n;
	g->risen = 1;
	return n;
}

static const char *header(const struct gw_http_get *g, const char *name)
{
	struct curl_header *found;

	return curl_easy_header(g->easy, name, 0, CURLH_HEADER, -1, &found) == CURLHE_OK ? found->value : "";
}

/* What the next request may be compared by. Two files within the clock's second can have one tag (RFC 9110, 8.8.2.2). */
static void keep_tag(struct gw_http_get *g)
{
	const char *tag = header(g, "ETag");
	time_t changed = curl_getdate(header(g, "Last-Modified"), NULL), now = curl_getdate(header(g, "Date"), NULL);

	g->tag[0] = 0;
	if (strlen(tag) < sizeof g->tag && (g->body || (changed >= 0 && now >= changed + SAME_TAG_S)))
		memcpy(g->tag, tag, strlen(tag) + 1);
}

static const char *advice_for(long status, const char *code)
{
	if (!strcmp(code, "RequestTimeTooSkewed"))
		return "; set this host's clock";
	if (!strcmp(code, "ExpiredToken"))
		return "; renew the credentials";
	if (!strcmp(code, "NoSuchBucket"))
		return "; create the bucket, or correct its name";
	if (status / 100 == 3 || !strcmp(code, "AuthorizationHeaderMalformed"))
		return "; check s3.region and s3.endpoint";
	return status == 401 || status == 403 ? "; check the credentials and their permissions" : "";
}

/* Only the error's code is quoted. The rest of the document can repeat the request, with its session token. */
static int refusal_of(struct gw_http_get *g, long status)
{
	char code[GW_S3_TEXT_MAX];

	(void)gw_s3_text(g->refusal, "/Error/Code", code); /* Only the start of the document is kept. */
	if (code[strspn(code, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")])
		code[0] = 0;
	(void)snprintf(g->words, sizeof g->words, "status %ld%s%.47s%s", status, code[0] ? " " : "", code,
		       advice_for(status, code));
	g->hidden &= !code[0] || !strcmp(code, "AccessDenied");
	g->transient |= !strcmp(code, "RequestTimeout");
	if (status == 404)
		return strcmp(code, "NoSuchBucket") ? GW_ENOENT : GW_ECONFIG;
	return status == 401 || status == 403 ? GW_EACCESS : status == 416 ? GW_ETRUNC : GW_EUNREACH;
}

static void classify(struct gw_http_get *g, CURLcode code, long status)
{
	curl_off_t after = 0;

	(void)curl_easy_getinfo(g->easy, CURLINFO_RETRY_AFTER, &after);
	g->hidden = status == 403;
	g->throttled = status == 429 || (status >= 500 && status != 501);
	g->transient = g->throttled || status == 408 ||
		       (code && status < 300 && !g->fault && code != CURLE_PEER_FAILED_VERIFICATION);
	g->retry_after_s = after > 0 ? (uint32_t)gw_min_u64((uint64_t)after, RETRY_AFTER_MAX_S) : 0;
}

void gw_http_backoff_note(struct gw_http_backoff *b, const struct gw_http_get *g, uint64_t now_ns)
{
	uint64_t pause_ns = (BACKOFF_MS * MS) << gw_min_u64(b->failures, DOUBLINGS_MAX);

	/* Requests that were under way together count as one. The clock's low digits are the jitter. */
	if (now_ns >= b->until_ns) {
		b->failures = g->transient ? b->failures + 1 : 0;
		b->until_ns = g->transient ? now_ns + pause_ns + pause_ns / 1000 * (now_ns % 1000) : 0;
	}
	if (g->transient)
		b->until_ns = gw_max_u64(b->until_ns, now_ns + g->retry_after_s * (1000 * MS));
}

static int result_of(struct gw_http_get *g, CURLcode code)
{
	long status = status_of(g);
	curl_off_t size = -1;

	classify(g, code, status);
	if (g->body_err)
		return g->body_err;
	if (g->http->signer.region && status >= 300 && status != 304)
		return refusal_of(g, status);
	if (code == CURLE_WRITE_ERROR)
		return is_the_part(g) ? GW_ELIMIT : GW_EUNSUP;
	if (code == CURLE_PARTIAL_FILE)
		return GW_ETRUNC;
	if (status == 404 || status == 410)
		return GW_ENOENT;
	if (code == CURLE_HTTP_RETURNED_ERROR)
		return status == 401 || status == 403 ? GW_EACCESS : status == 416 ? GW_ETRUNC : GW_EUNREACH;
	if (code)
		return code == CURLE_OPERATION_TIMEDOUT ? GW_ETIMEOUT : GW_EUNREACH;
	if (status == 304)
		return GW_EEXIST;
	if (status != 200 && status != 206 && !(status == 204 && g->method))
		return GW_EUNREACH;
	if (g->part && g->n < g->cap)
		return GW_ETRUNC;
	(void)curl_easy_getinfo(g->easy, CURLINFO_CONTENT_LENGTH_DOWNLOAD_T, &size);
	g->size = size < 0 ? 0 : (uint64_t)size;
	keep_tag(g);
	return 0;
}

/* --- requests --- */

static void let_go(struct gw_http_get *g)
{
	struct gw_http *h = g->http;

	for (size_t i = 0; i < GW_HTTP_GETS_MAX; i++)
		if (h->gets[i] == g)
			h->gets[i] = NULL;
	(void)curl_multi_remove_handle(h->multi, g->easy);
	curl_easy_cleanup(g->easy);
	curl_slist_free_all(g->headers);
	g->easy = g->headers = NULL;
	g->http = NULL;
}

static void tell(struct gw_http *h)
{
	CURLMsg *m;
	int left;

	for (size_t i = 0; i < GW_HTTP_GETS_MAX; i++) {
		struct gw_http_get *g = h->gets[i];

		if (!g || !g->risen)
			continue;
		g->risen = 0;
		if (g->more)
			g->more(g);
	}
	while ((m = curl_multi_info_read(h->multi, &left)) != NULL) {
		CURLcode code = m->data.result;
		struct gw_http_get *g = NULL;
		int err;

		if (m->msg != CURLMSG_DONE || curl_easy_getinfo(m->easy_handle, CURLINFO_PRIVATE, (char **)&g) || !g)
			continue;
		err = result_of(g, code);
		if (err && (g->fault || !g->words[0]))
			(void)snprintf(g->words, sizeof g->words, "%s", g->fault ? g->fault : gw_err_text(err));
		let_go(g);
		g->done(g, err);
	}
}

static int add_header(struct gw_http_get *g, const char *name, const char *value)
{
	struct curl_slist *more;
	char line[LINE_BYTES];

	if (!value[0])
		return 0;
	if ((size_t)snprintf(line, sizeof line, "%s: %s", name, value) >= sizeof line)
		return GW_ELIMIT;
	more = curl_slist_append(g->headers, line);
	if (!more)
		return GW_ENOMEM;
	g->headers = more;
	return 0;
}

#define SET(option, value) (void)curl_easy_setopt(g->easy, option, value)

/* Copies the URL's host as a Host header has it, without a default port. Returns the path and the query. */
static const char *split_url(const char *url, char host[SERVER_BYTES])
{
	const char *port = strncmp(url, "https:", 6) ? ":80" : ":443", *from = strstr(url, "://") + 3;
	size_t all = strcspn(from, "/"), n = all;

	if (n > strlen(port) && !strncmp(from + n - strlen(port), port, strlen(port)))
		n -= strlen(port);
	(void)snprintf(host, SERVER_BYTES, "%.*s", (int)n, from);
	return from + all;
}

/* The header Host is set here too, so that what is signed is what is sent. */
static int add_signed_headers(struct gw_http_get *g, const struct gw_http_signer *s, const char *url)
{
	static const char empty_sha256[] = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
	const char *payload = g->body && g->body->size ? "UNSIGNED-PAYLOAD" : empty_sha256;
	const time_t now = (time_t)(gw_clock_wall_ns() / (1000 * MS));
	char host[SERVER_BYTES], date[32], authorization[1024];
	const struct gw_sigv4_header headers[] = {
		{"host", host}, {"x-amz-content-sha256", payload}, {"x-amz-date", date}, {"x-amz-security-token", s->token}};
	const struct gw_sigv4_request r = {.method = g->method ? g->method : g->p ? "GET" : "HEAD",
					   .target = split_url(url, host),
					   .headers = headers,
					   .header_count = sizeof headers / sizeof *headers,
					   .time = date,
					   .payload_hash = payload,
					   .region = s->region,
					   .id = s->id,
					   .secret = s->secret};
	struct tm tm;
	int err = gmtime_r(&now, &tm) && strftime(date, sizeof date, "%Y%m%dT%H%M%SZ", &tm) ? 0 : GW_EINVAL;

	if (!err)
		err = gw_sigv4_sign(&r, authorization, sizeof authorization);
	for (size_t i = 0; !err && i < r.header_count; i++)
		err = add_header(g, headers[i].name, headers[i].value);
	return err ? err : add_header(g, "Authorization", authorization);
}

static int set_signature(struct gw_http *h, struct gw_http_get *g, const char *url)
{
	struct gw_diag why = {""};
	int err = h->signer.refresh(h->signer.ctx, &why);

	if (err)
		(void)snprintf(g->words, sizeof g->words, "%.255s", why.text);
	return err ? err : add_signed_headers(g, &h->signer, url);
}

static int read_memory(const void *ctx, uint64_t at, void *p, size_t n)
{
	memcpy(p, (const uint8_t *)ctx + at, n);
	return 0;
}

struct gw_http_source gw_http_source_of(const void *p, size_t n)
{
	return (struct gw_http_source){.read = read_memory, .ctx = p, .size = n};
}

static size_t on_body(char *p, size_t one, size_t n, void *ctx)
{
	struct gw_http_get *g = ctx;

	n = (size_t)gw_min_u64(n * one, g->body->size - g->sent);
	g->body_err = g->body->read(g->body->ctx, g->body->from + g->sent, p, n);
	if (g->body_err) {
		g->fault = "the data to be sent cannot be read";
		return CURL_READFUNC_ABORT;
	}
	g->sent += n;
	return n;
}

/* libcurl sends the body again if a connection that it kept turns out to be closed. */
static int on_rewind(void *ctx, curl_off_t offset, int origin)
{
	((struct gw_http_get *)ctx)->sent = 0;
	return offset || origin != SEEK_SET ? CURL_SEEKFUNC_CANTSEEK : CURL_SEEKFUNC_OK;
}

static void set_body(struct gw_http_get *g)
{
	SET(CURLOPT_UPLOAD, 1L);
	SET(CURLOPT_INFILESIZE_LARGE, (curl_off_t)g->body->size);
	SET(CURLOPT_UPLOAD_BUFFERSIZE, (long)UPLOAD_BUFFER);
	SET(CURLOPT_READFUNCTION, on_body);
	SET(CURLOPT_READDATA, g);
	SET(CURLOPT_SEEKFUNCTION, on_rewind);
	SET(CURLOPT_SEEKDATA, g);
}

enum { HOST_BYTES = 64 };

/* Also writes the URL's host, as CURLOPT_NOPROXY takes it. */
static int is_on_loopback(const char *url, char host[HOST_BYTES])
{
	if (sscanf(url, "%*[a-z]://[%63[^]]", host) != 1 && sscanf(url, "%*[a-z]://%63[^:/]", host) != 1)
		return 0;
	return !strcmp(strrchr(host, '.') ? strrchr(host, '.') + 1 : host, "localhost") || !strcmp(host, "::1") ||
	       (!strncmp(host, "127.", 4) && !host[strspn(host, "0123456789.")]);
}

/* Where it comes from and who may be believed. */
static int set_way(struct gw_http *h, struct gw_http_get *g)
{
	char host[HOST_BYTES];
	const char *schemes = !strncmp(h->base, "https:", 6) ? "https" : "http,https";
	char url[GW_HTTP_URL_MAX];
	int err = (size_t)snprintf(url, sizeof url, "%s/%s", h->base, g->path) < sizeof url ? 0 : GW_ELIMIT;

	if (!err)
		err = add_header(g, "Authorization", h->login);
	if (!err)
		err = add_header(g, "If-None-Match", g->tag);
	if (!err && g->uncached)
		err = add_header(g, "Cache-Control", g->body ? "no-store" : "no-cache");
	if (!err && h->signer.region)
		err = set_signature(h, g, url);
	if (err)
		return err;
	SET(CURLOPT_HTTPHEADER, g->headers);
	SET(CURLOPT_PROTOCOLS_STR, schemes);
	SET(CURLOPT_REDIR_PROTOCOLS_STR, schemes);
	SET(CURLOPT_FOLLOWLOCATION, (long)!h->signer.region);
	SET(CURLOPT_MAXREDIRS, (long)REDIRECTS_MAX);
	/* Several connections: one of them is no faster than its window allows, whatever goes through it. */
	SET(CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
	SET(CURLOPT_USERAGENT, "godwitd");
	if (is_on_loopback(h->base, host)) /* A proxy cannot reach this machine's loopback. */
		SET(CURLOPT_NOPROXY, host);
	if (h->ca[0])
		SET(CURLOPT_CAINFO, h->ca);
	return curl_easy_setopt(g->easy, CURLOPT_URL, url) ? GW_ENOMEM : 0;
}

/* What is asked of it, and how long it may take. */
static int set_request(struct gw_http_get *g)
{
	char range[64];

	SET(CURLOPT_PRIVATE, g);
	SET(CURLOPT_WRITEFUNCTION, on_bytes);
	SET(CURLOPT_WRITEDATA, g);
	SET(CURLOPT_ERRORBUFFER, g->words);
	SET(CURLOPT_FAILONERROR, (long)!g->http->signer.region);
	SET(CURLOPT_NOSIGNAL, 1L);
	SET(CURLOPT_DNS_CACHE_TIMEOUT, 0L); /* every new connection resolves the name again */
	SET(CURLOPT_NOBODY, (long)(g->p == NULL));
	SET(CURLOPT_CONNECTTIMEOUT_MS, (long)CONNECT_MS);
	SET(CURLOPT_TIMEOUT, g->slow_reply ? (long)SLOW_REPLY_S : 0L);
	SET(CURLOPT_TCP_KEEPALIVE, 1L);
	SET(CURLOPT_LOW_SPEED_LIMIT, g->slow_reply ? 0L : (long)SLOW_BYTES_PER_S);
	SET(CURLOPT_LOW_SPEED_TIME, (long)(g->method ? SLOW_WRITE_S : SLOW_S));
	SET(CURLOPT_CUSTOMREQUEST, g->method);
	if (g->body)
		set_body(g);
	if (!g->part)
		return 0;
	(void)snprintf(range, sizeof range, "%llu-%llu", (unsigned long long)g->from, (unsigned long long)(g->from + g->cap - 1));
	return curl_easy_setopt(g->easy, CURLOPT_RANGE, range) ? GW_ENOMEM : 0;
}

int gw_http_get(struct gw_http *h, struct gw_http_get *g)
{
	size_t i = 0;
	int err;

	while (i < GW_HTTP_GETS_MAX && h->gets[i])
		i++;
	if (i == GW_HTTP_GETS_MAX)
		return GW_EAGAIN;
	g->n = 0;
	g->words[0] = 0;
	g->fault = NULL;
	g->sent = g->refusal_bytes = 0;
	g->refusal[0] = 0;
	g->hidden = g->transient = g->throttled = g->body_err = 0;
	g->easy = curl_easy_init();
	if (!g->easy)
		return GW_ENOMEM;
	g->http = h;
	err = set_way(h, g);
	if (!err)
		err = set_request(g);
	if (!err && curl_multi_add_handle(h->multi, g->easy))
		err = GW_ENOMEM;
	if (err) {
		let_go(g);
		return err;
	}
	h->gets[i] = g;
	return 0;
}

void gw_http_cancel(struct gw_http_get *g)
{
	if (g->http)
		let_go(g);
}

/* --- life --- */

/* The wheel's libcurl knows only where the distribution that built it keeps the CA certificates. If they are not there, this
 * returns another distribution's file. Otherwise it returns "", which leaves the choice to libcurl. */
static const char *find_system_ca(void)
{
	static const char *const files[] = {
		"/etc/ssl/certs/ca-certificates.crt", /* Debian, Ubuntu, Arch */
		"/etc/pki/tls/certs/ca-bundle.crt", /* RHEL, Amazon Linux */
		"/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Fedora */
		"/etc/ssl/ca-bundle.pem", /* SUSE */
		"/etc/ssl/cert.pem",
	};
	const char *built_in = curl_version_info(CURLVERSION_NOW)->cainfo;

	if (built_in && access(built_in, R_OK))
		for (size_t i = 0; i < sizeof files / sizeof files[0]; i++)
			if (!access(files[i], R_OK))
				return files[i];
	return "";
}

int gw_http_new(struct gw_http **out, const struct gw_http_config *cfg, struct gw_diag *why)
{
	struct gw_http *h;

	if (curl_global_init(CURL_GLOBAL_DEFAULT))
		return gw_diag_set(why, GW_ENOMEM, "cannot initialize libcurl");
	h = calloc(1, sizeof *h);
	if (!h) {
		curl_global_cleanup();
		return GW_ENOMEM;
	}
	h->loop = cfg->loop;
	h->signer = cfg->signer;
	h->timer.fire = on_time;
	h->timer.ctx = h;
	h->base = strdup(cfg->base);
	h->login = strdup(cfg->login);
	h->ca = strdup(cfg->ca[0] ? cfg->ca : find_system_ca());
	h->multi = curl_multi_init();
	if (!h->base || !h->login || !h->ca || !h->multi) {
		gw_http_free(h);
		return GW_ENOMEM;
	}
	(void)curl_multi_setopt(h->multi, CURLMOPT_MAXCONNECTS, (long)GW_HTTP_GETS_MAX);
	(void)curl_multi_setopt(h->multi, CURLMOPT_SOCKETFUNCTION, on_socket);
	(void)curl_multi_setopt(h->multi, CURLMOPT_SOCKETDATA, h);
	(void)curl_multi_setopt(h->multi, CURLMOPT_TIMERFUNCTION, on_timer);
	(void)curl_multi_setopt(h->multi, CURLMOPT_TIMERDATA, h);
	*out = h;
	return 0;
}

void gw_http_free(struct gw_http *h)
{
	if (!h)
		return;
	for (size_t i = 0; i < GW_HTTP_GETS_MAX; i++)
		if (h->gets[i])
			let_go(h->gets[i]);
	if (h->multi)
		(void)curl_multi_cleanup(h->multi);
	gw_timer_stop(h->loop, &h->timer);
	free(h->base);
	free(h->login);
	free(h->ca);
	free(h);
	curl_global_cleanup();
}
