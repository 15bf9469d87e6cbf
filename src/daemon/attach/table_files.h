/*
 * The start-up files (export/startup.h) that belong to a version's table. They are stored beside the table, in
 * RUN-VERSION.files. They are unknown for a table that an older daemon has stored.
 */
#ifndef GW_DAEMON_TABLE_FILES_H
#define GW_DAEMON_TABLE_FILES_H

#include "base/file.h"
#include "daemon/common/startup_files.h"
#include "engine/table.h"

/* Returns 0 if they are unknown. Otherwise *view is valid for as long as the table, and must not be changed or freed.
 */
int gw_table_files(const struct gw_table *t, struct gw_startup *view);
/* Copies `files` into a table that no other thread uses. */
int gw_table_files_set(struct gw_table *t, const struct gw_startup *files);
/* Gives `to` the files that the patch makes of those of `from`, which may be NULL for an anchor. */
int gw_table_files_patched(struct gw_table *to, const struct gw_table *from, const struct gw_patch *pt,
			   struct gw_diag *why);
/* Returns the first difference from `files`. It returns NULL if there is none, if the table's are unknown,
 * or if the version consists of weights alone, since no engine can start from that. */
const struct gw_startup_setting *gw_table_files_differ(const struct gw_table *t, const struct gw_startup *files);

/* Both take the path of the table. A file that is missing, damaged or made by other rules leaves the files unknown. */
void gw_table_files_read(struct gw_table *t, struct gw_fs *fs, const char *table_path);
int gw_table_files_write(const struct gw_table *t, struct gw_fs *fs, const char *table_path, struct gw_diag *why);
void gw_table_files_remove(struct gw_fs *fs, const char *table_path);

#endif
