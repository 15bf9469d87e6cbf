/* The bearer token that a gate or the pool asks of its clients. Only its digest is kept. */
#include <sodium.h>
#include <string.h>
#include <strings.h>

#include "base/utf8.h"
#include "daemon/front/token.h"
#include "gate/route.h"
#include "io/os/fs_os.h"

enum { TOKEN_MIN = 16, TOKEN_MAX = 4096 };

static int read_file(struct gw_fs *fs, const char *path, char text[TOKEN_MAX], size_t *n, struct gw_diag *why)
{
	struct gw_file *f;
	struct gw_stat st;
	int err = gw_fs_open(fs, path, GW_OPEN_READ, &f);

	if (err)
		return gw_diag_set(why, GW_ECONFIG, "cannot read %s: %s", path, gw_err_text(err));
	err = gw_fs_fstat(fs, f, &st);
	*n = !err && st.size <= TOKEN_MAX ? st.size : 0;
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

int gw_gate_token_read(struct gw_gate_token *t, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	char text[TOKEN_MAX];
	const char *p = text;
	size_t n = 0, plain = 0;
	int err = path[0] ? read_file(fs, path, text, &n, why) : 0;

	*t = (struct gw_gate_token){.is_set = path[0] != 0};
	gw_utf8_trim(&p, &n);
	while (plain < n && p[plain] > ' ' && p[plain] <= '~')
		plain++;
	if (!err && t->is_set && (plain < n || n < TOKEN_MIN))
		err = gw_diag_set(why, GW_ECONFIG,
				  "%s must hold one token of %d to %d characters without spaces; `openssl rand -hex "
				  "32` makes one",
				  path, TOKEN_MIN, TOKEN_MAX);
	if (!err && t->is_set)
		(void)crypto_generichash(t->digest, sizeof t->digest, (const uint8_t *)p, n, NULL, 0);
	sodium_memzero(text, sizeof text);
	return err;
}

int gw_gate_token_admits(const struct gw_gate_token *t, const struct gw_http_head *h)
{
	static const char scheme[] = "Bearer ";
	const struct gw_http_field *f;
	uint8_t digest[sizeof t->digest];
	size_t at = sizeof scheme - 1;

	if (!t->is_set || gw_route_is(h->target, "/livez") || gw_route_is(h->target, "/readyz") ||
	    gw_route_is(h->target, "/health"))
		return 1;
	f = gw_http_find(h, "authorization");
	if (!f || f->value.n < at || strncasecmp(f->value.p, scheme, at) != 0)
		return 0;
	while (at < f->value.n && f->value.p[at] == ' ')
		at++;
	(void)crypto_generichash(digest, sizeof digest, (const uint8_t *)f->value.p + at, f->value.n - at, NULL, 0);
	return !sodium_memcmp(digest, t->digest, sizeof digest);
}
