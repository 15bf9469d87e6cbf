/* The record host_status: its troubles, its packed lists (proto/HEALTH.md), and copies of it. */
#ifndef GW_REPORT_RECORD_H
#define GW_REPORT_RECORD_H

#include <string.h>

#include "base/buf.h"
#include "wire/host_state.h"
#include "wire/msg.h"

enum {
	/* of proto/messages.def */
	GW_RECORD_ERROR_MAX = 256,
	GW_RECORD_NOTICE_MAX = 511,
	GW_RECORD_RUN_NAME_MAX = 64,
	GW_RECORD_FLOWS_MAX = 1024,
	GW_RECORD_ADAPTERS_MAX = 2304,
	GW_RECORD_LEDGER_MAX = 16384,
	GW_RECORD_TABLE_MAX = 32768,
	GW_RECORD_WAITS_MAX = 8192,
	GW_RECORD_BATCH = 32,
	GW_RECORD_BATCH_BYTES = 64 * 1024, /* a batch that has reached this is full too */
};

enum gw_trouble {
	GW_TROUBLE_NONE,
#define GW_TROUBLE(name, code, unhealthy, what, remedy) GW_TROUBLE_##name,
#include "report/trouble.def"
#undef GW_TROUBLE
	GW_TROUBLES
};

/* Else it is only worth a note. */
int gw_trouble_is_unhealthy(enum gw_trouble t);
/* Its name in documents, or "" for none. */
const char *gw_trouble_code(enum gw_trouble t);
const char *gw_trouble_what(enum gw_trouble t);
const char *gw_trouble_remedy(enum gw_trouble t);

/* The last error of a host whose trouble is engine_silent for this reason. `godwit serve` goes by it. */
#define GW_ENGINE_STALLED_TEXT "the engine answers /health, but generates nothing for the requests that it has"
/* With this last error, engine_silent is only the note no_engine. The record keeps the former code, by which
 * `godwit wait` knows that the host does not serve, and `godwit serve` times the start. */
#define GW_ENGINE_STARTING_TEXT "the engine has attached, and its HTTP server has yet to answer"

/* Whether an engine of the host may be out of service although the record names a served version. */
static inline int gw_trouble_is_engine_down(enum gw_trouble t)
{
	return t == GW_TROUBLE_ENGINE_SILENT || t == GW_TROUBLE_ENGINE_NOT_FOLLOWING || t == GW_TROUBLE_ENGINE_STOPPED ||
	       t == GW_TROUBLE_CLONED;
}

enum gw_adapter_state { GW_ADAPTER_FETCHING, GW_ADAPTER_REFUSED, GW_ADAPTER_VERIFIED, GW_ADAPTER_LOADED, GW_ADAPTER_OUTDATED };
#define GW_ADAPTER_OUTDATED_TEXT "the base model has left the adapter's range of versions; publish it again with wider --bases"

static inline struct gw_text gw_text_of(const char *s)
{
	return (struct gw_text){s, strlen(s)};
}

/* As strcmp. */
int gw_text_order(struct gw_text a, struct gw_text b);
void gw_text_pack(struct gw_wr *w, struct gw_text t);
/* Any bytes; empty on error. */
struct gw_text gw_text_unpack(struct gw_rd *r);

/* Not so for one that the asker made up for a host that was silent. */
int gw_record_answered(const struct gw_r_host_status *r);
/* The trouble that documents show for it. */
enum gw_trouble gw_record_trouble(const struct gw_r_host_status *h);
/* The same, if it keeps the host from serving new versions; or else none. */
enum gw_trouble gw_record_obstacle(const struct gw_r_host_status *h);
int gw_record_is_stalled(const struct gw_r_host_status *h);
int gw_record_is_engine_down(const struct gw_r_host_status *h);
/* Whether it is drained or is stopping. */
int gw_record_is_drained(const struct gw_r_host_status *h);
/* Returns -1 if the host or the head has no version. */
int64_t gw_record_lag(const struct gw_r_host_status *h, int64_t head);
/* Copies all that `from` says about its pool. */
void gw_record_copy_pool(struct gw_r_host_status *to, const struct gw_r_host_status *from);
/* Leaves what is true of the host whatever the policy. */
void gw_record_drop_policy(struct gw_r_host_status *h);
/* Bytes that it points to; and moving them to where there is room for so many. */
size_t gw_record_extra(const struct gw_r_host_status *r);
void gw_record_move(struct gw_r_host_status *r, void *room);

#endif
