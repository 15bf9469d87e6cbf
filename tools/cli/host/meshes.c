/* Tells the meshes of one user's hosts apart, so that a command never guesses between two jobs. */
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "io/os/clock.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"
#include "trust/notices.h"

static const char *root_path(const struct gw_config *c, char out[PATH_MAX])
{
	return c->trust_root[0] ? c->trust_root : host_path(out, c->host_state, "root");
}

int host_read_root(const struct host *h, struct gw_root *out)
{
	char path[PATH_MAX];
	uint8_t *p;
	size_t n;
	int err = record_read(h->a, root_path(&h->cfg, path), GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	err = gw_root_open(p, n, NULL, out, &h->a->why);
	free(p);
	return err;
}

/* Like the daemon, it skips notices that are damaged. */
static int read_notices(struct gw_fs *fs, const struct gw_config *c, struct gw_notices **out)
{
	struct args quiet = {.fs = fs};
	struct gw_root root;
	char path[PATH_MAX];
	uint8_t *p;
	size_t n;
	int err = gw_trust_init();

	if (err || (err = record_read(&quiet, root_path(c, path), GW_ROOT_MAX, &p, &n)))
		return err;
	err = gw_root_open(p, n, NULL, &root, NULL);
	if (!err)
		err = gw_notices_new(out, &root, (struct gw_bytes){p, n});
	free(p);
	if (err || (err = record_read(&quiet, host_path(path, c->host_state, "notices"), GW_NOTICES_BYTES_MAX, &p, &n)))
		return err == GW_ENOENT ? 0 : err;
	(void)gw_notices_read(*out, gw_clock_wall_ns(), p, n, NULL);
	free(p);
	return 0;
}

int host_current_root(struct gw_fs *fs, const struct gw_config *c, struct gw_root *out)
{
	struct gw_notices *notices = NULL;
	const int err = read_notices(fs, c, &notices);

	if (!err)
		*out = *gw_notices_root(notices);
	gw_notices_free(notices);
	return err;
}

int host_store_notice(struct host *h, struct gw_bytes bytes)
{
	struct gw_notices *notices = NULL;
	struct gw_notice notice;
	char path[PATH_MAX];
	struct gw_wr w;
	int err = read_notices(h->a->fs, &h->cfg, &notices);

	gw_wr_init(&w, GW_NOTICES_BYTES_MAX);
	if (!err)
		err = gw_notice_open(gw_notices_root(notices), gw_clock_wall_ns(), bytes.p, bytes.n, &notice,
				     &h->a->why);
	if (!err)
		err = gw_notices_add(notices, &notice, bytes, &h->a->why);
	if (!err)
		err = gw_notices_write(notices, &w);
	if (!err)
		err = gw_publish_bytes(h->a->fs, host_path(path, h->cfg.host_state, "notices"), GW_PUBLISH_REPLACE, w.p,
				       w.n, &h->a->why);
	gw_wr_free(&w);
	gw_notices_free(notices);
	return err;
}

const char *served_model_name(struct gw_fs *fs, const struct gw_config *c, struct declared_precisions *all)
{
	struct gw_root root;

	if (host_current_root(fs, c, &root))
		return c->serve_policy;
	record_precisions(all, &root);
	for (unsigned i = 0; i < all->n; i++)
		if (!strcmp(all->policy[i], c->serve_policy))
			return all->policy[0];
	return c->serve_policy;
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

	return file_has_key(h, root_path(&h->cfg, path), pk) ||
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
