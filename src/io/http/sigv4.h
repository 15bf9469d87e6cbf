/*
 * AWS Signature Version 4 for S3, as in "Signature Calculations for the Authorization Header" of the S3 API reference.
 * libcurl's own signer is not used, because its releases differ in how they encode a query.
 */
#ifndef GW_IO_HTTP_SIGV4_H
#define GW_IO_HTTP_SIGV4_H

#include <stddef.h>

struct gw_sigv4_header {
	const char *name, *value;
};

struct gw_sigv4_request {
	const char *method;
	/* The path and the query as they are sent, which must be their canonical form: encoded by gw_s3_encode, with
	 * the parameters in alphabetical order and each with an equals sign. */
	const char *target;
	/* In alphabetical order, with names in lower case. Those with an empty value are left out. */
	const struct gw_sigv4_header *headers;
	size_t header_count;
	const char *time, *payload_hash; /* the values of x-amz-date and x-amz-content-sha256 */
	const char *region, *id, *secret;
};

/* Writes the value of the header Authorization. GW_ELIMIT if it does not fit. */
int gw_sigv4_sign(const struct gw_sigv4_request *r, char *out, size_t size);

#endif
