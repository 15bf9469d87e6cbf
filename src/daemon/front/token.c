#include "daemon/front/token.h"

#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/log.h"
#include "base/utf8.h"
#include "gate/route.h"
#include "io/os/files/fs_os.h"
#include "io/os/threads/background.h"

enum { READ_AGAIN_MS = 200 };

struct gw_token_reader {
	struct gw_fs *fs;
	char path[GW_CONFIG_TEXT_MAX];
	size_t min_bytes;
	int is_unreadable;
	struct gw_periodic thread;
	pthread_mutex_t lock; /* over the text */
	char text[GW_TOKEN_FILE_MAX + 1];
};

static int read_file(struct gw_fs *fs, const char *path, char text[GW_TOKEN_FILE_MAX], size_t *n, struct gw_diag *why)
{
	struct gw_file *f;
	struct gw_stat st;
	int err = gw_fs_open(fs, path, GW_OPEN_READ, &f);

	if (err)
		return gw_diag_set(why, GW_ECONFIG, "cannot read %s: %s", path, gw_err_text(err));
	err = gw_fs_fstat(fs, f, &st);
	*n = !err && st.size <= GW_TOKEN_FILE_MAX ? st.size : 0;
	if (!err)
		err = gw_fs_pread(fs, f, text, *n, 0);
	gw_fs_close(fs, f);
	if (err)
		return gw_diag_set(why, GW_ECONFIG, "cannot read %s: %s", path, gw_err_text(err));
	if (!gw_is_private(path, st.mode))
		return gw_diag_set(why, GW_ECONFIG,
				   "%s can be read by other users (mode %03o); restrict it with chmod 600", path,
				   st.mode & 0777);
	return 0;
}

/* After an error the token is as it was. */
static int read_token(struct gw_token_reader *t, struct gw_diag *why)
{
	char text[GW_TOKEN_FILE_MAX];
	const char *p = text;
	size_t n = 0, plain = 0;
	int err = read_file(t->fs, t->path, text, &n, why);

	gw_utf8_trim(&p, &n);
	while (!err && plain < n && p[plain] > ' ' && p[plain] <= '~')
		plain++;
	if (!err && (plain < n || n < t->min_bytes))
		err = gw_diag_set(why, GW_ECONFIG,
				  "%s must hold one token of %zu to %d characters without spaces; `openssl rand -hex "
				  "32` makes one",
				  t->path, t->min_bytes, GW_TOKEN_FILE_MAX);
	pthread_mutex_lock(&t->lock);
	if (!err)
		(void)snprintf(t->text, sizeof t->text, "%.*s", (int)n, p);
	pthread_mutex_unlock(&t->lock);
	sodium_memzero(text, sizeof text);
	return err;
}

/* Reading is as cheap as watching, and also notices a mounted secret whose symbolic link was replaced. */
static void read_again(void *ctx)
{
	struct gw_token_reader *t = ctx;
	struct gw_diag why = {""};
	const int err = read_token(t, &why);

	if (err && !t->is_unreadable)
		GW_LOG(token_unreadable, "error", why.text, NULL);
	t->is_unreadable = err != 0;
}

int gw_token_file_open(struct gw_token_file *t, struct gw_fs *fs, const char *path, size_t min_bytes,
		       struct gw_diag *why)
{
	int err;

	*t = (struct gw_token_file){.reader = path[0] ? malloc(sizeof *t->reader) : NULL};
	if (!t->reader)
		return path[0] ? GW_ENOMEM : 0;
	*t->reader = (struct gw_token_reader){.fs = fs, .min_bytes = min_bytes, .lock = PTHREAD_MUTEX_INITIALIZER};
	(void)snprintf(t->path, sizeof t->path, "%s", path);
	memcpy(t->reader->path, t->path, sizeof t->path);
	err = read_token(t->reader, why);
	if (!err)
		err = gw_periodic_start(&t->reader->thread, "gw-token", READ_AGAIN_MS, read_again, t->reader);
	if (err)
		gw_token_file_close(t);
	return err;
}

void gw_token_file_close(struct gw_token_file *t)
{
	if (!t->reader)
		return;
	gw_periodic_stop(&t->reader->thread);
	sodium_memzero(t->reader, sizeof *t->reader);
	free(t->reader);
	t->reader = NULL;
}

const char *gw_token_file_text(struct gw_token_file *t)
{
	if (!t->reader)
		return NULL;
	pthread_mutex_lock(&t->reader->lock);
	memcpy(t->text, t->reader->text, strlen(t->reader->text) + 1);
	pthread_mutex_unlock(&t->reader->lock);
	return t->text;
}

/* Digests are compared, so that the time does not tell the token's length either. */
static int has_token(const struct gw_http_head *h, const char *token)
{
	static const char scheme[] = "Bearer ";
	const struct gw_http_field *f = gw_http_find(h, "authorization");
	uint8_t given[32], wanted[32];
	size_t at = sizeof scheme - 1;

	if (!f || f->value.n < at || strncasecmp(f->value.p, scheme, at) != 0)
		return 0;
	while (at < f->value.n && f->value.p[at] == ' ')
		at++;
	(void)crypto_generichash(given, sizeof given, (const uint8_t *)f->value.p + at, f->value.n - at, NULL, 0);
	(void)crypto_generichash(wanted, sizeof wanted, (const uint8_t *)token, strlen(token), NULL, 0);
	return !sodium_memcmp(given, wanted, sizeof given);
}

int gw_access_admits(struct gw_access *a, int is_listed, const struct gw_http_head *h)
{
	if (is_listed || gw_route_is(h->target, "/livez") || gw_route_is(h->target, "/readyz") ||
	    gw_route_is(h->target, "/health"))
		return 1;
	return a->token.path[0] && has_token(h, gw_token_file_text(&a->token));
}
