/* A study as SVG: a panel for each section, per cent on a logarithmic axis. Zeros have no place there and are left out.
 */
#include <math.h>

#include "tools/cli/study/study.h"

enum {
	PANEL_W = 330,
	PANEL_H = 250,
	LEFT = 62,
	TOP = 30,
	PLOT_W = 250,
	PLOT_H = 165,
	INSET = 18,
	LEGEND_H = 30,
	COLUMNS = 3
};
enum series { CHANGED, PATCH, SERIES };

static const char *const colours[SERIES] = {"#0072b2", "#d55e00"};
static const char *const legends[SERIES] = {"elements changed", "patch size relative to full size"};
static const struct {
	const char *title, *axis;
	int numbered, doubling;
} kinds[STUDY_SECTIONS] = {
	[BY_STEP] = {"By step", "to version", 1, 0},
	[BY_DISTANCE] = {"By distance", "versions apart", 1, 1},
	[BY_DTYPE] = {"By dtype", "", 0, 0},
	[BY_TENSOR] = {"By tensor", "tensors, sorted by name", 0, 0},
	[BY_EXPONENT] = {"By exponent", "exponent of the old value", 1, 0},
	[BY_ULPS] = {"By size of the change", "ulps (lower bound)", 1, 1},
};

struct panel {
	const struct study *s;
	struct gw_wr *w;
	enum study_by by;
	enum gw_dtype only; /* none: all */
	double x0, x1, y0, y1;
};

struct point {
	size_t at, index;
	const struct study_row *row;
	double x, y; /* y is log10 of per cent */
};

/* Zeros and subnormal numbers of wide floats lie so far to the left that all else would be one dot. */
static int is_shown(const struct panel *p, const struct study_row *r)
{
	return (!p->only || r->dtype == p->only) && r->number > -40;
}

static int next_point(const struct panel *p, enum series series, struct point *pt)
{
	for (const struct study_row *r; (r = study_next(p->s, p->by, &pt->at));) {
		double share = series == CHANGED ? study_percent(r->changed, r->elements)
						 : study_percent(r->patch_bytes, r->raw_bytes);

		pt->index++;
		if (share == 0 || !is_shown(p, r))
			continue;
		pt->row = r;
		pt->x = kinds[p->by].doubling ? log2(r->number) : kinds[p->by].numbered ? r->number : (double)pt->index;
		pt->y = log10(share);
		return 1;
	}
	return 0;
}

/* Whether there is a point at all. */
static int measure(struct panel *p)
{
	p->x0 = p->y0 = INFINITY;
	p->x1 = p->y1 = -INFINITY;
	for (enum series series = 0; series < SERIES; series++) {
		for (struct point pt = {0}; next_point(p, series, &pt);) {
			p->x0 = fmin(p->x0, pt.x);
			p->x1 = fmax(p->x1, pt.x);
			p->y0 = fmin(p->y0, ceil(pt.y) - 1);
			p->y1 = fmax(p->y1, ceil(pt.y));
		}
	}
	return p->x0 <= p->x1;
}

static double x_of(const struct panel *p, double x)
{
	return INSET + (PLOT_W - 2 * INSET) * (p->x1 > p->x0 ? (x - p->x0) / (p->x1 - p->x0) : 0.5);
}

static double y_of(const struct panel *p, double y)
{
	return PLOT_H * (p->y1 - y) / (p->y1 - p->y0);
}

static void axes(const struct panel *p)
{
	double step = ceil((p->x1 - p->x0 + 1) / (p->x1 < 1000 ? 9 : 5));

	for (double y = p->y0; y <= p->y1; y++)
		gw_wr_print(
			p->w,
			"<path d='M0 %.1fh%d' stroke='#ddd'/><text x='-5' y='%.1f' text-anchor='end'>%g %%</text>\n",
			y_of(p, y), PLOT_W, y_of(p, y) + 4, pow(10, y));
	for (double x = p->x0; p->by != BY_DTYPE && x <= p->x1; x += step)
		gw_wr_print(p->w, "<text x='%.1f' y='%d'>%.0f</text>\n", x_of(p, x), PLOT_H + 16,
			    kinds[p->by].doubling ? exp2(x) : x);
	for (struct point pt = {0}; p->by == BY_DTYPE && next_point(p, CHANGED, &pt);)
		gw_wr_print(p->w, "<text x='%.1f' y='%d'>%s</text>\n", x_of(p, pt.x), PLOT_H + 16,
			    gw_dtype_name(pt.row->dtype));
	gw_wr_print(p->w, "<text x='%d' y='%d'>%s</text>\n", PLOT_W / 2, PLOT_H + 34, kinds[p->by].axis);
}

/* Shown where the pointer rests. Not all of Unicode is XML. */
static void tooltip(struct gw_wr *w, const struct point *pt)
{
	gw_wr_print(w, "<title>%.3g %% ", pow(10, pt->y));
	for (const char *c = pt->row->name; *c; c++)
		gw_wr_print(w, *c == '<' || *c == '>' || *c == '&' ? "&#%d;" : "%c", *c & 0x80 ? '?' : *c);
	gw_wr_print(w, "</title>");
}

static void draw(const struct panel *p, enum series series)
{
	gw_wr_print(p->w, "<g fill='%s'><polyline fill='none' stroke='%s' points='", colours[series], colours[series]);
	for (struct point pt = {0}; kinds[p->by].numbered && next_point(p, series, &pt);)
		gw_wr_print(p->w, "%.1f,%.1f ", x_of(p, pt.x), y_of(p, pt.y));
	gw_wr_print(p->w, "'/>\n");
	for (struct point pt = {0}; next_point(p, series, &pt);) {
		gw_wr_print(p->w, "<circle cx='%.1f' cy='%.1f' r='2.5'>", x_of(p, pt.x), y_of(p, pt.y));
		tooltip(p->w, &pt);
		gw_wr_print(p->w, "</circle>\n");
	}
	gw_wr_print(p->w, "</g>\n");
}

static void panel(struct panel *p)
{
	gw_wr_print(p->w, "<g transform='translate(%u %u)' text-anchor='middle'>\n", p->by % COLUMNS * PANEL_W + LEFT,
		    p->by / COLUMNS * PANEL_H + TOP + LEGEND_H);
	gw_wr_print(p->w, "<text x='%d' y='-12' font-weight='bold'>%s%s%s</text>\n", PLOT_W / 2, kinds[p->by].title,
		    p->only ? ", " : "", p->only ? gw_dtype_name(p->only) : "");
	if (measure(p)) {
		axes(p);
		draw(p, CHANGED);
		draw(p, PATCH);
	} else {
		gw_wr_print(p->w, "<text x='%d' y='%d'>no change</text>\n", PLOT_W / 2, PLOT_H / 2);
	}
	gw_wr_print(p->w, "</g>\n");
}

/* Of those that change, the one with most elements. */
static enum gw_dtype main_float(const struct study *s)
{
	const struct study_row *r, *most = NULL;

	for (size_t at = 0; (r = study_next(s, BY_ULPS, &at));)
		if (!most || r->elements > most->elements)
			most = r;
	return most ? most->dtype : GW_DT_NONE;
}

void study_svg(const struct study *s, struct gw_wr *w)
{
	gw_wr_print(w,
		    "<svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' font-family='sans-serif' "
		    "font-size='11'>\n",
		    COLUMNS * PANEL_W, STUDY_SECTIONS / COLUMNS * PANEL_H + LEGEND_H);
	gw_wr_print(w, "<rect width='100%%' height='100%%' fill='white'/>\n");
	for (enum series series = 0; series < SERIES; series++)
		gw_wr_print(w, "<text x='%u' y='20' fill='%s'>● %s</text>\n", LEFT + 140 * series, colours[series],
			    legends[series]);
	for (enum study_by by = 0; by < STUDY_SECTIONS; by++)
		panel(&(struct panel){
			.s = s, .w = w, .by = by, .only = by >= BY_EXPONENT ? main_float(s) : GW_DT_NONE});
	gw_wr_print(w, "</svg>\n");
}
