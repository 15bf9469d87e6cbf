/*
 * Metrics as Prometheus text (exposition format 0.0.4), from one table, metrics.def.
 *
 * A scrape takes samples in any order and writes them by family, each under its HELP and TYPE. Values that some part
 * keeps anyway are read when somebody scrapes (daemon/monitor/metrics_host.h); what happens in between is counted in
 * daemon/common/tally.h, and by each gate.
 */
#ifndef GW_DAEMON_METRICS_H
#define GW_DAEMON_METRICS_H

#include <stdatomic.h>

#include "base/buf.h"

#define GW_METRICS_TYPE "text/plain; version=0.0.4; charset=utf-8"

enum gw_metric {
#define GW_METRIC(name, type, labels, help) GW_M_##name,
#include "daemon/common/metrics.def"
#undef GW_METRIC
	GW_METRICS
};

enum { GW_METRICS_TEXT_MAX = 1 << 20, GW_HISTOGRAM_BOUNDS_MAX = 19 };

/* Zeroed at first. Any thread may add to it and read it. */
struct gw_histogram {
	_Atomic uint64_t counts[GW_HISTOGRAM_BOUNDS_MAX + 1], sum;
};

/* For families in seconds: buckets from 1 ms to 1,000 s, three a decade. */
void gw_histogram_ns(struct gw_histogram *h, uint64_t ns);
/* For families in versions: 0, 1, 2, 4 … 32. */
void gw_histogram_versions(struct gw_histogram *h, uint64_t versions);

struct gw_scrape {
	struct gw_wr families[GW_METRICS];
};

/* Values of a family's labels, in the table's order; any UTF-8. A label whose value is NULL is left out. */
struct gw_labels {
	const char *v[3];
};
#define GW_LABELS(...) ((struct gw_labels){{__VA_ARGS__}})
#define GW_NO_LABELS GW_LABELS(NULL)

void gw_scrape_begin(struct gw_scrape *s);
void gw_scrape_u64(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, uint64_t value);
void gw_scrape_real(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, double value);
void gw_scrape_histogram(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, const struct gw_histogram *h);
/* Appends the text, and frees the scrape. A lack of memory shows in out->err. */
void gw_scrape_end(struct gw_scrape *s, struct gw_wr *out);

#endif
