#include "gate/trace.h"

#include <string.h>

enum { TRACE_AT = 3, PARENT_AT = 36, FLAGS_AT = 53, LENGTH = 55 };

static int is_valid(struct gw_http_text t)
{
	if (t.n < LENGTH || !memcmp(t.p, "ff", 2))
		return 0;
	if (t.n > LENGTH && (!memcmp(t.p, "00", 2) || t.p[LENGTH] != '-')) /* later versions may add fields */
		return 0;
	for (size_t i = 0; i < LENGTH; i++) {
		int dash = i + 1 == TRACE_AT || i + 1 == PARENT_AT || i + 1 == FLAGS_AT;

		if (dash ? t.p[i] != '-' : !memchr("0123456789abcdef", t.p[i], 16))
			return 0;
	}
	return 1;
}

static int is_zero(const char *id)
{
	while (*id == '0')
		id++;
	return *id == '-';
}

void gw_trace_id(char out[GW_TRACE_ID_BYTES], const struct gw_http_head *h)
{
	const struct gw_http_field *f = gw_http_find(h, "traceparent");

	memset(out, 0, GW_TRACE_ID_BYTES);
	if (f && is_valid(f->value) && !is_zero(f->value.p + TRACE_AT) && !is_zero(f->value.p + PARENT_AT))
		memcpy(out, f->value.p + TRACE_AT, GW_TRACE_ID_BYTES - 1);
}
