#include "base/refusal.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/utf8.h"

enum { POINTER_MAX = 1024 }; /* bytes, by the specification of Git LFS */

int (*gw_user_name)(char *out, size_t cap, uint32_t uid);

const char *gw_user_text(char out[GW_USER_TEXT], uint32_t uid)
{
	char name[33];

	if (gw_user_name && gw_user_name(name, sizeof name, uid))
		(void)snprintf(out, GW_USER_TEXT, "user %s (uid %u)", name, (unsigned)uid);
	else
		(void)snprintf(out, GW_USER_TEXT, "uid %u", (unsigned)uid);
	return out;
}

static int ends_with(const char *text, const char *end)
{
	size_t n = strlen(text), m = strlen(end);

	return n >= m && !strcmp(text + n - m, end);
}

void gw_diag_name_user(struct gw_diag *why)
{
	size_t n = strlen(why->text);
	char user[GW_USER_TEXT];

	if (ends_with(why->text, gw_err_text(GW_EACCESS)) || ends_with(why->text, strerror(EACCES)))
		(void)snprintf(why->text + n, sizeof why->text - n,
			       " for %s; check the owner and mode of the path and its directories, and whether it is "
			       "mounted read-only",
			       gw_user_text(user, geteuid()));
}

static int begins_with(const char *text, size_t n, const char *start)
{
	return n > strlen(start) && !memcmp(text, start, strlen(start));
}

int gw_refuse_pointer(struct gw_diag *why, int err, const char *path, const void *p, size_t n)
{
	const char *text = p;

	if (n > POINTER_MAX)
		return 0;
	gw_utf8_trim(&text, &n);
	if (begins_with(text, n, "version https://git-lfs.github.com/spec/"))
		return gw_diag_set(why, err,
				   "%s is a Git LFS pointer, not the file itself; run `git lfs pull` in its repository",
				   path);
	if (begins_with(text, n, "/annex/objects/"))
		return gw_diag_set(
			why, err,
			"%s is a git-annex pointer, not the file itself; run `git annex get` in its repository", path);
	return 0;
}
