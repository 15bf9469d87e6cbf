/*
 * What the files of this layer have in common. A sealed file has a magic text, a body, and the 8-byte SipHash-1-3 of
 * both, with key 0.
 */
#ifndef GW_REPORT_SEALED_H
#define GW_REPORT_SEALED_H

#include "base/err.h"
#include "base/map.h"
#include "base/num.h"
#include "report/record.h"

/* `w` has the magic text and the body. */
static inline void gw_sealed_end(struct gw_wr *w)
{
	if (!w->err)
		gw_wr_u64(w, gw_siphash13(0, 0, w->p, w->n));
}

/* Lets `body` read the file's body, or returns GW_EMALFORMED. */
static inline int gw_sealed_open(struct gw_rd *body, const char *magic, const uint8_t *p, size_t n)
{
	const size_t magic_bytes = strlen(magic), sum_bytes = sizeof(uint64_t);

	if (n < magic_bytes + sum_bytes || memcmp(p, magic, magic_bytes) != 0 ||
	    gw_le64(p + n - sum_bytes) != gw_siphash13(0, 0, p, n - sum_bytes))
		return GW_EMALFORMED;
	gw_rd_init(body, p + magic_bytes, n - magic_bytes - sum_bytes);
	return 0;
}

/* Reads a text into a string. One that does not fit fails the reader. */
static inline void gw_name_unpack(struct gw_rd *r, char *out, size_t size)
{
	const struct gw_text name = gw_text_unpack(r);

	memset(out, 0, size);
	if (name.n < size)
		memcpy(out, name.p, name.n);
	else
		gw_rd_fail(r, GW_EMALFORMED);
}

#endif
