/* `godwit hold`: calls /hold at this host's pool (proto/POOL.md, "Holds"). */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/sockets/stream.h"
#include "tools/cli/doctor/settings.h"
#include "tools/cli/keys/records.h"

enum { CONNECT_MS = 5000, CONFIRM_MS = 90000, TOKEN_MAX = 4096, MESSAGE_MAX = 256 * 1024 };

/* Writes the request line, and sets *body, which the caller frees, if there is to be one. */
static int read_options(struct args *a, struct gw_wr *w, char **body)
{
	const int lists = arg_flag(a, "list"), releases = arg_flag(a, "release"),
		  has_version = !!arg_value(a, "version");
	const char *precision = arg_value(a, "precision");
	uint64_t version = 0, islands = 1, for_ns = 3600 * 1000000000ull;
	json_t *doc;

	if (arg_u64(a, "version", 0, INT64_MAX, &version) || arg_u64(a, "islands", 1, UINT32_MAX, &islands) ||
	    arg_duration(a, "for", &for_ns))
		return GW_EINVAL;
	if (for_ns < 1000000000ull || for_ns > 7 * 86400 * 1000000000ull)
		return gw_diag_set(&a->why, GW_EINVAL, "--for must be from 1s to 7d");
	if ((lists && (releases || has_version)) ||
	    ((lists || releases) && (precision || arg_value(a, "islands") || arg_value(a, "for"))))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--list takes no options of a hold, and --release only --version");
	gw_wr_print(w, "%s /hold", lists ? "GET" : releases ? "DELETE" : "POST");
	if (releases && has_version)
		gw_wr_print(w, "?version=%" PRIu64, version);
	gw_wr_print(w, " HTTP/1.1\r\n");
	if (lists || releases)
		return 0;
	doc = json_pack("{s:o?, s:o, s:o, s:o?}", "version", has_version ? json_u64(version) : NULL, "islands",
			json_u64(islands), "seconds", json_u64(for_ns / 1000000000), "precision",
			precision ? json_clean(precision) : NULL);
	*body = json_dumps(doc, 0);
	json_decref(doc);
	return *body ? 0 : GW_ENOMEM;
}

static int find_pool(struct args *a, struct gw_config *cfg)
{
	char file[PATH_MAX];
	struct control c;
	int err = control_open(&c, arg_value(a, "run"), &a->why);

	if (err)
		return err;
	err = settings_ask(&c, 0, cfg, file, &a->why);
	control_close(&c);
	if (!err && !cfg->pool_listen[0])
		return gw_diag_set(&a->why, GW_EINVAL, "this host has no pool; run the command on the pool's host");
	return err;
}

static int finish_request(struct args *a, const struct gw_config *cfg, const char *body, struct gw_wr *w)
{
	if (cfg->pool_token_file[0]) {
		uint8_t *token;
		size_t n;
		const int err = record_read(a, cfg->pool_token_file, TOKEN_MAX, &token, &n);

		if (err)
			return err;
		gw_wr_print(w, "Authorization: Bearer ");
		for (size_t i = 0; i < n; i++)
			if (token[i] >= ' ' && token[i] <= '~')
				gw_wr_u8(w, token[i]);
		gw_wr_print(w, "\r\n");
		free(token);
	}
	gw_wr_print(w, "Host: localhost\r\nConnection: close\r\nContent-Length: %zu\r\n\r\n", strlen(body));
	gw_wr_bytes(w, body, strlen(body));
	return w->err;
}

/* Replaces the request with the reply. The pool may first wait for a scaler to start an island. */
static int exchange(struct args *a, const struct gw_config *cfg, struct gw_wr *w)
{
	const int wait_ms = (int)gw_min_u64(cfg->pool_update_timeout / 1000000 + CONFIRM_MS, INT32_MAX);
	struct pollfd p = {.events = POLLIN};
	struct gw_stream_address at;
	char part[4096];
	ssize_t n;

	if (gw_stream_address_of(&at, cfg->pool_listen, NULL) || gw_stream_connect_any(&p.fd, &at, 1, CONNECT_MS, NULL))
		return gw_diag_set(&a->why, GW_EUNREACH, "cannot connect to the pool at %s", cfg->pool_listen);
	n = send(p.fd, w->p, w->n, MSG_NOSIGNAL) == (ssize_t)w->n;
	for (w->n = 0; n > 0 && !w->err && poll(&p, 1, wait_ms) == 1 && (n = read(p.fd, part, sizeof part)) > 0;)
		gw_wr_bytes(w, part, (size_t)n);
	(void)close(p.fd);
	gw_wr_u8(w, 0);
	return w->err;
}

static void print_holds(json_t *doc)
{
	const json_t *holds = json_object_get(doc, "holds");
	json_int_t version, seconds, missing;
	const char *island, *precision, *reason;
	int reached;

	for (size_t i = 0;
	     !json_unpack(json_array_get(holds, i), "{s:s, s:s, s:I, s:I, s:b}", "island", &island, "precision",
			  &precision, "version", &version, "seconds_left", &seconds, "reached", &reached);
	     i++)
		(void)printf("%s %s at version %lld%s%s; the hold ends in %lld s\n", island,
			     reached ? "is held" : "will be held", version, precision[0] ? " in " : "", precision,
			     seconds);
	for (size_t i = 0; !json_unpack(json_array_get(json_object_get(doc, "unplaced"), i), "{s:I, s:I, s:s}",
					"version", &version, "islands", &missing, "reason", &reason);
	     i++)
		(void)printf("the hold of version %lld lacks %lld island%s: %s\n", version, missing,
			     plural((size_t)missing), reason);
	if (!json_array_size(holds))
		(void)puts("no island is held");
	if (!json_unpack(doc, "{s:I}", "version", &version))
		(void)printf("Send requests to the pool with the header Policy-Version-Accept: exact=%lld\n", version);
}

static int show(struct args *a, const char *reply)
{
	const char *body = strstr(reply, "\r\n\r\n"), *message = "the pool did not answer; see godwit status";
	json_t *doc = body ? json_loads(body, 0, NULL) : NULL;
	int err = 0;

	(void)json_unpack(doc, "{s:{s:s}}", "error", "message", &message);
	if (!json_object_get(doc, "holds"))
		err = gw_diag_set(&a->why, strncmp(reply, "HTTP/1.1 400", 12) ? GW_ENOTREADY : GW_EINVAL, "%s",
				  message);
	else if (arg_flag(a, "json"))
		err = print_json(json_incref(doc), &a->why);
	else
		print_holds(doc);
	json_decref(doc);
	return err;
}

static int run(struct args *a)
{
	struct gw_config cfg;
	char *body = NULL;
	struct gw_wr w;
	int err;

	gw_wr_init(&w, MESSAGE_MAX);
	err = read_options(a, &w, &body);
	if (!err)
		err = find_pool(a, &cfg);
	if (!err)
		err = finish_request(a, &cfg, body ? body : "", &w);
	if (!err)
		err = exchange(a, &cfg, &w);
	if (!err)
		err = show(a, (const char *)w.p);
	free(body);
	gw_wr_free(&w);
	return err;
}

static const struct opt opts[] = {
	{"version", "N", "version to hold or to release (default: hold the one that is served now, and release all)"},
	{"islands", "N", "how many islands to hold (default: 1)"},
	{"for", "TIME", "how long from now the hold lasts, at most 7d (default: 1h)"},
	{"precision", "NAME", "hold only islands of this precision"},
	{"list", NULL, "show the holds"},
	{"release", NULL, "end holds, so that their islands catch up"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_hold = {"hold", "", "keep some islands at one version, to evaluate it during training", 0, 0,
			     opts,   run};
