/*
 * The LoRA adapters of one engine: which it should have, which it has, and which a request means (proto/ADAPTERS.md).
 *
 *     gw_adapter_table_offer   what the head lists          gw_adapter_table_take    a request names one
 *     gw_adapter_table_next    what to ask the engine now   gw_adapter_table_reply   what it said
 *
 * One question at a time. What is loaded is what the engine's own list says, so either side may restart. Zeroed but for
 * `kind` and `dir`, a table is empty.
 */
#ifndef GW_GATE_ADAPTERS_H
#define GW_GATE_ADAPTERS_H

#include "gate/adapter_misreading.h"
#include "gate/model_list.h"
#include "gate/route.h"
#include "gate/splice.h"
#include "trust/manifest.h"

/* Rows: each adapter's newest version, the one that serves until that is loaded, and one that requests still use. */
enum { GW_ADAPTER_LABEL_BYTES = 64, GW_ADAPTER_ROWS = 3 * GW_HEAD_ADAPTERS_MAX };
enum { GW_ADAPTER_REASON_BYTES = 512, GW_ADAPTER_LOOKALIKES = 8 };

struct gw_adapter {
	char label[GW_ADAPTER_LABEL_BYTES]; /* NAME@VERSION.ID: its name in the engine, and its folder's */
	uint64_t version;
	int ready; /* the folder is verified, and this is known of its base: */
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, to;
	struct gw_adapter_misreading misreading;
};

struct gw_adapter_row {
	struct gw_adapter is; /* free without a label */
	uint8_t listed, loaded;
	uint8_t retired;   /* no further request gets it */
	uint32_t users;	   /* requests under way; who took it counts down */
	uint32_t failures; /* of loads in a row, by the engine's present process */
	uint64_t retry_ns;
	struct gw_adapter_refusal refusal; /* the last of them */
};

/* The numbers are those of a report to the pool. */
enum gw_adapter_standing {
	GW_ADAPTER_AWAITED, /* or else of no further use */
	GW_ADAPTER_SERVED,
	GW_ADAPTER_DECLINED,	/* The engine has refused it for good, or several times, so nobody waits for it. */
	GW_ADAPTER_LEFT_BEHIND, /* The base has left its range. */
};

enum gw_adapter_verb { GW_ADAPTER_LIST, GW_ADAPTER_LOAD, GW_ADAPTER_UNLOAD };

struct gw_adapter_ask {
	enum gw_adapter_verb verb;
	const char *method, *path;
	uint32_t engine; /* the table's, when it was asked */
	char label[GW_ADAPTER_LABEL_BYTES];
	char body[2048];
};

struct gw_adapter_table {
	enum gw_engine_kind kind;
	const char *dir;	   /* of the folders: absolute, under 900 bytes */
	uint8_t run[GW_RUN_BYTES]; /* what the engine served when last seen */
	uint64_t base;
	uint64_t list_ns; /* when it is asked again what it has */
	int answers;	  /* it said so the last time */
	/* Counts the times that the engine has come back, and what that count was at its last list. Until the two are equal
	 * it may be a new process, which has no adapters. */
	uint32_t engine, listed_engine;
	/* A request has waited for a name that no head lists. It must not if that is one of the engine's own models, whose
	 * names may also have the form NAME@VERSION, so the engine is then asked for its list. */
	int is_awaited;
	char lookalikes[GW_ADAPTER_LOOKALIKES][GW_ADAPTER_LABEL_BYTES];
	uint32_t n;	  /* rows beyond are free */
	struct gw_adapter_row rows[GW_ADAPTER_ROWS];
};

/* Returns whether anything has changed. */
int gw_adapter_table_offer(struct gw_adapter_table *t, const struct gw_adapter *listed, size_t n);
/* The engine serves again after it was down. */
void gw_adapter_table_engine_is_back(struct gw_adapter_table *t);
/* NULL where the engine has no use for that folder. */
struct gw_adapter_row *gw_adapter_table_find(struct gw_adapter_table *t, const char *label);

/* base: the version that the engine serves, GW_WANT_ANY while there is none or it changes. 1 and what to ask, or 0. */
int gw_adapter_table_next(struct gw_adapter_table *t, uint64_t now_ns, const uint8_t run[GW_RUN_BYTES], uint64_t base,
			  struct gw_adapter_ask *ask);
/* status 0: no answer. The body is hostile. Returns 0 if it only repeats the last refusal of that adapter. */
int gw_adapter_table_reply(struct gw_adapter_table *t, uint64_t now_ns, const struct gw_adapter_ask *ask,
			    unsigned status, struct gw_bytes body);

/* 0 and *row NULL: the request names none of them. Else *row has one more user, `want` is narrowed to its base, and its
 * label is to stand in place of *word. GW_ENOTREADY: it may come; GW_EBASE: it will not; GW_EUNSUP: the engine has
 * declined it; GW_EINVAL: named where the engine does not look; GW_ENOENT: NAME@VERSION with a name that is not known. */
int gw_adapter_table_take(struct gw_adapter_table *t, const struct gw_splice *s, const uint8_t *body,
			  struct gw_want *want, struct gw_splice_range *word, struct gw_adapter_row **row,
			  struct gw_diag *why);

/* Writes a card for each name that a request can get, and returns their number. */
size_t gw_adapter_table_cards(const struct gw_adapter_table *t, struct gw_model_card cards[GW_ADAPTER_ROWS]);

enum gw_adapter_standing gw_adapter_standing_of(const struct gw_adapter_table *t, const struct gw_adapter_row *r);
/* Says why the row is declined or left behind, and otherwise writes an empty text. */
void gw_adapter_explain(const struct gw_adapter_table *t, const struct gw_adapter_row *r, char *out, size_t cap);

#endif
