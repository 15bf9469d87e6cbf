/* Asking the whole mesh through this host's daemon, and reading the documents that come of it (proto/HEALTH.md). */
#ifndef GW_TOOLS_SURVEY_H
#define GW_TOOLS_SURVEY_H

#include "tools/cli/cmd.h"
#include "wire/msg.h"

enum { EXIT_UNHEALTHY = 4, EXIT_PARTIAL = 8 };

/* The health document where q.last is 0, else the ledger's; by the options `run` and `policy`. */
int survey(struct args *a, struct gw_m_ctl_mesh q, int all, json_t **doc);

/* Members of an object; "", 0 and false where there is none such. */
static inline const char *doc_text(const json_t *o, const char *key)
{
	const char *s = json_string_value(json_object_get(o, key));

	return s ? s : "";
}

static inline long long doc_int(const json_t *o, const char *key)
{
	return json_integer_value(json_object_get(o, key));
}

static inline int doc_flag(const json_t *o, const char *key)
{
	return json_is_true(json_object_get(o, key));
}

/* What share of the checkpoint's bytes a host or engine object says is verified, as a sentence without a full stop. Returns 0,
 * and writes nothing, if the object counts no bytes. */
enum { DOC_SHARES_MAX = 280 };
int doc_shares(const json_t *o, char text[DOC_SHARES_MAX]);
/* Describes a host's pool. Returns 0, and writes nothing, if it has none. */
enum { DOC_POOL_MAX = 160 };
int doc_pool(const json_t *host, char text[DOC_POOL_MAX]);
/* A host's last_error, or "" if that only repeats the start of its notice. */
const char *doc_error(const json_t *host);
/* Adds the byte counts and the notice of an engine to its object. */
void doc_add_engine(json_t *o, const struct gw_m_ctl_engine *e);

#endif
