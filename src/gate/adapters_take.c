/* Which adapter a request means. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gate/adapter_name.h"
#include "gate/adapters.h"

enum { FAILURES_TO_DECLINE = 3 };

enum gw_adapter_standing gw_adapter_standing_of(const struct gw_adapter_table *t, const struct gw_adapter_row *r)
{
	if (!r->is.ready || r->retired || t->listed_engine != t->engine)
		return GW_ADAPTER_AWAITED;
	if (!memcmp(r->is.run, t->run, sizeof t->run) && t->base > r->is.to)
		return GW_ADAPTER_LEFT_BEHIND;
	if (r->loaded)
		return GW_ADAPTER_SERVED;
	if (r->failures >= FAILURES_TO_DECLINE || (r->failures && r->refusal.is_final))
		return GW_ADAPTER_DECLINED;
	return GW_ADAPTER_AWAITED;
}

static void describe_range(const struct gw_adapter *a, char *out, size_t cap)
{
	char end[32] = "on";

	if (a->to != INT64_MAX)
		(void)snprintf(end, sizeof end, "to %llu", (unsigned long long)a->to);
	(void)snprintf(out, cap, "adapter %s is for base versions %s%llu %s of run %02x%02x%02x%02x", a->label,
		       a->to == INT64_MAX ? "from " : "", (unsigned long long)a->from, end, a->run[0], a->run[1], a->run[2],
		       a->run[3]);
}

void gw_adapter_explain(const struct gw_adapter_table *t, const struct gw_adapter_row *r, char *out, size_t cap)
{
	const enum gw_adapter_standing standing = gw_adapter_standing_of(t, r);

	out[0] = 0;
	if (standing == GW_ADAPTER_DECLINED)
		gw_adapter_refusal_describe(&r->refusal, r->is.label, out, cap);
	if (standing != GW_ADAPTER_LEFT_BEHIND)
		return;
	describe_range(&r->is, out, cap);
	(void)snprintf(out + strlen(out), cap - strlen(out), ", which the base model has left");
}

size_t gw_adapter_table_cards(const struct gw_adapter_table *t, struct gw_model_card cards[GW_ADAPTER_ROWS])
{
	size_t n = 0;

	for (const struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++) {
		struct gw_adapter_name is;
		size_t i = 0;

		if (gw_adapter_standing_of(t, r) != GW_ADAPTER_SERVED ||
		    !gw_adapter_name_parse(&is, r->is.label, strlen(r->is.label)))
			continue;
		while (i < n && strcmp(cards[i].is.name, is.name) != 0)
			i++;
		if (i == n || is.version > cards[i].is.version)
			cards[i] = (struct gw_model_card){.is = is};
		n += i == n;
	}
	return n;
}

/* NAME, NAME@VERSION or a whole label, as it stands in a body. */
struct word {
	struct gw_splice_range at;
	char text[GW_ADAPTER_LABEL_BYTES];
	size_t name_n;
};

static int has_name(const struct gw_adapter_row *r, const struct word *w)
{
	return !strncmp(r->is.label, w->text, w->name_n) && r->is.label[w->name_n] == '@';
}

static int is_meant(const struct gw_adapter_row *r, const struct word *w)
{
	size_t n = strlen(w->text);

	return has_name(r, w) && !strncmp(r->is.label, w->text, n) && strchr("@.", r->is.label[n]);
}

/* Whether that value is a string whose end, from its last `after` on, names an adapter of the table. */
static int names(const struct gw_adapter_table *t, const uint8_t *body, struct gw_splice_range value, char after,
		 struct word *w)
{
	const uint8_t *p = value.to && body[value.from] == '"'
				   ? memrchr(body + value.from, after, value.to - 1 - value.from)
				   : NULL;
	struct gw_adapter_name shortened;

	if (!p)
		return 0;
	*w = (struct word){.at = {(size_t)(p + 1 - body), value.to - 1}};
	if (gw_adapter_name_shorten(&shortened, (const char *)p + 1, w->at.to - w->at.from))
		memcpy(w->text, shortened.name, sizeof shortened.name);
	else if (w->at.to - w->at.from < sizeof w->text)
		memcpy(w->text, p + 1, w->at.to - w->at.from);
	else
		return 0;
	w->name_n = strcspn(w->text, "@");
	for (uint32_t i = 0; i < t->n; i++)
		if (has_name(&t->rows[i], w))
			return 1;
	return 0;
}

static int unbound(const struct gw_adapter *a, int err, struct gw_diag *why)
{
	char text[GW_ADAPTER_REASON_BYTES];

	describe_range(a, text, sizeof text);
	return gw_diag_set(why, err, "%s", text);
}

static int refuse_unloaded(const struct gw_adapter_table *t, const struct gw_adapter_row *r, struct gw_diag *why)
{
	char text[sizeof why->text];

	if (!r->failures)
		return gw_diag_set(why, GW_ENOTREADY, "adapter %s is not loaded yet", r->is.label);
	gw_adapter_refusal_describe(&r->refusal, r->is.label, text, sizeof text);
	return gw_diag_set(why, gw_adapter_standing_of(t, r) == GW_ADAPTER_DECLINED ? GW_EUNSUP : GW_ENOTREADY, "%s", text);
}

static int refuse(const struct gw_adapter_table *t, const struct word *w, struct gw_diag *why)
{
	uint64_t version = w->text[w->name_n] ? strtoull(w->text + w->name_n + 1, NULL, 10) : 0;

	for (const struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++) {
		if (!r->listed || !has_name(r, w))
			continue;
		if (!is_meant(r, w))
			return gw_diag_set(why, version > r->is.version ? GW_ENOTREADY : GW_EBASE,
					   "the newest known version of the adapter is %s", r->is.label);
		if (r->is.ready && (memcmp(r->is.run, t->run, sizeof t->run) || t->base < r->is.from))
			return unbound(&r->is, GW_ENOTREADY, why);
		if (r->is.ready && t->base > r->is.to)
			return unbound(&r->is, GW_EBASE, why);
		return refuse_unloaded(t, r, why);
	}
	return gw_diag_set(why, GW_EBASE, "adapter %.*s has been withdrawn", (int)w->name_n, w->text);
}

/* The version rules do the rest: they refuse it under another base, and hold a commit until it has ended. */
static int narrow(struct gw_want *want, const struct gw_adapter *a, struct gw_diag *why)
{
	if (!gw_want_takes_run(want, a->run) || want->min > a->to || want->max < a->from)
		return unbound(a, GW_EBASE, why);
	memcpy(want->run, a->run, sizeof want->run);
	want->run_digits = 2 * sizeof want->run;
	want->min = gw_max_u64(want->min, a->from);
	want->max = gw_min_u64(want->max, a->to);
	return 0;
}

static int take(struct gw_adapter_table *t, const struct word *w, struct gw_want *want, struct gw_adapter_row **row,
		struct gw_diag *why)
{
	struct gw_adapter_row *newest = NULL;

	for (struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++)
		if (gw_adapter_standing_of(t, r) == GW_ADAPTER_SERVED && is_meant(r, w) &&
		    (!newest || r->is.version > newest->is.version))
			newest = r;
	if (!newest)
		return refuse(t, w, why);
	if (narrow(want, &newest->is, why))
		return GW_EBASE;
	newest->users++;
	*row = newest;
	return 0;
}

/* The head that lists an adapter for the first time may come later than a request for it. */
static int may_be_listed_soon(const struct gw_adapter_table *t, const struct gw_splice *s, const uint8_t *body)
{
	struct gw_adapter_name wanted, own;

	gw_adapter_name_of_request(&wanted, s, body);
	if (!t->dir || !wanted.has_version)
		return 0;
	for (size_t i = 0; i < GW_ADAPTER_LOOKALIKES; i++)
		if (gw_adapter_name_parse(&own, t->lookalikes[i], strlen(t->lookalikes[i])) && !strcmp(own.name, wanted.name))
			return 0;
	return 1;
}

int gw_adapter_table_take(struct gw_adapter_table *t, const struct gw_splice *s, const uint8_t *body,
			  struct gw_want *want, struct gw_splice_range *word, struct gw_adapter_row **row,
			  struct gw_diag *why)
{
	int sglang = t->kind == GW_KIND_SGLANG;
	struct word w;

	*row = NULL;
	if (names(t, body, s->model, sglang ? ':' : '"', &w) || (sglang && names(t, body, s->lora, '"', &w))) {
		*word = w.at;
		return take(t, &w, want, row, why);
	}
	/* The other engine's spelling would be answered by the base, without a word. */
	if (names(t, body, sglang ? s->model : s->lora, '"', &w))
		return gw_diag_set(why, GW_EINVAL, "this engine expects an adapter to be selected with %s",
				   sglang ? "\"model\": \"BASE:NAME\" or \"lora_path\": \"NAME\""
					  : "\"model\": \"NAME\"");
	return may_be_listed_soon(t, s, body) ? GW_ENOENT : 0;
}
