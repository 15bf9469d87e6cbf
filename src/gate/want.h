/*
 * What a request accepts: the words of proto/GATE.md, from a header or from the body's twin.
 */
#ifndef GW_GATE_WANT_H
#define GW_GATE_WANT_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"

#define GW_WANT_ANY UINT64_MAX /* max, lag, wait: not said */

enum { GW_WANT_JOB_BYTES = 12 };

struct gw_want {
	uint8_t run[16];    /* the digits that were given, the rest zero */
	uint8_t run_digits; /* 0: any; 4 to 32 */
	uint8_t single;
	uint8_t spans_precisions; /* The run also stands for those of the other precisions. */
	uint64_t min, max;  /* 0 and GW_WANT_ANY: any */
	uint64_t lag;
	uint64_t wait_ns;
};

void gw_want_any(struct gw_want *w);
/* These narrow *w by a header's value, or by the JSON value of the body's member. GW_EMALFORMED is for the client. */
int gw_want_header(struct gw_want *w, const char *p, size_t n, struct gw_diag *why);
int gw_want_json(struct gw_want *w, const uint8_t *p, size_t n, struct gw_diag *why);

/* The runs of a model's precisions differ only in their last bytes. */
int gw_is_same_job(const uint8_t a[16], const uint8_t b[16]);
int gw_want_takes_run(const struct gw_want *w, const uint8_t run[16]);
/* Whether its bounds take that version of that run, lag aside. */
int gw_want_takes(const struct gw_want *w, const uint8_t run[16], uint64_t version);

#endif
