/* The pool's waits as they travel in a health record, and as JSON. */
#include <stdio.h>

#include "base/num.h"
#include "report/out.h"
#include "report/waits.h"

enum { ENTRY_MAX = 1024, LENGTH_MAX = 2 };

void gw_wait_list_add(struct gw_wr *list, const struct gw_waiter *w, const struct gw_wait_verdict *v)
{
	static const char *const kinds[GW_WAITER_KINDS] = {"update",   "pause",	  "call",	 "command",
							   "requests", "streams", "evaluations", "refused"};
	char what[GW_WAIT_SENTENCE_BYTES];
	struct gw_wr entry;

	(void)snprintf(what, sizeof what, "%s, because %s", v->subject, v->cause);
	gw_wr_init(&entry, ENTRY_MAX);
	gw_text_pack(&entry, gw_text_of(kinds[w->kind]));
	gw_wr_varint(&entry, w->count);
	gw_wr_varint(&entry, w->version == GW_WAIT_NO_VERSION ? 0 : w->version + 1);
	gw_wr_varint(&entry, w->waited_ns / 1000000000);
	gw_wr_varint(&entry, v->outlook);
	gw_text_pack(&entry, gw_text_of(v->reason));
	gw_text_pack(&entry, gw_text_of(what));
	gw_text_pack(&entry, gw_text_of(v->remedy));
	if (!entry.err && list->n + LENGTH_MAX + entry.n <= list->max)
		gw_text_pack(list, (struct gw_text){(const char *)entry.p, entry.n});
	gw_wr_free(&entry);
}

/* Returns false at the end, or at a malformed entry. */
static bool read_entry(struct gw_rd *list, struct gw_listed_wait *out)
{
	const struct gw_text entry = gw_text_unpack(list);
	struct gw_rd r;

	gw_rd_init(&r, entry.p, entry.n);
	out->waiter = gw_text_unpack(&r);
	out->count = gw_rd_varint(&r);
	out->version = (int64_t)gw_min_u64(gw_rd_varint(&r), INT64_MAX) - 1;
	out->seconds = gw_rd_varint(&r);
	out->outlook = (enum gw_outlook)gw_min_u64(gw_rd_varint(&r), GW_OUTLOOK_STUCK);
	out->reason = gw_text_unpack(&r);
	out->what = gw_text_unpack(&r);
	out->remedy = gw_text_unpack(&r);
	return !r.err;
}

bool gw_wait_list_find_stuck(struct gw_bytes list, struct gw_listed_wait *out)
{
	struct gw_rd r;

	for (gw_rd_init(&r, list.p, list.n); read_entry(&r, out);)
		if (out->outlook == GW_OUTLOOK_STUCK)
			return true;
	return false;
}

void gw_wait_list_out(struct gw_wr *w, struct gw_bytes list)
{
	static const char *const outlooks[] = {"routine", "under_way", "stuck"};
	char text[GW_WAIT_SENTENCE_BYTES];
	struct gw_listed_wait it;
	struct gw_rd r;

	gw_out(w, "waits", "[");
	for (gw_rd_init(&r, list.p, list.n); read_entry(&r, &it);) {
		(void)snprintf(text, sizeof text, "%.*s; %.*s", (int)it.what.n, it.what.p, (int)it.remedy.n,
			       it.remedy.p);
		gw_out(w, NULL, "{");
		gw_out_text(w, "waiter", it.waiter);
		gw_out_u64(w, "count", it.count);
		gw_out_count(w, "version", it.version);
		gw_out_u64(w, "seconds", it.seconds);
		gw_out_word(w, "outlook", outlooks[it.outlook]);
		gw_out_text(w, "reason", it.reason);
		gw_out_word(w, "text", text);
		gw_out_end(w, "}");
	}
	gw_out_end(w, "]");
}
