#include "gate/adapter_report.h"

#include <stdlib.h>
#include <string.h>

#include "base/utf8.h"

/* Later entries go without their reasons, so that all entries fit. */
enum { REASONS_MAX_BYTES = 2048, ENTRY_MAX_BYTES = 1 + 2 + GW_ADAPTER_LABEL_BYTES + 2 };

_Static_assert(GW_ADAPTER_ROWS *ENTRY_MAX_BYTES + REASONS_MAX_BYTES <= GW_ADAPTER_REPORT_MAX, "a report must fit");

static void write_text(struct gw_wr *w, const char *text)
{
	gw_wr_u16(w, (uint16_t)strlen(text));
	gw_wr_bytes(w, text, strlen(text));
}

static void read_text(struct gw_rd *r, char out[GW_ADAPTER_REASON_BYTES])
{
	char raw[GW_ADAPTER_REASON_BYTES] = "";
	const size_t n = gw_rd_u16(r);

	if (n < sizeof raw)
		gw_rd_copy(r, raw, n);
	else
		gw_rd_fail(r, GW_EMALFORMED);
	(void)gw_utf8_clean(out, sizeof raw, raw);
}

void gw_adapter_report_pack(const struct gw_adapter_table *t, struct gw_wr *w)
{
	size_t reason_bytes = 0;

	for (const struct gw_adapter_row *r = t->rows; r < t->rows + t->n; r++) {
		const enum gw_adapter_standing standing = gw_adapter_standing_of(t, r);
		char reason[GW_ADAPTER_REASON_BYTES];

		if (standing == GW_ADAPTER_AWAITED && !r->listed)
			continue;
		gw_adapter_explain(t, r, reason, sizeof reason);
		reason_bytes += strlen(reason);
		if (reason_bytes > REASONS_MAX_BYTES)
			reason[0] = 0;
		gw_wr_u8(w, (uint8_t)standing);
		write_text(w, r->is.label);
		write_text(w, reason);
	}
}

void gw_adapter_report_free(struct gw_adapter_report *report)
{
	for (uint32_t i = 0; i < report->n; i++)
		free(report->v[i].reason);
	free(report->v);
	*report = (struct gw_adapter_report){0};
}

/* An entry that is left out only keeps requests away until the next report. */
static void add(struct gw_adapter_report *report, struct gw_adapter_entry entry, const char *reason)
{
	struct gw_adapter_entry *grown =
		report->n < GW_ADAPTER_ROWS ? realloc(report->v, (report->n + 1) * sizeof *grown) : NULL;

	if (!grown)
		return;
	entry.reason = reason[0] ? strdup(reason) : NULL;
	report->v = grown;
	report->v[report->n++] = entry;
}

void gw_adapter_report_unpack(struct gw_adapter_report *report, struct gw_bytes packed)
{
	struct gw_rd r;

	gw_adapter_report_free(report);
	for (gw_rd_init(&r, packed.p, packed.n); !r.err && gw_rd_left(&r);) {
		const uint8_t standing = gw_rd_u8(&r);
		struct gw_adapter_entry entry = {.standing = standing <= GW_ADAPTER_LEFT_BEHIND ? standing
												: GW_ADAPTER_AWAITED};
		char label[GW_ADAPTER_REASON_BYTES], reason[GW_ADAPTER_REASON_BYTES];

		read_text(&r, label);
		read_text(&r, reason);
		if (!r.err && gw_adapter_name_parse(&entry.is, label, strlen(label)) && entry.is.has_id)
			add(report, entry, reason);
	}
}
