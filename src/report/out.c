#include "report/out.h"

#include "base/hex.h"
#include "base/num.h"
#include "base/utf8.h"
#include "report/record.h"
#include "report/report.h"

void gw_out(struct gw_wr *w, const char *key, const char *json)
{
	if (w->n && w->p[w->n - 1] != '{' && w->p[w->n - 1] != '[')
		gw_wr_u8(w, ',');
	if (key) {
		gw_wr_u8(w, '"');
		gw_wr_bytes(w, key, strlen(key));
		gw_wr_bytes(w, "\":", 2);
	}
	gw_wr_bytes(w, json, strlen(json));
}

void gw_out_end(struct gw_wr *w, const char *brackets)
{
	gw_wr_bytes(w, brackets, strlen(brackets));
}

/* C0, DEL and C1; line separators and what turns the direction of writing (U+2028-202E, U+2066-2069). */
static int steers(const uint8_t *p, size_t len)
{
	if (len == 1)
		return p[0] < 0x20 || p[0] == 0x7f;
	if (len == 2)
		return p[0] == 0xc2 && p[1] < 0xa0;
	return p[0] == 0xe2 &&
	       ((p[1] == 0x80 && p[2] >= 0xa8 && p[2] <= 0xae) || (p[1] == 0x81 && p[2] >= 0xa6 && p[2] <= 0xa9));
}

void gw_report_clean(char *text)
{
	for (size_t n = strlen(text), at = 0, len; at < n; at += len ? len : 1) {
		len = gw_utf8_len(text + at, n - at);
		if (!len || steers((const uint8_t *)text + at, len))
			memset(text + at, '?', len ? len : 1);
	}
}

void gw_out_text(struct gw_wr *w, const char *key, struct gw_text t)
{
	gw_out(w, key, "\"");
	for (size_t at = 0, len; at < t.n; at += len ? len : 1) {
		const uint8_t *p = (const uint8_t *)t.p + at;

		len = gw_utf8_len(p, t.n - at);
		if (*p == '"' || *p == '\\')
			gw_wr_u8(w, '\\');
		if (!len || steers(p, len))
			gw_wr_u8(w, '?');
		else
			gw_wr_bytes(w, p, len);
	}
	gw_wr_u8(w, '"');
}

void gw_out_text_or_null(struct gw_wr *w, const char *key, struct gw_text t)
{
	if (t.n)
		gw_out_text(w, key, t);
	else
		gw_out(w, key, "null");
}

void gw_out_word(struct gw_wr *w, const char *key, const char *word)
{
	gw_out_text(w, key, gw_text_of(word));
}

void gw_out_run(struct gw_wr *w, const uint8_t run[16])
{
	char hex[33];

	gw_out_word(w, "run", gw_hex(hex, run, 16));
}

void gw_out_flag(struct gw_wr *w, const char *key, int flag)
{
	gw_out(w, key, flag ? "true" : "false");
}

void gw_out_u64(struct gw_wr *w, const char *key, uint64_t v)
{
	gw_out(w, key, "");
	gw_wr_print(w, "%llu", (unsigned long long)gw_min_u64(v, INT64_MAX));
}

void gw_out_count(struct gw_wr *w, const char *key, int64_t v)
{
	if (v < 0)
		gw_out(w, key, "null");
	else
		gw_out_u64(w, key, (uint64_t)v);
}

void gw_out_ms(struct gw_wr *w, const char *key, int64_t ns)
{
	long long us = ns / 1000, size = us < 0 ? -us : us;

	gw_out(w, key, us < 0 ? "-" : "");
	gw_wr_print(w, "%lld.%03lld", size / 1000, size % 1000);
}

void gw_out_s(struct gw_wr *w, const char *key, int64_t ns)
{
	gw_out_ms(w, key, ns / 1000);
}
