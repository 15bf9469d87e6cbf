/* Makes the tensor table (trust/tensor_table.h) that stands before a patch in its object. */
#ifndef GW_DAEMON_OBJECT_TABLE_H
#define GW_DAEMON_OBJECT_TABLE_H

#include "base/buf.h"
#include "base/pool.h"
#include "patch/codec/patch.h"

/* Appends the table to `out`, whose limit it respects. The pool writes the rows. */
int gw_object_table_make(const struct gw_patch *patch, struct gw_pool *pool, struct gw_wr *out, struct gw_diag *why);

#endif
