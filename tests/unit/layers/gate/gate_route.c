/* Which paths are open. */
#include <string.h>

#include "gate.h"
#include "gate/route.h"

static enum gw_route find(enum gw_engine_kind kind, const char *method, const char *target)
{
	return gw_route_find(kind, (struct gw_http_text){method, strlen(method)},
			     (struct gw_http_text){target, strlen(target)});
}

START_TEST(routes_of_real_engines)
{
	static const struct {
		enum gw_engine_kind kind;
		const char *method, *path;
		enum gw_route what;
	} rows[] = {
#define ENGINE_ROUTE(kind, method, path, what) {GW_KIND_##kind, method, path, GW_ROUTE_##what},
#include "engine_routes.def"
#undef ENGINE_ROUTE
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		ck_assert_msg(find(rows[i].kind, rows[i].method, rows[i].path) == rows[i].what, "%s %s", rows[i].method,
			      rows[i].path);
		/* What one engine must not be asked is closed for a generic one too, which may be that. */
		if (rows[i].what == GW_ROUTE_BLOCKED)
			ck_assert_int_eq(find(GW_KIND_GENERIC, rows[i].method, rows[i].path), GW_ROUTE_BLOCKED);
	}
}
END_TEST

START_TEST(another_spelling_is_another_path)
{
	static const struct {
		const char *method, *target;
		enum gw_route what;
	} rows[] = {
		{"POST", "/v1/chat/completions", GW_ROUTE_VERSIONED},
		{"POST", "/v1/chat/completions?a=/../flush_cache", GW_ROUTE_VERSIONED},
		{"POST", "/v1/chat/completions/", GW_ROUTE_BLOCKED},
		{"POST", "//v1/chat/completions", GW_ROUTE_BLOCKED},
		{"POST", "/v1/./chat/completions", GW_ROUTE_BLOCKED},
		{"POST", "/v1/chat/completion%73", GW_ROUTE_BLOCKED},
		{"POST", "/V1/chat/completions", GW_ROUTE_BLOCKED},
		{"POST", "/v1/chat/completions#", GW_ROUTE_BLOCKED},
		{"POST", "http://engine/v1/chat/completions", GW_ROUTE_BLOCKED},
		{"post", "/v1/chat/completions", GW_ROUTE_BLOCKED},
		{"GET", "/v1/chat/completions", GW_ROUTE_BLOCKED},
		{"HEAD", "/v1/chat/completions", GW_ROUTE_BLOCKED},
		{"OPTIONS", "*", GW_ROUTE_BLOCKED},
		{"GET", "", GW_ROUTE_BLOCKED},
		{"GET", "?", GW_ROUTE_BLOCKED},
		{"GET", "/flush%5fcache", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models", GW_ROUTE_PASSED},
		{"HEAD", "/v1/models", GW_ROUTE_PASSED},
		{"GET", "/v1/models/org/model-1.5_x", GW_ROUTE_PASSED},
		{"GET", "/v1/models/org%2Fmodel:1@a", GW_ROUTE_PASSED},
		{"GET", "/v1/models/...", GW_ROUTE_PASSED},
		{"GET", "/v1/models/", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a/", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models//a", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/..", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/../../flush_cache", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a/%2e./b", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a%2F..%2f..%2fflush_cache", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/%252e%252e/x", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a%", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a%2", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a%zz", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/a%00", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/..\\x", GW_ROUTE_BLOCKED},
		{"GET", "/v1/models/..;/x", GW_ROUTE_BLOCKED},
		{"GET", "/livez", GW_ROUTE_LIVEZ},
		{"GET", "/readyz?verbose", GW_ROUTE_READYZ},
		{"POST", "/readyz", GW_ROUTE_BLOCKED},
		{"GET", "/metrics", GW_ROUTE_METRICS},
		{"GET", "/v1/admit?deny=403", GW_ROUTE_ADMIT},
		{"POST", "/v1/admit/v1/chat/completions?x", GW_ROUTE_ADMIT},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		for (int kind = GW_KIND_GENERIC; kind <= GW_KIND_SGLANG; kind++)
			ck_assert_msg(find((enum gw_engine_kind)kind, rows[i].method, rows[i].target) == rows[i].what,
				      "%s %s", rows[i].method, rows[i].target);
}
END_TEST

START_TEST(kinds_have_names)
{
	enum gw_engine_kind kind = GW_KIND_VLLM;

	ck_assert_int_eq(gw_engine_kind_of("sglang", &kind), 0);
	ck_assert_str_eq(gw_engine_kind_salt(kind), "extra_key");
	ck_assert_int_eq(gw_engine_kind_of("vllm", &kind), 0);
	ck_assert_str_eq(gw_engine_kind_salt(kind), "cache_salt");
	ck_assert_int_eq(gw_engine_kind_of("generic", &kind), 0);
	ck_assert_ptr_null(gw_engine_kind_salt(kind));
	ck_assert_int_eq(gw_engine_kind_of("tgi", &kind), GW_ENOENT);
}
END_TEST

TCase *gate_route_tests(void)
{
	TCase *t = tcase_create("route");

	tcase_add_test(t, routes_of_real_engines);
	tcase_add_test(t, another_spelling_is_another_path);
	tcase_add_test(t, kinds_have_names);
	return t;
}
