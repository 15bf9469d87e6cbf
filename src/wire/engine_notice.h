/* The codes of the notices that engines send in eng_notice. Programs act on the code, and the text is for people. */
#ifndef GW_WIRE_ENGINE_NOTICE_H
#define GW_WIRE_ENGINE_NOTICE_H

enum gw_engine_notice {
	GW_ENGINE_NOTICE_NONE,
#define GW_ENGINE_NOTICE(NAME, code, KIND, name) GW_ENGINE_NOTICE_##NAME = (code),
#include "wire/engine_notice.def"
#undef GW_ENGINE_NOTICE
};

enum { GW_ENGINE_NOTICE_LIMIT = 16 }; /* All codes are smaller. */

/* Returns the general code that a code belongs to, or GW_ENGINE_NOTICE_NONE if this release does not know the code. */
enum gw_engine_notice gw_engine_notice_kind(unsigned code);
bool gw_engine_notice_is_unhealthy(enum gw_engine_notice notice);
/* Returns NULL for GW_ENGINE_NOTICE_NONE. */
const char *gw_engine_notice_name(enum gw_engine_notice notice);
/* Reads the two fields of a message. The kind stands in for a code that is missing, or that a later release has added.
 */
enum gw_engine_notice gw_engine_notice_of(unsigned kind, unsigned code);

#endif
