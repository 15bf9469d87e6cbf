/*
 * Resolves s3://bucket/prefix with the section [s3] and the standard AWS variables, and reads the credentials.
 * Nothing here uses the network, so an instance's metadata service is never asked. No message quotes a secret.
 */
#ifndef GW_CONFIG_S3_H
#define GW_CONFIG_S3_H

#include "config/config.h"

enum { GW_S3_PREFIX_MAX = 200, GW_S3_TOKEN_MAX = 8192 };

struct gw_s3_credentials {
	char id[256], secret[256], token[GW_S3_TOKEN_MAX];
};

/* It holds copies of the settings, so one other thread may use it while the configuration is reloaded. */
struct gw_s3 {
	char url[384];			   /* The bucket's http or https URL, without a trailing slash. */
	char prefix[GW_S3_PREFIX_MAX + 2]; /* Not percent-encoded. It is empty or ends with a slash. */
	char region[64], profile[256], ca[256];
	char file[1024]; /* Empty if the credentials are in the environment. */
	struct gw_fs *fs;
	struct gw_s3_credentials credentials;
	uint64_t fresh_until_ns;
};

typedef int gw_s3_is_private(const char *path, unsigned mode);

int gw_s3_is_url(const char *text);
/* These return GW_ECONFIG with a message that begins with `key`. */
int gw_s3_check_url(const char *key, const char *url, struct gw_diag *why);
int gw_s3_check_settings(const struct gw_config *c, struct gw_diag *why);

/* Does not read the credentials yet. Wipe *s3 after use. */
int gw_s3_resolve(struct gw_s3 *s3, const struct gw_config *c, struct gw_fs *fs, const char *url, struct gw_diag *why);
/* Reads the credentials, unless it did so within the last second. now_ns is monotonic. is_private is
 * gw_is_private, which this layer cannot name. */
int gw_s3_refresh(struct gw_s3 *s3, uint64_t now_ns, gw_s3_is_private *is_private, struct gw_diag *why);
/* Takes one profile from the text of an AWS shared credentials file. */
int gw_s3_parse_credentials(struct gw_s3_credentials *out, const char *text, size_t n, const char *profile,
			    struct gw_diag *why);

#endif
