/*
 * Reads an object from a store that another process owns. It takes no lock and writes nothing. The owner may drop the
 * object at any time, but once it is borrowed it stays readable.
 */
#ifndef GW_IO_OS_STORE_BORROW_H
#define GW_IO_OS_STORE_BORROW_H

#include "base/file.h"
#include "base/pool.h"
#include "trust/manifest.h"

struct gw_borrowed {
	struct gw_manifest manifest; /* without its digests */
	const uint8_t *payload;
	size_t payload_bytes;
	struct gw_mapping mapping;
};

/* Maps the object in the state directory `dir`, and compares every piece with the manifest's digests. The manifest is
 * checked against its ID, so that must come from a daemon that has verified the signature. Returns GW_ENOENT if the
 * object is not there, and GW_EDIGEST if it is damaged. */
int gw_borrow_object(struct gw_borrowed *out, struct gw_fs *fs, struct gw_pool *pool, const char *dir,
		     const struct gw_digest *id);
/* Returns GW_ESHRUNK if the file was truncated meanwhile. */
int gw_borrow_end(struct gw_borrowed *b, struct gw_fs *fs);

#endif
