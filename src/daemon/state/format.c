#include "daemon/state/format.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/publish.h"
#include "daemon/state/identity.h"

#define PREFIX "godwit-state "
#define FORMAT "1"
static const char ours[] = PREFIX FORMAT "\n";
enum { FILE_MAX = 4096 };

static int judge(const char *path, const uint8_t *p, size_t n, struct gw_diag *why)
{
	char line[32] = "";
	const char *number = line + strlen(PREFIX);
	size_t digits;

	memcpy(line, p, gw_min_u64(n, sizeof line - 1));
	if (!strncmp(line, ours, strlen(ours)))
		return 0;
	digits = strspn(number, "0123456789");
	if (strncmp(line, PREFIX, strlen(PREFIX)) || !digits || number[0] == '0' || number[digits] != '\n')
		return gw_diag_set(why, GW_ECONFIG,
				   "%s is damaged; restore it from a backup, or remove it if no newer release of "
				   "Godwit has run on this host", path);
	return gw_diag_set(why, GW_ECONFIG,
			   "%s: a newer release of Godwit wrote state in format %.*s, but this release reads format " FORMAT
			   "; nothing was changed. Run the newer release again, or move the state directory away and "
			   "join the mesh again",
			   path, (int)digits, number);
}

int gw_format_check(struct gw_fs *fs, const char *state, struct gw_diag *why)
{
	char *path = gw_path_join(state, "format");
	uint8_t *p = NULL;
	struct gw_stat st;
	size_t n = 0;
	int err = path ? 0 : GW_ENOMEM;

	/* Who cannot look into the folder cannot start in it, and may still check a configuration. */
	if (!err && !gw_fs_stat(fs, path, &st)) {
		err = gw_identity_read_file(fs, path, FILE_MAX, &p, &n, why);
		err = err ? err : judge(path, p, n, why);
	}
	free(p);
	free(path);
	return err;
}

void gw_format_mark(struct gw_fs *fs, const char *state)
{
	char *path = gw_path_join(state, "format");
	struct gw_stat st;

	if (path && gw_fs_stat(fs, path, &st) == GW_ENOENT)
		(void)gw_publish_bytes(fs, path, GW_PUBLISH_REPLACE, ours, strlen(ours), NULL);
	free(path);
}
