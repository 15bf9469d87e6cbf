#include "daemon/common/metrics.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define MS 1000000ull
#define S (1000 * MS)

enum type { COUNTER, GAUGE, HISTOGRAM };

static const struct family {
	const char *name;
	enum type type;
	const char *labels, *help;
} families[] = {
#define GW_METRIC(name, type, labels, help) {#name, type, labels, help},
#include "daemon/common/metrics.def"
#undef GW_METRIC
};

/* --- histograms --- */

struct scale {
	double per_unit;
	size_t n;
	uint64_t bounds[GW_HISTOGRAM_BOUNDS_MAX];
};

static const struct scale of_seconds = {1e9,
					19,
					{MS, 2 * MS, 5 * MS, 10 * MS, 20 * MS, 50 * MS, 100 * MS, 200 * MS, 500 * MS, S,
					 2 * S, 5 * S, 10 * S, 20 * S, 50 * S, 100 * S, 200 * S, 500 * S, 1000 * S}};
static const struct scale of_versions = {1, 7, {0, 1, 2, 4, 8, 16, 32}};

static void observe(struct gw_histogram *h, const struct scale *scale, uint64_t value)
{
	size_t i = 0;

	while (i < scale->n && value > scale->bounds[i])
		i++;
	h->counts[i]++;
	h->sum += value;
}

void gw_histogram_ns(struct gw_histogram *h, uint64_t ns)
{
	observe(h, &of_seconds, ns);
}

void gw_histogram_versions(struct gw_histogram *h, uint64_t versions)
{
	observe(h, &of_versions, versions);
}

/* --- samples --- */

static void label(struct gw_wr *w, unsigned *written, const char *name, size_t name_n, const char *value)
{
	if (!value)
		return;
	gw_wr_print(w, "%c%.*s=\"", (*written)++ ? ',' : '{', (int)name_n, name);
	for (; *value; value++) {
		if (strchr("\\\"\n", *value))
			gw_wr_u8(w, '\\');
		gw_wr_u8(w, *value == '\n' ? 'n' : (uint8_t)*value);
	}
	gw_wr_u8(w, '"');
}

/* A line up to its value; returns where that goes. */
static struct gw_wr *sample(struct gw_scrape *s, enum gw_metric m, const char *suffix, struct gw_labels l,
			    const char *le)
{
	struct gw_wr *w = &s->families[m];
	const char *names = families[m].labels;
	unsigned written = 0;

	assert((families[m].type == HISTOGRAM) == (*suffix != 0));
	gw_wr_print(w, "%s%s", families[m].name, suffix);
	for (size_t i = 0; i < sizeof l.v / sizeof l.v[0]; i++) {
		size_t n = strcspn(names, ",");

		assert(n || !l.v[i]);
		label(w, &written, names, n, l.v[i]);
		names += n + (names[n] == ',');
	}
	label(w, &written, "le", 2, le);
	gw_wr_print(w, "%s ", written ? "}" : "");
	return w;
}

void gw_scrape_u64(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, uint64_t value)
{
	gw_wr_print(sample(s, m, "", l, NULL), "%" PRIu64 "\n", value);
}

void gw_scrape_real(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, double value)
{
	gw_wr_print(sample(s, m, "", l, NULL), "%.15g\n", value);
}

void gw_scrape_histogram(struct gw_scrape *s, enum gw_metric m, struct gw_labels l, const struct gw_histogram *h)
{
	const struct scale *scale = strstr(families[m].name, "_seconds") ? &of_seconds : &of_versions;
	uint64_t count = 0;

	for (size_t i = 0; i <= scale->n; i++) {
		char le[24] = "+Inf";

		if (i < scale->n)
			(void)snprintf(le, sizeof le, "%g", (double)scale->bounds[i] / scale->per_unit);
		count += h->counts[i];
		gw_wr_print(sample(s, m, "_bucket", l, le), "%" PRIu64 "\n", count);
	}
	gw_wr_print(sample(s, m, "_sum", l, NULL), "%.15g\n", (double)h->sum / scale->per_unit);
	gw_wr_print(sample(s, m, "_count", l, NULL), "%" PRIu64 "\n", count);
}

/* --- the whole --- */

void gw_scrape_begin(struct gw_scrape *s)
{
	for (size_t i = 0; i < GW_METRICS; i++)
		gw_wr_init(&s->families[i], GW_METRICS_TEXT_MAX);
}

void gw_scrape_end(struct gw_scrape *s, struct gw_wr *out)
{
	static const char *const types[] = {"counter", "gauge", "histogram"};

	for (size_t i = 0; i < GW_METRICS; i++) {
		const struct family *f = &families[i];
		struct gw_wr *w = &s->families[i];

		if (w->n) {
			gw_wr_print(out, "# HELP %s %s\n# TYPE %s %s\n", f->name, f->help, f->name, types[f->type]);
			gw_wr_bytes(out, w->p, w->n);
		}
		if (!out->err)
			out->err = w->err;
		gw_wr_free(w);
	}
}
