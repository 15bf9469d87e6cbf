#include "config/s3.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/utf8.h"

#define WRONG(...) gw_diag_set(why, GW_ECONFIG, __VA_ARGS__)
#define SCHEME "s3://"
#define ALNUM "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
#define HOST_LABEL "abcdefghijklmnopqrstuvwxyz0123456789-"
#define FRESH_NS 1000000000ULL

enum { BUCKET_MAX = 63, REGION_MAX = 63, ENDPOINT_MAX = 255, FILE_MAX = 1 << 20 };

/* --- where the bucket is --- */

int gw_s3_is_url(const char *text)
{
	return !strncmp(text, SCHEME, strlen(SCHEME));
}

/* HTTP clients and servers remove empty and dot segments from a path, which would break its signature. */
static int is_prefix(const char *p)
{
	if (strlen(p) > GW_S3_PREFIX_MAX || !gw_utf8_printable(p, strlen(p)))
		return 0;
	while (*p) {
		size_t n = strcspn(p, "/");

		if (n <= 2 && strspn(p, ".") == n)
			return 0;
		p += n + (p[n] == '/');
	}
	return 1;
}

/* The messages do not quote the URL, because a wrong one may contain a login. */
int gw_s3_check_url(const char *key, const char *url, struct gw_diag *why)
{
	const char *bucket = url + strlen(SCHEME);
	size_t n = strspn(bucket, ALNUM ".-_");

	if (n < 3 || n > BUCKET_MAX || (bucket[n] && bucket[n] != '/'))
		return WRONG("%s: expected s3://BUCKET/PREFIX with a bucket name of 3 to 63 letters, digits, dots and "
			     "dashes; the server belongs in s3.endpoint, and the login in s3.credentials",
			     key);
	if (bucket[n] && !is_prefix(bucket + n + 1))
		return WRONG("%s: the prefix must be printable UTF-8 of at most %d bytes, without an empty, . or .. "
			     "segment",
			     key, GW_S3_PREFIX_MAX);
	return 0;
}

static int check_endpoint(const char *key, const char *url, struct gw_diag *why)
{
	const char *server = !strncmp(url, "https://", 8) ? url + 8 : !strncmp(url, "http://", 7) ? url + 7 : "";
	size_t n = strspn(server, ALNUM ".-_:[]");

	if (!url[0] || (n && strlen(url) <= ENDPOINT_MAX && (!server[n] || !strcmp(server + n, "/"))))
		return 0;
	return WRONG("%s: expected https://SERVER or https://SERVER:PORT, without a login, bucket or query", key);
}

static int check_region(const char *key, const char *region, struct gw_diag *why)
{
	if (strlen(region) <= REGION_MAX && !region[strspn(region, ALNUM "-_")])
		return 0;
	return WRONG("%s: expected the name of a region, such as us-east-1 or auto", key);
}

int gw_s3_check_settings(const struct gw_config *c, struct gw_diag *why)
{
	int err = check_endpoint("s3.endpoint", c->s3_endpoint, why);

	return err ? err : check_region("s3.region", c->s3_region, why);
}

static const char *variable(const char *name)
{
	const char *value = getenv(name);

	return value ? value : "";
}

static const char *either(const char *first, const char *second)
{
	return first[0] ? first : second;
}

/* Amazon's certificates do not cover bucket names with dots, so by default those go into the path. */
static int set_url(struct gw_s3 *s3, const char *endpoint, const char *addressing, const char *bucket,
		   struct gw_diag *why)
{
	const int is_label = !bucket[strspn(bucket, HOST_LABEL)];
	char amazon[ENDPOINT_MAX];
	const char *url = either(endpoint, amazon), *server;
	int n;

	(void)snprintf(amazon, sizeof amazon, "https://s3.%s.amazonaws.com%s", s3->region,
		       strncmp(s3->region, "cn-", 3) != 0 ? "" : ".cn");
	server = strstr(url, "://") + 3;
	n = (int)strcspn(server, "/");
	if (strcmp(addressing, "virtual") != 0 && (!strcmp(addressing, "path") || endpoint[0] || !is_label)) {
		(void)snprintf(s3->url, sizeof s3->url, "%.*s/%s", (int)(server - url) + n, url, bucket);
		return 0;
	}
	if (bucket[strspn(bucket, HOST_LABEL ".")] || server[0] == '[' || strspn(server, "0123456789.:") == (size_t)n)
		return WRONG(
			"s3.addressing = virtual needs a host name as the endpoint, and a bucket name without capitals "
			"or underscores; otherwise set it to path");
	(void)snprintf(s3->url, sizeof s3->url, "%.*s%s.%.*s", (int)(server - url), url, bucket, n, server);
	return 0;
}

static void choose_credentials(struct gw_s3 *s3, const struct gw_config *c)
{
	const char *file = either(c->s3_credentials, variable("AWS_SHARED_CREDENTIALS_FILE"));

	(void)snprintf(s3->profile, sizeof s3->profile, "%s",
		       either(c->s3_profile, either(variable("AWS_PROFILE"), "default")));
	if (!c->s3_credentials[0] && !c->s3_profile[0] && variable("AWS_ACCESS_KEY_ID")[0])
		return;
	if (file[0])
		(void)snprintf(s3->file, sizeof s3->file, "%s", file);
	else
		(void)snprintf(s3->file, sizeof s3->file, "%s/.aws/credentials", variable("HOME"));
}

int gw_s3_resolve(struct gw_s3 *s3, const struct gw_config *c, struct gw_fs *fs, const char *url, struct gw_diag *why)
{
	const char *endpoint =
		either(c->s3_endpoint, either(variable("AWS_ENDPOINT_URL_S3"), variable("AWS_ENDPOINT_URL")));
	const char *region = either(c->s3_region, either(variable("AWS_REGION"), variable("AWS_DEFAULT_REGION")));
	const char *name = url + strlen(SCHEME), *prefix;
	char bucket[BUCKET_MAX + 1];
	int err = gw_s3_check_url("the mirror's URL", url, why);

	if (!err)
		err = check_endpoint("s3.endpoint or AWS_ENDPOINT_URL", endpoint, why);
	if (!err)
		err = check_region("s3.region or AWS_REGION", region, why);
	if (err)
		return err;
	memset(s3, 0, sizeof *s3);
	s3->fs = fs;
	prefix = name + strcspn(name, "/");
	(void)snprintf(bucket, sizeof bucket, "%.*s", (int)(prefix - name), name);
	if (prefix[0] && prefix[1])
		(void)snprintf(s3->prefix, sizeof s3->prefix, "%s%s", prefix + 1,
			       prefix[strlen(prefix) - 1] == '/' ? "" : "/");
	(void)snprintf(s3->region, sizeof s3->region, "%s", either(region, "us-east-1"));
	(void)snprintf(s3->ca, sizeof s3->ca, "%s", either(c->network_mirror_ca, variable("AWS_CA_BUNDLE")));
	choose_credentials(s3, c);
	return set_url(s3, endpoint, c->s3_addressing, bucket, why);
}

/* --- credentials --- */

/* The values go into HTTP headers, so only visible ASCII is accepted. Other names are ignored. */
static int set_credential(struct gw_s3_credentials *to, const char *name, size_t name_n, const char *value, size_t n,
			  struct gw_diag *why)
{
	const struct {
		const char *name;
		char *p;
		size_t size;
	} fields[] = {{"aws_access_key_id", to->id, sizeof to->id},
		      {"aws_secret_access_key", to->secret, sizeof to->secret},
		      {"aws_session_token", to->token, sizeof to->token}};

	gw_utf8_trim(&name, &name_n);
	gw_utf8_trim(&value, &n);
	for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
		size_t visible = 0;

		if (strlen(fields[i].name) != name_n || strncasecmp(name, fields[i].name, name_n) != 0)
			continue;
		while (visible < n && value[visible] > ' ' && value[visible] <= '~')
			visible++;
		if (visible < n || n >= fields[i].size)
			return WRONG("%s must be at most %zu ASCII characters without spaces", fields[i].name,
				     fields[i].size - 1);
		memcpy(fields[i].p, value, n);
		fields[i].p[n] = 0;
	}
	return 0;
}

/* inih cannot read this file, because a session token is longer than its lines may be. */
int gw_s3_parse_credentials(struct gw_s3_credentials *out, const char *text, size_t n, const char *profile,
			    struct gw_diag *why)
{
	int inside = 0, err = 0;

	memset(out, 0, sizeof *out);
	for (size_t at = 0; !err && at < n;) {
		const char *line = text + at, *end = memchr(line, '\n', n - at), *mark;
		size_t len = end ? (size_t)(end - line) : n - at;

		at += len + 1;
		gw_utf8_trim(&line, &len);
		if (len && line[0] == '[' && (mark = memchr(line, ']', len)) != NULL) {
			len = (size_t)(mark - ++line);
			gw_utf8_trim(&line, &len);
			inside = len == strlen(profile) && !memcmp(line, profile, len);
		} else if (inside && (mark = memchr(line, '=', len)) != NULL) {
			size_t name_n = (size_t)(mark - line);

			err = set_credential(out, line, name_n, mark + 1, len - name_n - 1, why);
		}
	}
	if (!err && (!out->id[0] || !out->secret[0]))
		err = WRONG("expected a section [%s] with aws_access_key_id and aws_secret_access_key", profile);
	return err;
}

static int read_environment(struct gw_s3_credentials *out, struct gw_diag *why)
{
	static const char *const names[] = {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"};
	int err = 0;

	for (size_t i = 0; !err && i < sizeof names / sizeof *names; i++)
		err = set_credential(out, names[i], strlen(names[i]), variable(names[i]), strlen(variable(names[i])),
				     why);
	return err || out->secret[0] ? err : WRONG("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not");
}

static int read_open_file(struct gw_s3 *s3, struct gw_file *file, gw_s3_is_private *is_private, struct gw_diag *why)
{
	struct gw_stat st;
	char *text;
	int err = gw_fs_fstat(s3->fs, file, &st);

	if (err)
		return err;
	if (st.type != GW_FILE_REGULAR || st.size > FILE_MAX)
		return WRONG("expected a regular file of at most 1 MiB");
	if (!is_private(s3->file, st.mode))
		return WRONG("the file can be read by other users (mode %03o); restrict it with chmod 600",
			     st.mode & 0777);
	text = malloc(st.size + 1);
	if (!text)
		return GW_ENOMEM;
	err = gw_fs_pread(s3->fs, file, text, st.size, 0);
	if (!err)
		err = gw_s3_parse_credentials(&s3->credentials, text, st.size, s3->profile, why);
	explicit_bzero(text, st.size);
	free(text);
	return err;
}

static int read_file(struct gw_s3 *s3, gw_s3_is_private *is_private, struct gw_diag *why)
{
	struct gw_file *file;
	int err = gw_fs_open(s3->fs, s3->file, GW_OPEN_READ, &file);

	if (err)
		return WRONG("cannot read the credentials in %s: %s; set s3.credentials, or AWS_ACCESS_KEY_ID and "
			     "AWS_SECRET_ACCESS_KEY in the daemon's environment",
			     s3->file, gw_err_text(err));
	err = read_open_file(s3, file, is_private, why);
	gw_fs_close(s3->fs, file);
	return err ? gw_diag_wrap(why, GW_ECONFIG, "cannot use the credentials in %s", s3->file) : 0;
}

int gw_s3_refresh(struct gw_s3 *s3, uint64_t now_ns, gw_s3_is_private *is_private, struct gw_diag *why)
{
	int err;

	if (now_ns < s3->fresh_until_ns)
		return 0;
	err = s3->file[0] ? read_file(s3, is_private, why) : read_environment(&s3->credentials, why);
	s3->fresh_until_ns = err ? 0 : now_ns + FRESH_NS;
	return err;
}
