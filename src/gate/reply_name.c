#include "gate/reply_name.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "gate/adapters.h"

#define KEY "\"model\""
#define OPENING KEY ":\""

enum { KEY_BYTES = sizeof KEY - 1, OPENING_BYTES = sizeof OPENING - 1 };

struct gw_reply_name {
	size_t opened; /* how much of OPENING has passed */
	size_t label_n, name_n;
	/* Once all of it has, the value's last bytes are held back here, since they may be the label. */
	size_t held_n;
	uint8_t held[GW_ADAPTER_LABEL_BYTES], before_held;
	char label[GW_ADAPTER_LABEL_BYTES];
	uint8_t name[];
};

struct gw_reply_name *gw_reply_name_new(const char *label, struct gw_bytes name)
{
	struct gw_reply_name *r = calloc(1, sizeof *r + name.n);

	assert(label[0] && strlen(label) < GW_ADAPTER_LABEL_BYTES && name.n);
	if (!r)
		return NULL;
	r->label_n = strlen(label);
	memcpy(r->label, label, r->label_n);
	r->name_n = name.n;
	memcpy(r->name, name.p, name.n);
	return r;
}

/* Returns where the next value of `model` begins, or the end of the data. */
static size_t find_value(struct gw_reply_name *r, struct gw_bytes data, size_t at)
{
	for (; at < data.n && r->opened < OPENING_BYTES; at++) {
		if (!r->opened && data.n - at > KEY_BYTES) {
			const uint8_t *key = memmem(data.p + at, data.n - at, KEY, KEY_BYTES);

			at = key ? (size_t)(key - data.p) : data.n - KEY_BYTES;
		}
		if (data.p[at] == (uint8_t)OPENING[r->opened])
			r->opened++;
		else if (data.p[at] != ' ' || r->opened < KEY_BYTES)
			r->opened = data.p[at] == '"';
	}
	r->before_held = '"';
	return at;
}

static void hold(struct gw_reply_name *r, uint8_t byte, struct gw_wr *out)
{
	if (r->held_n == r->label_n) {
		r->before_held = r->held[0];
		gw_wr_u8(out, r->before_held);
		memmove(r->held, r->held + 1, --r->held_n);
	}
	r->held[r->held_n++] = byte;
}

/* The value is the label in vLLM, and BASE:LABEL in SGLang. */
static void end_value(struct gw_reply_name *r, struct gw_wr *out)
{
	const bool is_label = r->held_n == r->label_n && !memcmp(r->held, r->label, r->label_n);

	if (is_label && (r->before_held == '"' || r->before_held == ':'))
		gw_wr_bytes(out, r->name, r->name_n);
	else
		gw_wr_bytes(out, r->held, r->held_n);
	r->opened = r->held_n = 0;
}

struct gw_bytes gw_reply_name_pass(struct gw_reply_name *r, struct gw_bytes data, bool is_last, struct gw_wr *out)
{
	size_t at = 0;

	while (at < data.n) {
		if (r->opened < OPENING_BYTES) {
			const size_t from = at;

			at = find_value(r, data, from);
			if (!from && at == data.n) /* Most of a large reply is not copied. */
				return data;
			gw_wr_bytes(out, data.p + from, at - from);
		} else if (data.p[at] == '"') {
			end_value(r, out);
			gw_wr_u8(out, data.p[at++]);
		} else {
			hold(r, data.p[at++], out);
		}
	}
	if (is_last && r->held_n)
		gw_wr_bytes(out, r->held, r->held_n);
	return (struct gw_bytes){out->p, out->n};
}
