/* Tells the meshes of one user's hosts apart, so that a command never guesses between two jobs. */
#include <stdlib.h>
#include <string.h>

#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"
#include "trust/notices.h"

static const char *root_path(const struct host *h, char out[PATH_MAX])
{
	return h->cfg.trust_root[0] ? h->cfg.trust_root : host_path(out, h->cfg.host_state, "root");
}

int host_read_root(const struct host *h, struct gw_root *out)
{
	char path[PATH_MAX];
	uint8_t *p;
	size_t n;
	int err = record_read(h->a, root_path(h, path), GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	err = gw_root_open(p, n, NULL, out, &h->a->why);
	free(p);
	return err;
}

static int file_has_key(const struct host *h, const char *path, const uint8_t pk[32])
{
	struct args quiet = {.fs = h->a->fs};
	uint8_t *p;
	size_t n;
	int found;

	if (record_read(&quiet, path, GW_NOTICES_BYTES_MAX, &p, &n))
		return 0;
	found = memmem(p, n, pk, 32) != NULL;
	free(p);
	return found;
}

/* A host has the root record with which it joined in one file, and all later ones among its notices. */
int host_knows_key(const struct host *h, const uint8_t pk[32])
{
	char path[PATH_MAX];

	return file_has_key(h, root_path(h, path), pk) ||
	       file_has_key(h, host_path(path, h->cfg.host_state, "notices"), pk);
}

static int is_same_mesh(const struct host *h, const struct host *other)
{
	struct gw_root root;

	return (!host_read_root(other, &root) && host_knows_key(h, root.keys[0])) ||
	       (!host_read_root(h, &root) && host_knows_key(other, root.keys[0]));
}

/* A file with an error in it must not keep `godwit down` or `godwit doctor` from working. */
static int open_member(struct host *h, struct args *quiet, const char *name)
{
	struct gw_root root;

	if (host_open(h, quiet, name) || host_is_new(h)) {
		gw_config_defaults(&h->cfg);
		if (HOST_SET(h, host_state, "%s/state", h->dir))
			return 0;
	}
	return !host_read_root(h, &root);
}

int hosts_check_one_mesh(struct args *a, const struct gw_home_hosts *hosts, const char *remedy)
{
	struct args quiet = {.fs = a->fs};
	struct gw_home_hosts meshes = {0};
	struct host h, other;

	for (unsigned i = 0; hosts->n > 1 && !gw_trust_init() && i < hosts->n; i++) {
		int is_known = !open_member(&h, &quiet, hosts->name[i]);

		for (unsigned j = 0; !is_known && j < meshes.n; j++) {
			is_known = open_member(&other, &quiet, meshes.name[j]) && is_same_mesh(&h, &other);
			/* People know a mesh by its trainer's host. */
			if (is_known && h.cfg.publish_policy[0])
				memcpy(meshes.name[j], hosts->name[i], GW_HOME_NAME);
			host_close(&other);
		}
		if (!is_known)
			memcpy(meshes.name[meshes.n++], hosts->name[i], GW_HOME_NAME);
		host_close(&h);
	}
	return meshes.n > 1 ? gw_home_refuse(&meshes, remedy, &a->why) : 0;
}

void hosts_keep_mesh_of(struct args *a, struct gw_home_hosts *hosts, const char *name)
{
	struct args quiet = {.fs = a->fs};
	struct host h, other;
	const int is_member = open_member(&h, &quiet, name);
	unsigned kept = 0;

	for (unsigned i = 0; i < hosts->n; i++) {
		if ((open_member(&other, &quiet, hosts->name[i]) && is_member && is_same_mesh(&h, &other)) ||
		    !strcmp(other.name, h.name))
			memmove(hosts->name[kept++], hosts->name[i], GW_HOME_NAME);
		host_close(&other);
	}
	host_close(&h);
	hosts->n = kept;
}
