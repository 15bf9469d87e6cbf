#include "io/http/http.h"

#include <curl/curl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { REDIRECTS_MAX = 3, CONNECT_MS = 10000, SLOW_BYTES_PER_S = 1000, SLOW_S = 5, SAME_TAG_S = 2,
       LINE_BYTES = 4096 };
#define MS 1000000ull

struct gw_http {
	struct gw_loop *loop;
	CURLM *multi;
	struct gw_timer timer;
	char *base, *login, *ca;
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

static size_t on_bytes(char *p, size_t one, size_t n, void *ctx)
{
	struct gw_http_get *g = ctx;

	n *= one;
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
	if (strlen(tag) < sizeof g->tag && changed >= 0 && now >= changed + SAME_TAG_S)
		memcpy(g->tag, tag, strlen(tag) + 1);
}

static int result_of(struct gw_http_get *g, CURLcode code)
{
	long status = status_of(g);
	curl_off_t size = -1;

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
	if (status != 200 && status != 206)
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

/* Where it comes from and who may be believed. */
static int set_way(struct gw_http *h, struct gw_http_get *g)
{
	const char *schemes = !strncmp(h->base, "https:", 6) ? "https" : "http,https";
	char url[GW_HTTP_URL_MAX];
	int err = (size_t)snprintf(url, sizeof url, "%s/%s", h->base, g->path) < sizeof url ? 0 : GW_ELIMIT;

	if (!err)
		err = add_header(g, "Authorization", h->login);
	if (!err)
		err = add_header(g, "If-None-Match", g->tag);
	if (err)
		return err;
	SET(CURLOPT_HTTPHEADER, g->headers);
	SET(CURLOPT_PROTOCOLS_STR, schemes);
	SET(CURLOPT_REDIR_PROTOCOLS_STR, schemes);
	SET(CURLOPT_FOLLOWLOCATION, 1L);
	SET(CURLOPT_MAXREDIRS, (long)REDIRECTS_MAX);
	/* Several connections: one of them is no faster than its window allows, whatever goes through it. */
	SET(CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
	SET(CURLOPT_USERAGENT, "godwitd");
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
	SET(CURLOPT_FAILONERROR, 1L);
	SET(CURLOPT_NOSIGNAL, 1L);
	SET(CURLOPT_DNS_CACHE_TIMEOUT, 0L); /* every new connection resolves the name again */
	SET(CURLOPT_NOBODY, (long)(g->p == NULL));
	SET(CURLOPT_CONNECTTIMEOUT_MS, (long)CONNECT_MS);
	SET(CURLOPT_LOW_SPEED_LIMIT, (long)SLOW_BYTES_PER_S);
	SET(CURLOPT_LOW_SPEED_TIME, (long)SLOW_S);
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
