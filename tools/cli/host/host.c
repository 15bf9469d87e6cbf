#include "tools/cli/host/host.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/publish.h"
#include "config/edit.h"
#include "io/os/files/lock.h"
#include "tools/cli/keys/records.h"
#include "trust/name.h"

static const char heading[] =
	"# Written by `godwit up`. You may edit this file; `godwit help config` describes all keys.\n"
	"# Run `godwit up --name NAME` to apply your changes. It changes only the keys that its options stand for.\n";

const char *host_path(char out[PATH_MAX], const char *dir, const char *name)
{
	if (snprintf(out, PATH_MAX, "%s/%s", dir, name) >= PATH_MAX)
		out[0] = 0;
	return out;
}

static int cannot(struct args *a, const char *what, const char *path)
{
	int code = errno;

	return gw_diag_set(&a->why, gw_err_from_errno(code), "cannot %s %s: %s", what, path, strerror(code));
}

static int make_dirs(struct args *a, const char *path)
{
	char above[PATH_MAX] = "";

	for (size_t i = 0; path[i] && i + 1 < sizeof above; i++) {
		above[i] = path[i];
		if ((!path[i + 1] || path[i + 1] == '/') && access(above, F_OK) && mkdir(above, 0700) &&
		    errno != EEXIST)
			return cannot(a, "create the directory", above);
	}
	return 0;
}

static int find_dir(struct args *a, enum gw_home_kind kind, char out[PATH_MAX])
{
	if (gw_home_dir(kind, out))
		return gw_diag_set(&a->why, GW_ECONFIG,
				   "this user has no home directory; set HOME, or XDG_STATE_HOME and XDG_CONFIG_HOME");
	return 0;
}

static int parse(struct host *h)
{
	return gw_config_parse(&h->cfg, (const char *)h->text.p, h->text.n, h->config, &h->a->why);
}

static int read_config(struct host *h)
{
	uint8_t *p;
	size_t n;
	int err;

	gw_config_defaults(&h->cfg);
	if (access(h->config, F_OK) && errno == ENOENT)
		return 0;
	err = record_read(h->a, h->config, GW_CONFIG_FILE_MAX, &p, &n);
	if (err)
		return err;
	gw_wr_bytes(&h->saved, p, n);
	gw_wr_bytes(&h->text, p, n);
	free(p);
	return h->saved.err || h->text.err ? GW_ENOMEM : parse(h);
}

static int lock(struct host *h, const char *state, const char *name)
{
	char file[GW_HOME_NAME + 8], path[PATH_MAX];
	struct gw_diag why;
	int fd, err;

	(void)snprintf(file, sizeof file, ".%s.lock", name);
	fd = open(host_path(path, state, file), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
	if (fd < 0)
		return cannot(h->a, "write", path);
	(void)close(fd);
	err = gw_lock_path(path, 1, &h->lock, &h->a->why);
	if (err)
		return err;
	(void)snprintf(file, sizeof file, ".%s.claim", name);
	do {
		why.text[0] = 0;
		err = gw_claim_take(&h->claim, host_path(path, state, file), &why);
	} while (err == GW_ESTATE);
	/* A full disk must not keep a daemon from being stopped. */
	return !err || err == GW_ENOSPACE ? 0 : gw_diag_set(&h->a->why, err, "%s", why.text);
}

static int open_host(struct host *h, struct args *a, const char *name, int locked)
{
	char state[PATH_MAX];
	const char *moved;
	int err;

	memset(h, 0, sizeof *h);
	h->a = a;
	h->lock = -1;
	gw_wr_init(&h->saved, GW_CONFIG_FILE_MAX);
	gw_wr_init(&h->text, GW_CONFIG_FILE_MAX);
	if (!gw_name_ok(name, strlen(name), GW_NAME_MAX))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--name %s: a name has 1 to %d letters, digits, '.', '_' or '-', and begins with a "
				   "letter or digit",
				   name, GW_NAME_MAX);
	err = find_dir(a, GW_HOME_STATE, state);
	if (!err)
		err = find_dir(a, GW_HOME_CONFIG, h->config);
	if (!err && locked)
		err = make_dirs(a, state);
	if (!err && locked)
		err = lock(h, state, name);
	if (err)
		return err;

	(void)snprintf(h->name, sizeof h->name, "%s", name);
	(void)gw_home_config(name, h->config);
	(void)host_path(h->dir, state, name);
	(void)host_path(h->log, h->dir, "godwitd.log");
	err = read_config(h);
	moved = strstr(h->cfg.host_identity, "/" SECRETS_PREFIX);
	memcpy(h->secrets, h->dir, sizeof h->secrets);
	if (moved && (moved = strchr(moved + 1, '/')))
		(void)snprintf(h->secrets, sizeof h->secrets, "%.*s", (int)(moved - h->cfg.host_identity),
			       h->cfg.host_identity);
	(void)host_path(h->keys, h->secrets, "keys");
	if (!err && locked)
		host_tighten(h, host_is_new(h) ? NULL : h->cfg.host_state);
	return err;
}

int host_open(struct host *h, struct args *a, const char *name)
{
	return open_host(h, a, name, 0);
}

int host_open_locked(struct host *h, struct args *a, const char *name)
{
	return open_host(h, a, name, 1);
}

void host_close(struct host *h)
{
	gw_claim_release(h->claim);
	h->claim = NULL;
	if (h->lock >= 0)
		(void)close(h->lock);
	h->lock = -1;
	while (h->reserved_count)
		(void)close(h->reserved[--h->reserved_count]);
	gw_wr_free(&h->saved);
	gw_wr_free(&h->text);
}

int host_is_new(const struct host *h)
{
	return !h->saved.n;
}

int host_set(struct host *h, unsigned key, const char *fmt, ...)
{
	const struct gw_config_key *k = &gw_config_keys[key];
	char value[PATH_MAX], now[32];
	va_list ap;
	int err;

	va_start(ap, fmt);
	(void)vsnprintf(value, sizeof value, fmt, ap);
	va_end(ap);
	if (!host_is_new(h) && !strcmp(gw_config_get(now, &h->cfg, k), value))
		return 0;
	err = gw_config_set(&h->cfg, k, k->name, value, &h->a->why);
	if (!err && gw_config_edit(&h->text, k, value))
		err = gw_diag_set(&h->a->why, GW_EINVAL, "%s.%s: the value must be one line of UTF-8", k->section,
				  k->name);
	return err;
}

void host_short_run(const struct host *h, char out[PATH_MAX])
{
	uint32_t hash = 0;

	for (const char *p = h->dir; *p; p++)
		hash = hash * 31 + (unsigned char)*p;
	(void)snprintf(out, PATH_MAX, "/tmp/godwit-%u-%08x", (unsigned)geteuid(), hash);
}

const char *host_certificate(const struct host *h, char out[PATH_MAX])
{
	return h->cfg.trust_certificate[0] ? h->cfg.trust_certificate : host_path(out, h->cfg.host_state, "member");
}

int host_make_state(struct host *h)
{
	return make_dirs(h->a, h->cfg.host_state);
}

int host_begin(struct host *h)
{
	char run[PATH_MAX];
	int err;

	if (strlen(h->dir) + sizeof "/keys/admission.key" > gw_config_keys[GW_CONFIG_KEY_host_state].max)
		return gw_diag_set(&h->a->why, GW_ECONFIG,
				   "the path %s is too long; set XDG_STATE_HOME to a shorter one", h->dir);
	if (strlen(host_path(run, h->dir, "sockets")) > gw_config_keys[GW_CONFIG_KEY_host_run].max)
		host_short_run(h, run);
	gw_wr_bytes(&h->text, heading, sizeof heading - 1);
	err = HOST_SET(h, host_name, "%s", h->name);
	if (!err)
		err = HOST_SET(h, host_state, "%s/state", h->dir);
	if (!err)
		err = HOST_SET(h, host_run, "%s", run);
	return err;
}

static int link_run(struct host *h)
{
	const char *run = h->cfg.host_run;
	const char *policies = h->cfg.publish_policy[0] ? h->cfg.publish_policy : h->cfg.serve_policy;
	char path[PATH_MAX], machine[GW_HOME_NAME];
	struct stat st;
	int err = make_dirs(h->a, h->dir);

	if (!err && run[0] != '/')
		err = gw_diag_set(&h->a->why, GW_ECONFIG, "%s: host.run must be an absolute path", h->config);
	if (!err)
		err = make_dirs(h->a, run);
	host_short_run(h, path);
	if (!err && !strcmp(run, path) && (lstat(run, &st) || !S_ISDIR(st.st_mode) || st.st_uid != geteuid()))
		err = gw_diag_set(&h->a->why, GW_EACCESS, "%s belongs to another user; change host.run in %s", run,
				  h->config);
	if (!err && !gw_home_is_here(h->name)) /* A frozen machine may still hold the lock. */
		(void)unlink(host_path(path, run, GW_HOME_SUPERVISOR));
	gw_home_machine(machine);
	if (!err)
		err = gw_publish_link(h->a->fs, machine, host_path(path, h->dir, "machine"), &h->a->why);
	if (!err)
		err = gw_publish_link(h->a->fs, policies[0] ? policies : ",", host_path(path, h->dir, "policies"),
				      &h->a->why);
	return err ? err : gw_publish_link(h->a->fs, run, host_path(path, h->dir, "run"), &h->a->why);
}

static int is_changed(const struct host *h)
{
	return h->text.n != h->saved.n || (h->text.n && memcmp(h->text.p, h->saved.p, h->text.n) != 0);
}

/* Writes through a symbolic link, since people keep their configuration files elsewhere that way. */
static int write_config(struct host *h)
{
	char dir[PATH_MAX], real[PATH_MAX];
	int err = find_dir(h->a, GW_HOME_CONFIG, dir);

	if (!err)
		err = make_dirs(h->a, dir);
	return err ? err
		   : gw_publish_bytes(h->a->fs, realpath(h->config, real) ? real : h->config, GW_PUBLISH_REPLACE,
				      h->text.p, h->text.n, &h->a->why);
}

int host_save(struct host *h)
{
	int err = parse(h);

	if (!err)
		err = link_run(h);
	return err || !is_changed(h) ? err : write_config(h);
}

int host_restore(struct host *h)
{
	int changed = is_changed(h), err;

	if (host_is_new(h))
		return unlink(h->config) && errno != ENOENT ? cannot(h->a, "remove", h->config) : 0;
	h->text.n = 0;
	gw_wr_bytes(&h->text, h->saved.p, h->saved.n);
	err = parse(h);
	return err || !changed ? err : write_config(h);
}

void host_keep_defaults(struct gw_home_hosts *hosts)
{
	char machine[GW_HOME_NAME];
	unsigned kept = 0;

	gw_home_machine(machine);
	if (hosts->n == 1)
		return;
	for (unsigned i = 0; i < hosts->n; i++)
		if ((!strcmp(hosts->name[i], machine) || !strcmp(hosts->name[i], GW_HOME_TRAINER)) &&
		    gw_home_is_here(hosts->name[i]))
			memmove(hosts->name[kept++], hosts->name[i], sizeof hosts->name[0]);
	hosts->n = kept;
}

int host_is_listed(unsigned filter, const char *name)
{
	struct gw_home_hosts hosts;

	gw_home_list(filter, &hosts);
	for (unsigned i = 0; i < hosts.n; i++)
		if (!strcmp(hosts.name[i], name))
			return 1;
	return 0;
}

int host_check_name(struct args *a, const char *name)
{
	if (host_is_listed(GW_HOME_CONFIGURED, name) || host_is_listed(GW_HOME_RUNNING, name) ||
	    host_is_listed(GW_HOME_WITH_KEYS, name))
		return 0;
	return gw_diag_set(&a->why, GW_ENOENT, "`godwit up` has made no host named %s", name);
}

int host_ambiguous(struct args *a, const struct gw_home_hosts *hosts, const char *remedy)
{
	char names[256] = "";

	for (unsigned i = 0; i < hosts->n; i++)
		(void)snprintf(names + strlen(names), sizeof names - strlen(names), "%s%s", i ? ", " : "",
			       hosts->name[i]);
	return gw_diag_set(&a->why, GW_EINVAL, "there are several hosts here (%s); %s", names, remedy);
}
