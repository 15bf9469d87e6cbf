#include "gate/route.h"

#include <string.h>

#include "base/hex.h"

enum {
	GENERIC = 1 << GW_KIND_GENERIC,
	VLLM = 1 << GW_KIND_VLLM,
	SGLANG = 1 << GW_KIND_SGLANG,
	ANY = GENERIC | VLLM | SGLANG,
};

static const struct row {
	unsigned kinds;
	const char *method, *path;
	enum gw_route what;
} rows[] = {
#define GW_ROUTE(kinds, method, path, what) {kinds, method, path, GW_ROUTE_##what},
#include "gate/route.def"
#undef GW_ROUTE
};

static int same(struct gw_http_text t, const char *text)
{
	return strlen(text) == t.n && !memcmp(t.p, text, t.n);
}

static int takes_method(const struct row *row, struct gw_http_text method)
{
	return same(method, row->method) || !strcmp(row->method, "*") ||
	       ((row->what == GW_ROUTE_PASSED || row->what == GW_ROUTE_INFO) && !strcmp(row->method, "GET") &&
		same(method, "HEAD"));
}

/* Whether p[0, n) is the same path to whoever reads it: no segment is empty, "." or "..", also when it is decoded, and
 * nothing is encoded twice. A name may have an encoded slash ("org%2Fmodel"). */
static int is_plain(const char *p, size_t n)
{
	size_t segment = 0, dots = 0; /* characters of this segment, and how many of them are dots */

	for (size_t i = 0; i < n; i++) {
		int c = (unsigned char)p[i];

		if (c == '%') {
			int high = n - i > 2 ? gw_hex_digit(p[i + 1]) : -1, low = n - i > 2 ? gw_hex_digit(p[i + 2]) : -1;

			if (high < 0 || low < 0)
				return 0;
			c = high << 4 | low;
			i += 2;
		}
		if (c <= ' ' || c >= 0x7f || strchr("%\\;#?", c))
			return 0;
		if (c != '/') {
			segment++;
			dots += c == '.';
		} else if (!segment || (segment <= 2 && dots == segment)) {
			return 0;
		} else {
			segment = dots = 0;
		}
	}
	return segment > 2 || dots < segment;
}

static int takes_path(const struct row *row, struct gw_http_text path)
{
	size_t n = strlen(row->path) - 1;

	if (row->path[n] != '*')
		return same(path, row->path);
	return path.n > n && !memcmp(path.p, row->path, n) && is_plain(path.p + n, path.n - n);
}

static struct gw_http_text path_of(struct gw_http_text target)
{
	const char *query = memchr(target.p, '?', target.n);

	return (struct gw_http_text){target.p, query ? (size_t)(query - target.p) : target.n};
}

static int is_listed(struct gw_http_text path)
{
	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		if (takes_path(&rows[i], path))
			return 1;
	return 0;
}

/* Returns the byte for which a percent-escape at p[at] stands, or -1. */
static int escaped_byte(struct gw_http_text t, size_t at)
{
	if (t.p[at] != '%' || t.n - at < 3 || gw_hex_digit(t.p[at + 1]) < 0 || gw_hex_digit(t.p[at + 2]) < 0)
		return -1;
	return gw_hex_digit(t.p[at + 1]) << 4 | gw_hex_digit(t.p[at + 2]);
}

/* The paths of routes have only these. Other escapes stay, so that they cannot become the syntax of a request. */
static int is_path_character(int c)
{
	return (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c > 0 && strchr("/_-.", c));
}

struct gw_http_text gw_route_normalise(struct gw_http_text target, char room[GW_ROUTE_TARGET_BYTES])
{
	const struct gw_http_text path = path_of(target);
	size_t n = 0;

	if (!path.n || target.n > GW_ROUTE_TARGET_BYTES)
		return target;
	if ((path.p[path.n - 1] != '/' && !memchr(path.p, '%', path.n)) || is_listed(path))
		return target;
	for (size_t i = 0; i < path.n; i++) {
		const int c = escaped_byte(path, i);

		room[n++] = is_path_character(c) ? (char)c : path.p[i];
		i += is_path_character(c) ? 2 : 0;
	}
	while (n > 1 && room[n - 1] == '/')
		n--;
	memcpy(room + n, path.p + path.n, target.n - path.n);
	return (struct gw_http_text){room, n + target.n - path.n};
}

/* Returns 0 if it does not fit. */
static int decode_query_part(struct gw_http_text part, char *out, size_t cap)
{
	size_t n = 0;

	for (size_t i = 0; i < part.n; i++) {
		const int c = escaped_byte(part, i);

		if (n + 1 == cap || !c)
			return 0;
		out[n++] = c > 0 ? (char)c : part.p[i] == '+' ? ' ' : part.p[i];
		i += c > 0 ? 2 : 0;
	}
	out[n] = 0;
	return 1;
}

int gw_route_parameter(const char *query, const char *name, char *out, size_t cap)
{
	int is_found = 0;

	for (size_t n; *query; query += n) {
		const size_t name_n = strcspn(++query, "=&"), skipped = name_n + (query[name_n] == '=');
		char given[64];

		n = strcspn(query, "&");
		if (!decode_query_part((struct gw_http_text){query, name_n}, given, sizeof given) || strcmp(given, name))
			continue;
		is_found = 1;
		if (!decode_query_part((struct gw_http_text){query + skipped, n - skipped}, out, cap))
			out[0] = 0;
	}
	return is_found;
}

int gw_route_is(struct gw_http_text target, const char *path)
{
	return same(path_of(target), path);
}

int gw_route_is_probe(struct gw_http_text target)
{
	struct gw_http_text path = path_of(target);

	return same(path, "/health") || same(path, "/health_generate") || same(path, "/ping");
}

enum gw_route gw_route_find(enum gw_engine_kind kind, struct gw_http_text method, struct gw_http_text target)
{
	struct gw_http_text path = path_of(target);

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		if (rows[i].kinds >> kind & 1 && takes_method(&rows[i], method) && takes_path(&rows[i], path))
			return rows[i].what;
	return GW_ROUTE_BLOCKED;
}

static const struct {
	const char *name, *salt;
} kinds[] = {
	[GW_KIND_GENERIC] = {"generic", NULL},
	[GW_KIND_VLLM] = {"vllm", "cache_salt"},
	[GW_KIND_SGLANG] = {"sglang", "extra_key"},
};

int gw_engine_kind_of(const char *text, enum gw_engine_kind *out)
{
	for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++) {
		if (!strcmp(kinds[i].name, text)) {
			*out = (enum gw_engine_kind)i;
			return 0;
		}
	}
	return GW_ENOENT;
}

const char *gw_engine_kind_name(enum gw_engine_kind kind)
{
	return kinds[kind].name;
}

const char *gw_engine_kind_salt(enum gw_engine_kind kind)
{
	return kinds[kind].salt;
}
