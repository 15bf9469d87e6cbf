/* The two encodings of the S3 protocol: percent-encoding in requests, and the XML of replies, which Expat parses. */
#ifndef GW_IO_HTTP_S3_TEXT_H
#define GW_IO_HTTP_S3_TEXT_H

#include <stddef.h>

/* Appends text to the string in `out` as Signature Version 4 encodes it. Slashes stay in a path, and are encoded in a
 * query. GW_ELIMIT if it does not fit. */
int gw_s3_encode(char *out, size_t size, const char *text, int is_path);

enum { GW_S3_TEXT_MAX = 1025 }; /* S3's longest key, and a NUL */

/* Passes on the text of each element with that path, such as "/Error/Code", and stops if `take` returns an error.
 * Returns GW_EMALFORMED if the document is not well-formed, and GW_ELIMIT if such a text is too long. The elements
 * before the fault have then been passed on. */
typedef int gw_s3_take(void *ctx, const char *text);
int gw_s3_each(const char *xml, const char *path, gw_s3_take *take, void *ctx);
/* The same, but it copies the text of the last such element. `out` is empty if there is none. */
int gw_s3_text(const char *xml, const char *path, char out[GW_S3_TEXT_MAX]);

#endif
