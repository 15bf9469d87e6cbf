/*
 * Writes, lists and deletes the objects of an S3 bucket. The calls block, so they belong on a thread of their own.
 *
 * A request that fails for a transient reason is tried five times, with a backoff that honours Retry-After. Large
 * objects go up in parts, several at a time. Parts and the completion are tried for 15 minutes, and an upload that
 * fails is aborted. Bodies are read as they are sent.
 */
#ifndef GW_IO_HTTP_BUCKET_H
#define GW_IO_HTTP_BUCKET_H

#include <stdatomic.h>

#include "io/http/http.h"

struct gw_bucket;

/* Everything that it points to must outlive the bucket. */
struct gw_bucket_config {
	const char *url;    /* The bucket's http or https URL. */
	const char *prefix; /* Goes before every key. It is not percent-encoded. */
	const char *ca;
	struct gw_http_signer signer;
	const atomic_int *stop; /* Once another thread sets it, calls end with GW_EINTR within about two seconds. */
};

int gw_bucket_new(struct gw_bucket **out, const struct gw_bucket_config *cfg, struct gw_diag *why);
void gw_bucket_free(struct gw_bucket *b);

/* The object appears atomically. `uncached` stores it with a Cache-Control header that forbids caching. The
 * key of an object of more than 16 MiB must determine its content, because one of the right size is not replaced. */
int gw_bucket_put(struct gw_bucket *b, const char *key, const struct gw_http_source *body, int uncached,
		  struct gw_diag *why);
/* GW_ENOENT if there is no such object, and GW_ELIMIT if it has more than cap bytes. */
int gw_bucket_get(struct gw_bucket *b, const char *key, uint8_t *p, size_t cap, size_t *n, struct gw_diag *why);
/* Exactly n bytes of the object. */
int gw_bucket_get_range(struct gw_bucket *b, const char *key, uint64_t from, uint8_t *p, size_t n);
/* It is no error if the object does not exist. */
int gw_bucket_delete(struct gw_bucket *b, const char *key, struct gw_diag *why);
/* Gives the names in `directory`, which ends with a slash, until `each` returns an error. `each` may use the bucket. */
int gw_bucket_list(struct gw_bucket *b, const char *directory, int (*each)(void *ctx, const char *name), void *ctx,
		   struct gw_diag *why);

#endif
