/* What start-up files are for, as far as it decides whether a version is complete (proto/FOLDERS.md, "Missing files").
 */
#ifndef GW_EXPORT_STARTUP_ROLES_H
#define GW_EXPORT_STARTUP_ROLES_H

#include "export/startup.h"

/* Whether engines read a file of that name even if the model has no code of its own. */
int gw_startup_is_read(const char *file);
int gw_startup_is_vocabulary(const char *file);
/* Whether engines parse a file of that name as a JSON object. */
int gw_startup_is_json_object(const char *file);
/* Whether the file says what the one named `other` says, so that an older `other` could contradict it. */
int gw_startup_replaces(const struct gw_other_file *file, const char *other);
int gw_startup_has_chat_template(const struct gw_startup *s);

#endif
