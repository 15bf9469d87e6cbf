/* The two encodings of the S3 protocol: percent-encoding in requests, and the flat XML of replies. */
#ifndef GW_IO_HTTP_S3_TEXT_H
#define GW_IO_HTTP_S3_TEXT_H

#include <stddef.h>

/* Appends text to the string in `out` as Signature Version 4 encodes it. Slashes stay in a path, and are encoded in a
 * query. GW_ELIMIT if it does not fit. */
int gw_s3_encode(char *out, size_t size, const char *text, int is_path);

/* Copies the text of the next <name> element after *at, and moves *at past it. GW_ENOENT if there is none, and
 * GW_ELIMIT if it does not fit. `out` is empty after an error. */
int gw_s3_element(const char **at, const char *name, char *out, size_t size);

#endif
