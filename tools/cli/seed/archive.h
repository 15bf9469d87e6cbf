/* What `godwit export` and `godwit keep` share: the list of the versions that this host stores. */
#ifndef GW_TOOLS_SEED_ARCHIVE_H
#define GW_TOOLS_SEED_ARCHIVE_H

#include <limits.h>

#include "report/steps.h"
#include "tools/cli/seed/seed.h"
#include "trust/manifest.h"

#define ARCHIVE_OPTIONS                                                                                                \
	{"list", NULL, "show which versions are stored, and which are kept"},                                          \
		{"run-name", "NAME", "the version is one of the run with this name"},                                  \
		{"run-id", "ID", "the version is one of this earlier run; the beginning of the ID is enough"},         \
		{"precision", "NAME", "the version is of this precision (default: the first)"}, SEED_OPTION_POLICY,    \
		{"json", NULL, "print the result as JSON"}, CONTROL_OPTION_RUN

enum { ARCHIVE_ANSWER_MS = 30000, ARCHIVE_NAME_BYTES = 128 };

/* As `stored_version` in proto/messages.def. */
struct archive_row {
	struct gw_digest manifest;
	uint32_t source;
	char run[2 * GW_RUN_BYTES + 1]; /* in hexadecimal */
	char run_name[GW_STEP_RUN_NAME_MAX + 1];
	uint64_t version;
	char adapter[GW_ADAPTER_NAME_MAX + 1];
	int is_in_lineage, is_kept;
};

struct archive {
	struct archive_row *rows;
	size_t count;
	char policy[GW_POLICY_NAME_MAX + 1], state[PATH_MAX];
	int publishes;
	uint64_t kept_bytes;
	uint32_t lost_objects;
};

/* Asks the daemon. The archive must be freed, also after an error. */
int archive_read(struct args *a, struct archive *out);
void archive_free(struct archive *archive);
/* Carries out --list. */
int archive_list(struct args *a);
/* Finds the version that `text` (N, ADAPTER@N or ADAPTER@N.ID) and the options name. If there is none, it prints what
 * is stored on standard error, and returns an error. */
int archive_select(struct args *a, const struct archive *archive, const char *text, const struct archive_row **out);
/* Returns "version 7 of run 1a2b…" or "adapter math@7 of run 1a2b…". */
const char *archive_name(char text[ARCHIVE_NAME_BYTES], const struct archive_row *row);
json_t *archive_row_json(const struct archive *archive, const struct archive_row *row);

#endif
