/* What gates and the pool pass on of an engine's description of itself, which holds its API keys and its whole command
 * line. */
#ifndef GW_GATE_INFO_H
#define GW_GATE_INFO_H

#include "base/buf.h"
#include "wire/msg.h"

/* Copies a JSON object. Numbers, booleans and nulls stay, but strings, objects and lists only if a table names them.
 * Unless `first` is NULL, it is the text of the members host, port and weight_version, which replace the object's own.
 * Returns GW_EMALFORMED if it is no object. */
int gw_info_filter(struct gw_wr *w, struct gw_bytes json, const char *first);

#endif
