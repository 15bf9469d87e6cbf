/* `godwit up`: makes or joins a mesh, writes the configuration, and starts the daemon as the current user. */
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/num.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "tools/cli/host/precision_choice.h"
#include "tools/cli/keys/records.h"
#include "trust/name.h"
#include "trust/relay_kit.h"
#include "trust/token.h"

extern const struct cmd cmd_mesh_init, cmd_mesh_invite;

enum { PROBE_PAUSE_MS = 1000 };

/* A host that follows no policy relays all of them, and would begin to fetch an anchor before it has looked for a base.
 * It follows this one until a real one has been chosen. */
#define NO_POLICY_YET "not-chosen-yet"

static const struct opt opts[] = {
	{"publish", "POLICY,...", "be the trainer's host of a new mesh, and publish these policies"},
	{"precisions", "LIST",
	 "publish each version in these formats, such as bf16,fp8,nvfp4; the first is the checkpoint's"},
	{"join", "FILE", "be a serving host, and join with the token in FILE, or - for standard input"},
	{"relay", NULL, "be a relay for hosts that accept no connections; a new one needs --join and --advertise"},
	{"advertise", "HOST[:PORT]", "where other hosts reach this one; with PORT, it has only one port"},
	{"via", "HOST:PORT,...", "relays through which others reach the trainer's host; it makes their tokens"},
	{"region", "NAME", "region of this host (default: the token's, or \"default\")"},
	{"island", "NAME", "island of a serving host (default: the token's, or one of its own)"},
	{"policy", "NAME", "policy to serve (default: the mesh's only one)"},
	{"precision", "NAME", "precision to serve, or auto (default for a new host: the fastest that fits its GPUs)"},
	{"base", "MODEL",
	 "directory or Hugging Face name of the model that the run began with (default: look in the cache)"},
	{"name", "NAME", "name of this host (default: trainer, or the machine's name with --join)"},
	{"port", "N", "first of the three ports to listen at, or the only one (default: 7601, or the next free ones)"},
	{"cluster", "HOST[:PORT]", "where the trainer's nodes reach this host; writes the value for GODWIT_CLUSTER"},
	{"pool", "ADDRESS",
	 "offer one endpoint for all islands at this address, or this port of --cluster or loopback"},
	{"pool-allow", "LIST", "client addresses and networks that may use the pool without a token"},
	{"pool-root", "DIR", "directory below which the pool's update calls may name checkpoints"},
	{"timeout", "S",
	 "with --join, wait at most S seconds for the trainer's host (default: until the token expires)"},
	{"foreground", NULL, "stay in the foreground and log to standard error, as containers and batch jobs need"},
	{"json", NULL, "print the result as JSON"},
	{NULL, NULL, NULL},
};

struct up {
	struct host h;
	struct gw_token token;
	char token_text[GW_TOKEN_TEXT_MAX + 1]; /* empty if the daemon needs none */
	char relay_kit[GW_RELAY_TOKEN_MAX + 1]; /* the rest of a relay's token */
	struct gw_root root;
	uint64_t timeout_ns;
	char base[PATH_MAX];
	struct base_status base_status;
	int started;
	char old_address[GW_CONFIG_TEXT_MAX]; /* at which a trainer's host was reached before this command, or empty */
	int has_changed_machine;
	int has_chosen; /* its policy, in this command */
};

static int exists(const char *dir, const char *name)
{
	char path[PATH_MAX];

	return !access(host_path(path, dir, name), F_OK);
}

static int is_regular_file(const char *path)
{
	struct stat st;

	return !stat(path, &st) && S_ISREG(st.st_mode);
}

static int is_member(const struct host *h)
{
	char path[PATH_MAX];

	return !access(host_certificate(h, path), F_OK);
}

static int read_token(struct up *u, const char *path)
{
	struct args *a = u->h.a;
	const char *kit;
	size_t n = 0;
	const bool is_piped = !strcmp(path, "-");
	FILE *f;
	int err;

	if (strstr(path, "godwit-join-1:")) /* The message must not repeat it. */
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--join takes a file and not the token itself, which is a secret; save it in a "
				   "file, or pipe it to --join -");
	f = is_piped ? stdin : fopen(path, "re");
	if (!f)
		return gw_diag_set(&a->why, GW_ENOENT, "cannot read the token %s: %s", path, strerror(errno));
	(void)setvbuf(f, NULL, _IONBF, 0);
	n = fread(u->relay_kit, 1, GW_RELAY_TOKEN_MAX, f);
	u->relay_kit[n] = '\0';
	kit = strstr(u->relay_kit, GW_RELAY_KIT_PREFIX);
	n = gw_min_u64(kit ? (size_t)(kit - u->relay_kit) : n, GW_TOKEN_TEXT_MAX);
	memcpy(u->token_text, u->relay_kit, n);
	u->token_text[n] = '\0';
	memmove(u->relay_kit, kit ? kit : "", kit ? strlen(kit) + 1 : 1);
	err = ferror(f) ? gw_diag_set(&a->why, GW_EIO, "cannot read the token: %s", strerror(errno))
			: gw_token_parse(&u->token, u->token_text, n, &a->why);
	if (!is_piped)
		(void)fclose(f);
	return err ? gw_diag_wrap(&a->why, err, "%s", path) : 0;
}

/* --- the trainer's host --- */

static int make_keys(struct host *h)
{
	char *dir = h->keys;
	struct args init = {.cmd = &cmd_mesh_init, .fs = h->a->fs, .pos = &dir, .count = 1, .quiet = 1};

	arg_set(&init, "policy", arg_value(h->a, "publish"));
	arg_set(&init, "release-ttl", "365d");
	return cmd_call(h->a, &init);
}

static int check_policies(struct up *u, const char *list)
{
	struct host *h = &u->h;
	int err = record_newest_root(h->a, h->keys, &u->root);

	for (const char *p = list; !err && p; p = strchr(p, ',') ? strchr(p, ',') + 1 : NULL) {
		size_t n = strcspn(p, ",");
		uint32_t i = 0;

		while (i < u->root.release_count &&
		       (strlen(u->root.releases[i].policy) != n || strncmp(u->root.releases[i].policy, p, n) != 0))
			i++;
		if (i == u->root.release_count)
			err = gw_diag_set(&h->a->why, GW_EINVAL,
					  "the keys of %s are for the policy %s, not for %.*s; publish a new run of "
					  "that policy, or give --name to make a second mesh",
					  h->name, u->root.releases[0].policy, (int)n, p);
	}
	return err;
}

static int install_root(struct host *h)
{
	char path[PATH_MAX];
	uint8_t *p;
	size_t n;
	int err = record_read(h->a, host_path(path, h->keys, "root.v1"), GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	err = gw_publish_bytes(h->a->fs, host_path(path, h->cfg.host_state, "root"), 0, p, n, &h->a->why);
	free(p);
	return err;
}

/* The first host joins its own mesh with a token that names no other host. */
static int admit_self(struct up *u)
{
	struct host *h = &u->h;
	struct args invite = {.cmd = &cmd_mesh_invite, .fs = h->a->fs, .quiet = 1, .replace = 1};
	char path[PATH_MAX];
	int err = exists(h->cfg.host_state, "root") ? 0 : install_root(h);

	arg_set(&invite, "dir", h->keys);
	arg_set(&invite, "roles", "seed,relay,join");
	arg_set(&invite, "member-ttl", "365d");
	arg_set(&invite, "o", host_path(path, h->secrets, "own.token"));
	if (!err)
		err = cmd_call(h->a, &invite);
	if (!err)
		err = read_token(u, path);
	(void)unlink(path);
	if (err || (err = host_read_root(h, &u->root)))
		return err;
	u->token.root = u->root.id; /* The daemon expects the record that it began with, and not the newest. */
	u->token.root_version = u->root.version;
	return gw_token_format(&u->token, u->token_text, &h->a->why);
}

static const char *public_address(const struct gw_config *c)
{
	return c->network_shared_any[0] ? c->network_shared_any : c->network_control_region;
}

/* Only the islands that accept connections can be told of a new address. */
static void warn_of_move(const struct up *u, const char *token)
{
	const struct host *h = &u->h;

	if (!u->old_address[0] || !token[0] || relays_are_used(h))
		return;
	if (strcmp(u->old_address, public_address(&h->cfg)) != 0)
		(void)fprintf(
			stderr,
			"Warning: earlier hosts and tokens still look for this host at %s. Copy %s to each host that "
			"stays away, and run `godwit up --join FILE` there. A scaler needs a new token too. A DNS name "
			"in --advertise, or a relay, avoids this.\n",
			u->old_address, token);
	else if (u->has_changed_machine && !arg_value(h->a, "advertise"))
		(void)fprintf(stderr,
			      "Warning: %s last ran on another machine. Unless %s leads to this one, run `godwit up "
			      "--advertise HOST`.\n",
			      h->name, u->old_address);
}

static int check_precisions(struct host *h)
{
	struct gw_precision all[GW_PRECISIONS_MAX];
	const int err = gw_config_check_precisions(&h->cfg, &h->a->why);

	if (err || !arg_value(h->a, "precisions"))
		return err;
	if (gw_config_precisions(all, &h->cfg, h->cfg.publish_policy) == 1 && all->format[0] &&
	    strcmp(all->format, "bf16") != 0)
		(void)fprintf(stderr,
			      "Warning: nothing is converted to %s, which only names what you publish. To make it from "
			      "bf16, give --precisions bf16,%s.\n",
			      all->name, all->name);
	for (unsigned i = gw_config_precisions(all, &h->cfg, h->cfg.publish_policy); i--;)
		if (all[i].reference[0] && access(all[i].reference, R_OK))
			return gw_diag_set(&h->a->why, GW_EINVAL, "--precisions: cannot read %s: %s", all[i].reference,
					   strerror(errno));
	return 0;
}

static int configure_trainer(struct up *u)
{
	struct host *h = &u->h;
	const char *policies = arg_value(h->a, "publish");
	/* The keys of a host whose directory was deleted are made anew, like those of a new host. */
	const int lost_keys =
		policies && !is_member(h) && !strncmp(h->cfg.publish_release_key, h->keys, strlen(h->keys));
	const int needs_keys = host_is_new(h) || lost_keys;
	int err = policies ? HOST_SET(h, publish_policy, "%s", policies) : 0;

	memcpy(u->old_address, public_address(&h->cfg), sizeof u->old_address);
	u->has_changed_machine = !gw_home_is_here(h->name);
	if (!err && arg_value(h->a, "precisions"))
		err = HOST_SET(h, publish_precisions, "%s", arg_value(h->a, "precisions"));
	if (!err)
		err = check_precisions(h);
	if (!err)
		err = configure_network(h, "127.0.0.1");
	if (!err)
		err = host_make_state(h);
	if (!err)
		err = relays_configure(h);
	if (!err && needs_keys && !exists(h->secrets, "keys"))
		err = make_keys(h);
	if (!err && policies && exists(h->keys, "root.v1"))
		err = check_policies(u, policies);
	if (!err && needs_keys)
		err = HOST_SET(h, publish_release_key, "%s/release-%s.key", h->keys, u->root.releases[0].policy);
	if (!err && host_is_new(h))
		err = HOST_SET(h, trust_admission_key, "%s/admission.key", h->keys);
	if (!err && host_is_new(h)) /* It is the default, but not after a downgrade to 0.5.0. */
		err = HOST_SET(h, publish_non_finite, "refuse");
	return err;
}

/* --- a serving host --- */

/* Writing the token's addresses down also makes `up` restart a daemon whose trainer has moved. */
static int set_bootstrap(struct up *u)
{
	char list[GW_CONFIG_TEXT_MAX] = "";

	for (uint32_t i = 0; i < u->token.bootstrap_count; i++)
		if (strlen(list) + strlen(u->token.bootstraps[i].address) + 2 < sizeof list)
			(void)snprintf(list + strlen(list), sizeof list - strlen(list), "%s%s", i ? "," : "",
				       u->token.bootstraps[i].address);
	return HOST_SET(&u->h, network_bootstrap, "%s", list);
}

static int take_token(struct up *u, const char *path)
{
	struct host *h = &u->h;
	int err;

	if (is_member(h) && !host_is_new(h) && !strstr(path, "godwit-join-1:") && strcmp(path, "-") != 0 &&
	    access(path, F_OK)) {
		(void)fprintf(stderr, "%s does not exist, but %s is already a member and needs no token.\n", path,
			      h->name);
		return 0;
	}
	err = u->token_text[0] ? 0 : read_token(u, path);
	if (!err && u->relay_kit[0] && !h->cfg.network_relay)
		err = gw_diag_set(&h->a->why, GW_EINVAL, "%s is a relay's token; give --relay too", path);
	if (!err && !u->token.bootstrap_count && !u->relay_kit[0])
		err = gw_diag_set(
			&h->a->why, GW_EINVAL,
			"%s names no host to contact; make a token with `godwit mesh invite` on the trainer's host",
			path);
	if (!err && is_member(h))
		err = host_read_root(h, &u->root);
	if (!err && is_member(h) && !gw_digest_equal(&u->root.id, &u->token.root) &&
	    !host_knows_key(h, gw_signed_signer(u->token.delegation, u->token.delegation_bytes)))
		err = gw_diag_set(&h->a->why, GW_EEXIST,
				  "%s is a member of another mesh than the token's; give --name for a second host, or "
				  "delete this one with `godwit remove --name %s`",
				  h->name, h->name);
	return err ? err : set_bootstrap(u);
}

static int set_policy(struct host *h, const char *policy)
{
	const int err = strcmp(h->cfg.serve_relay, NO_POLICY_YET) ? 0 : HOST_SET(h, serve_relay, "%s", "");

	return err ? err : HOST_SET(h, serve_policy, "%s", policy);
}

static int configure_island(struct up *u)
{
	struct host *h = &u->h;
	const char *token = arg_value(h->a, "join"), *island = arg_value(h->a, "island"),
		   *policy = arg_value(h->a, "policy");
	char trainer[GW_CONFIG_TEXT_MAX], unique[GW_HOME_NAME + 8];
	int err = token ? take_token(u, token) : 0;

	/* Machines may have the same name, and the hosts of one island would wait for each other. */
	(void)snprintf(unique, sizeof unique, "%s-%04x", h->name, (unsigned)(gw_clock_wall_ns() / 1000 & 0xffff));
	if (!island && host_is_new(h))
		island = u->token.grant.island[0] ? u->token.grant.island : arg_value(h->a, "name") ? h->name : unique;
	if (!err && island)
		err = HOST_SET(h, host_island, "%s", island);
	if (!err && policy)
		err = set_policy(h, policy);
	else if (!err && host_is_new(h))
		err = HOST_SET(h, serve_relay, NO_POLICY_YET);
	return err ? err
		   : configure_network(h, is_loopback(host_of(trainer, u->token.bootstraps[0].address)) ? "127.0.0.1"
													: "");
}

/* Several relays must differ in health. */
static int name_relay(struct host *h)
{
	char name[GW_NAME_MAX + 1], host[GW_CONFIG_TEXT_MAX];
	const char *address = h->cfg.network_shared_any;

	(void)snprintf(name, sizeof name, "relay-%.50s-%u", host_of(host, address), port_of(address) & 0xffff);
	for (char *p = name; (p = strpbrk(p, "[]:%"));)
		*p = '_';
	return HOST_SET(h, host_name, "%s", name);
}

/* A relay follows no policy, so it stores no weights. */
static int configure_relay(struct up *u)
{
	struct host *h = &u->h;
	const char *token = arg_value(h->a, "join");
	int err = HOST_SET(h, network_relay, "yes");

	if (!err)
		err = HOST_SET(h, serve_relay, "none");
	if (!err && token)
		err = take_token(u, token);
	if (!err && host_is_new(h) && u->token.grant.roles & GW_ROLE_JOIN)
		err = HOST_SET(h, network_join, "0.0.0.0:1"); /* configure_network gives it its port. */
	if (!err)
		err = configure_network(h, "");
	if (!err && !h->cfg.network_shared_any[0])
		err = gw_diag_set(&h->a->why, GW_EINVAL, "a relay needs --advertise HOST:PORT");
	if (!err && host_is_new(h) && !arg_value(h->a, "name"))
		err = name_relay(h);
	return !err && u->relay_kit[0] && !is_member(h) ? relay_install_kit(h, u->relay_kit) : err;
}

/* The daemon refuses such a token without asking anybody, and gives the reason. */
static int is_token_unfit(const struct up *u)
{
	const struct gw_delegation *grant = &u->token.grant;
	const struct gw_config *c = &u->h.cfg;

	return gw_clock_wall_ns() >= grant->join_until_ns ||
	       (grant->region[0] && strcmp(grant->region, c->host_region) != 0) ||
	       (grant->island[0] && strcmp(grant->island, c->host_island) != 0);
}

/* A trainer's job that is started again may write a token with another address. */
static void reread_token(struct up *u, const char *path)
{
	struct up *fresh = strcmp(path, "-") != 0 && is_regular_file(path) ? calloc(1, sizeof *fresh) : NULL;
	struct args quiet = {.fs = u->h.a->fs};

	if (!fresh)
		return;
	fresh->h.a = &quiet;
	if (!read_token(fresh, path) && fresh->token.bootstrap_count) {
		u->token = fresh->token;
		memcpy(u->token_text, fresh->token_text, sizeof u->token_text);
	}
	gw_wipe(fresh, sizeof *fresh);
	free(fresh);
}

/* Nothing has been written yet and no lock is held, so a signal may end the command at any time. */
static int await_trainer(struct up *u, struct gw_diag *cause)
{
	struct args *a = u->h.a;
	const uint64_t began_ns = gw_clock_mono_ns();
	struct gw_diag shown = {""};

	do {
		if (gw_clock_mono_ns() - began_ns >= u->timeout_ns)
			return gw_diag_set(
				&a->why, GW_EUNREACH,
				"gave up waiting for the trainer's host or its relay at %s; run `godwit up` on the "
				"machine that has this address",
				cause->text);
		if (strcmp(shown.text, cause->text) != 0)
			(void)fprintf(stderr, "godwit: waiting for the trainer's host at %s, or for its relay there\n",
				      cause->text);
		shown = *cause;
		(void)poll(NULL, 0, PROBE_PAUSE_MS);
		reread_token(u, arg_value(a, "join"));
	} while (!is_token_unfit(u) && !trainer_answers(&u->token, cause));
	return 0;
}

/* The policies of a mesh are in its root record, which a host has only after it has joined. */
static int choose_policy(struct up *u)
{
	struct host *h = &u->h;
	const char *given = arg_value(h->a, "policy"), *precision = arg_value(h->a, "precision");
	const char *chosen = u->root.releases[0].policy;
	struct declared_precisions precisions;
	char names[256] = "";
	int err = host_read_root(h, &u->root), several = 0, known = 0;
	struct gw_root current = {0};

	(void)host_current_root(h->a->fs, &h->cfg, &current);
	record_precisions(&precisions, &current);
	for (unsigned i = 0; given && i < precisions.n; i++)
		known |= !strcmp(precisions.policy[i], given);
	for (uint32_t i = 0; !err && i < u->root.release_count; i++) {
		const char *policy = u->root.releases[i].policy;

		several |= strcmp(policy, u->root.releases[0].policy) != 0;
		known |= given && !strcmp(policy, given);
		if (!gw_name_listed(names, policy))
			(void)snprintf(names + strlen(names), sizeof names - strlen(names), "%s%s", i ? ", " : "",
				       policy);
	}
	if (!err && given && !known)
		(void)fprintf(stderr, "Warning: when this host joined, the mesh had no policy %s, only %s.\n", given,
			      names);
	if (!err && given)
		precision_settle(h);
	if (err || given)
		return err;
	if (precisions.n || (precision && strcmp(precision, "auto") != 0))
		err = precision_pick(h, &precisions, &chosen);
	else if (several)
		err = gw_diag_set(&h->a->why, GW_EINVAL, "the mesh has several policies (%s); choose one with --policy",
				  names);
	if (err && !h->cfg.serve_policy[0])
		(void)daemon_stop(h);
	if (!err)
		err = set_policy(h, chosen);
	u->has_chosen = 1;
	h->a->quiet = 1;
	return err ? err : daemon_apply(h, NULL, &u->started);
}

/* --- both --- */

static int check_options(struct args *a)
{
	static const char *const names[] = {"region", "island", "policy", "precision"};

	if (arg_value(a, "precision") && arg_value(a, "policy"))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "give either --precision or --policy, because a precision is a policy");
	if (arg_value(a, "publish") &&
	    (arg_value(a, "join") || arg_value(a, "island") || arg_value(a, "policy") || arg_value(a, "base")))
		return gw_diag_set(
			&a->why, GW_EINVAL,
			"--publish makes the trainer's host; run `godwit up --join` separately for a serving host");
	if (arg_flag(a, "relay") && (arg_value(a, "publish") || arg_value(a, "island") || arg_value(a, "policy")))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "a relay neither publishes nor serves; give --relay only with --join");
	if (arg_value(a, "via") && (arg_value(a, "join") || arg_flag(a, "relay")))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--via is for the trainer's host; other hosts find the relays themselves");
	for (const char *p = arg_value(a, "publish"); p; p = strchr(p, ',') ? strchr(p, ',') + 1 : NULL)
		if (!gw_name_ok(p, strcspn(p, ","), GW_POLICY_NAME_MAX))
			return gw_diag_set(&a->why, GW_EINVAL,
					   "--publish %s: not a valid name for a policy, which is a label of your "
					   "choice such as my-model; it may contain letters, digits, '.', '_' and '-'",
					   arg_value(a, "publish"));
	for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
		const char *name = arg_value(a, names[i]);

		if (name && !gw_name_ok(name, strlen(name), GW_NAME_MAX))
			return gw_diag_set(&a->why, GW_EINVAL,
					   "--%s %s: a name has 1 to %d letters, digits, '.', '_' or '-', and begins "
					   "with a letter or digit",
					   names[i], name, GW_NAME_MAX);
	}
	return 0;
}

static int has_options(const struct args *a)
{
	for (int i = 0; opts[i].name; i++)
		if (a->value[i])
			return 1;
	return 0;
}

/* Hosts of other machines that share the home directory are no candidates. */
static int check_one_mesh_here(struct args *a, const struct gw_home_hosts *all)
{
	struct gw_home_hosts here = {0};

	for (unsigned i = 0; i < all->n; i++)
		if (gw_home_is_here(all->name[i]))
			memcpy(here.name[here.n++], all->name[i], sizeof here.name[0]);
	return hosts_check_one_mesh(a, &here, CHOOSE_BY_NAME);
}

/* Only a command without any option may mean both the trainer's host and the serving one. */
static int choose_hosts(struct args *a, struct gw_home_hosts *out)
{
	const char *name = arg_value(a, "name")	  ? arg_value(a, "name")
			   : arg_flag(a, "relay") ? "relay"
			   : arg_value(a, "via") || arg_value(a, "publish") || arg_value(a, "pool") ||
					   arg_value(a, "pool-root") || arg_value(a, "pool-allow") ||
					   arg_value(a, "cluster") || arg_value(a, "precisions")
				   ? GW_HOME_TRAINER
				   : NULL;
	struct gw_home_hosts all;

	gw_home_list(GW_HOME_CONFIGURED, &all);
	if (!arg_value(a, "name") && !arg_value(a, "publish") && !arg_value(a, "join") && check_one_mesh_here(a, &all))
		return GW_EINVAL;
	if (name || arg_value(a, "join") || !all.n) {
		out->n = 1;
		gw_home_machine(out->name[0]);
		if (name && snprintf(out->name[0], sizeof out->name[0], "%s", name) >= GW_HOME_NAME)
			return gw_diag_set(&a->why, GW_EINVAL, "--name: a name has at most %d characters", GW_NAME_MAX);
		return 0;
	}
	*out = all;
	host_keep_defaults(out);
	return out->n == 1 || (out->n && !has_options(a)) ? 0 : host_ambiguous(a, &all, "choose one with --name");
}

static int configure(struct up *u)
{
	struct host *h = &u->h;
	struct args *a = h->a;
	const char *region = arg_value(a, "region");
	const int trains = host_is_new(h) ? arg_flag(a, "publish") : h->cfg.publish_policy[0] != 0;
	const int relays = arg_flag(a, "relay") || h->cfg.network_relay;
	const int moves = region && strcmp(region, h->cfg.host_region) != 0;
	int err;

	if (relays && (host_is_new(h) ? !arg_value(a, "join") : !h->cfg.network_relay))
		return gw_diag_set(
			&a->why, GW_EINVAL,
			"a relay needs a name of its own and --join FILE; `godwit up --via HOST:PORT` on the "
			"trainer's machine makes that token");
	if (host_is_new(h) && !trains && !arg_value(a, "join"))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "there is no host %s yet; give --publish POLICY on the trainer's machine, or --join "
				   "FILE on a serving one",
				   h->name);
	if (trains ? arg_flag(a, "join") : arg_flag(a, "publish"))
		return gw_diag_set(&a->why, GW_EINVAL, "%s is %s; give another --name", h->name,
				   trains ? "a trainer's host" : "a serving host");
	if ((!trains && arg_value(a, "precisions")) || ((trains || relays) && arg_value(a, "precision")))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--precisions is for the trainer's host, and --precision for a serving host");
	err = host_is_new(h) ? host_begin(h) : 0;
	if (!err)
		err = secrets_place(h);
	if (!err)
		err = trains ? configure_trainer(u) : relays ? configure_relay(u) : configure_island(u);
	if (!err)
		err = configure_cluster(h);
	if (!err)
		err = configure_pool(h);
	if (!err)
		err = base_configure(h, u->base);
	if (!region && host_is_new(h))
		region = u->token.grant.region[0] ? u->token.grant.region : relays ? "relay" : "default";
	if (!err && region)
		err = HOST_SET(h, host_region, "%s", region);
	return !err && trains && (moves || host_is_new(h) || !is_member(h)) ? admit_self(u) : err;
}

static void print_relays(json_t *relays)
{
	(void)printf("\nTo start a relay, copy its token to its machine and run:\n\n");
	for (void *at = json_object_iter(relays); at; at = json_object_iter_next(relays, at))
		(void)printf("    godwit up --relay --advertise %s --join %s\n", json_object_iter_key(at),
			     json_string_value(json_object_iter_value(at)));
}

static void print_trainer(const struct host *h, const char *token, json_t *relays)
{
	char name[GW_CONFIG_TEXT_MAX];

	if (!token[0])
		return;
	if (json_object_size(relays))
		print_relays(relays);
	else if (is_loopback(host_of(name, h->cfg.network_join)))
		(void)printf("\nOnly hosts on this machine can join, because %s is a loopback address.%s\n", name,
			     arg_value(h->a, "advertise") ? "" : " To admit others, add --advertise HOST.");
	else if (gw_config_has_one_port(&h->cfg))
		(void)printf("\nOther hosts must be able to reach %s, which must lead to %s here.\n",
			     h->cfg.network_shared_any, h->cfg.network_shared);
	else if (h->cfg.network_shared_any[0])
		(void)printf("\nOther hosts must be able to reach %s.\n", h->cfg.network_shared_any);
	else
		(void)printf("\nOther hosts must be able to reach %s at the TCP ports %u, %u and %u.\n",
			     host_of(name, h->cfg.network_control_region), port_of(h->cfg.network_control),
			     port_of(h->cfg.network_bulk), port_of(h->cfg.network_join));
	(void)printf("\nTo add a serving host, copy the token to it and run:\n\n"
		     "    godwit up --join %s --region REGION\n"
		     "    godwit serve vllm\n\n"
		     "Keep the token secret. It is valid for " INVITE_HOURS
		     " hours, and `godwit mesh invite` makes another.\n",
		     token);
}

static void print_island(const struct host *h, int is_default)
{
	if (!h->cfg.network_control_region[0] && !h->cfg.network_shared_any[0] &&
	    gw_config_is_wildcard(h->cfg.network_control))
		(void)printf("\nThis host only makes outgoing connections. With --advertise HOST, its region can fetch "
			     "from it too.\n");
	(void)printf("\nTo start an engine, run: godwit serve%s%s vllm [ARGUMENT…]\n", is_default ? "" : " --name ",
		     is_default ? "" : h->name);
}

static int print_result(const struct up *u, json_t *doc)
{
	base_status_add(doc, &u->base_status);
	return print_json(doc, &u->h.a->why);
}

static int report(struct up *u, json_t *relays)
{
	struct host *h = &u->h;
	const struct gw_config *c = &h->cfg;
	const char *policy = c->publish_policy[0] ? c->publish_policy : c->serve_policy;
	char token[PATH_MAX] = "", cluster[PATH_MAX] = "";
	int err = c->network_join[0] && exists(h->keys, "admission.key") ? invite_islands(h, token) : 0;
	const int is_default = is_default_host(h);

	if (!err && token[0])
		err = relays_invite(h, relays);
	if (!err)
		err = cluster_write(h, cluster);
	if (err)
		return gw_diag_wrap(&h->a->why, err, "%s is up, but no token could be made", h->name);
	warn_of_move(u, token);
	if (arg_flag(h->a, "json"))
		return print_result(
			u, json_pack("{s:O, s:s, s:s, s:s, s:o, s:o, s:o, s:o, s:i, s:b, s:s, s:s, s:o?, s:o?}",
				     "relay_tokens", relays, "name", h->name, "region", c->host_region, "policy",
				     policy, "config", json_clean(h->config), "state", json_clean(c->host_state), "run",
				     json_clean(c->host_run), "log", json_clean(h->log), "pid", daemon_pid(c->host_run),
				     "started", u->started, "monitor", c->monitor_listen, "pool", c->pool_listen,
				     "token", token[0] ? json_clean(token) : NULL, "cluster",
				     cluster[0] ? json_clean(cluster) : NULL));
	(void)printf("%s is %s in region %s, and %s %s.\n  configuration  %s\n  log            %s\n", h->name,
		     u->started ? "up" : "already up", c->host_region,
		     c->network_relay	    ? "relays at"
		     : c->publish_policy[0] ? "publishes"
					    : "serves",
		     c->network_relay ? c->network_shared_any : policy, h->config, h->log);
	if (c->monitor_listen[0])
		(void)printf("  status page    http://%s/\n", c->monitor_listen);
	if (c->pool_listen[0])
		(void)printf("  pool           %s%s%s%s\n", port_of(c->pool_listen) ? "http://" : "", c->pool_listen,
			     c->pool_token_file[0] ? ", with the token in " : "", c->pool_token_file);
	base_status_print(&u->base_status, "  base           ", "  disk           ");
	if (cluster[0])
		(void)printf("\nGive the trainer's nodes this secret value, or the file's path if they can read it:\n\n"
			     "    export GODWIT_CLUSTER=$(cat '%s')\n",
			     cluster);
	if (!is_default)
		(void)printf("\nThere are other hosts here, so give --name %s to reach this one.\n", h->name);
	if (c->publish_policy[0])
		print_trainer(h, token, relays);
	else if (!c->network_relay)
		print_island(h, is_default);
	return 0;
}

/* Other commands may choose ports during a wait, so the host is configured again after it. */
static int prepare(struct up *u, struct args *a, const char *name)
{
	struct host *h = &u->h;
	struct gw_diag cause = {""};
	int err = host_open_locked(h, a, name);

	u->timeout_ns = UINT64_MAX;
	if (!err)
		err = arg_duration(a, "timeout", &u->timeout_ns);
	if (!err)
		err = configure(u);
	if (err || !u->token.bootstrap_count || is_member(h) || is_token_unfit(u) || trainer_answers(&u->token, &cause))
		return err;
	host_close(h);
	err = await_trainer(u, &cause);
	if (!err)
		err = host_open_locked(h, a, name);
	return err ? err : configure(u);
}

/* In the foreground, the host waits for more room like for anything else, and logs why. */
static int await_base(struct up *u)
{
	int err = base_await(&u->h, &u->base_status);

	/* A host that has just joined has only now learnt the sizes of the precisions. */
	if (u->has_chosen && precision_is_outdone(&u->h, (struct engine_needs){0})) {
		u->h.a->why.text[0] = 0;
		err = precision_review(&u->h, (struct engine_needs){0});
		if (err)
			return err;
		err = base_await(&u->h, &u->base_status);
	}
	if (!err || !arg_flag(u->h.a, "foreground"))
		return err;
	u->h.a->why.text[0] = 0;
	return 0;
}

static void take_back_precisions(struct host *h)
{
	const struct gw_diag why = h->a->why;

	(void)precisions_declare(h);
	h->a->why = why;
}

static int bring_up(struct up *u, struct args *a, const char *name)
{
	struct host *h = &u->h;
	int err = prepare(u, a, name);
	json_t *relays = json_object();
	struct stat st;
	const off_t logged = !err && !stat(h->log, &st) ? st.st_size : 0;
	const int lacks_policy = !h->cfg.publish_policy[0] && !h->cfg.serve_policy[0] && h->cfg.host_island[0];

	if (!err)
		err = precisions_declare(h);
	if (!err) {
		h->upgrades = 1;
		h->joins_only = lacks_policy && u->token_text[0]; /* choose_policy starts the daemon. */
		err = daemon_apply(h, u->token_text[0] ? u->token_text : NULL, &u->started);
		h->joins_only = 0;
		if (err && !host_is_new(h)) /* The previous configuration is back. */
			take_back_precisions(h);
		crashes_show(a, h->cfg.host_state, &(uint64_t){0});
	}
	if (!err &&
	    (lacks_policy || arg_value(a, "precision") || (!h->cfg.publish_policy[0] && arg_value(a, "policy"))))
		err = choose_policy(u);
	if (!err)
		err = await_base(u);
	if (!err)
		err = report(u, relays);
	json_decref(relays);
	host_close(h);
	gw_wipe(u->token_text, sizeof u->token_text);
	gw_wipe(u->relay_kit, sizeof u->relay_kit);
	gw_token_wipe(&u->token);
	return err || !arg_flag(a, "foreground") ? err : foreground(a, name, h->log, logged);
}

static int run(struct args *a)
{
	struct gw_home_hosts hosts;
	struct up *u;
	int err = check_options(a);

	if (!err)
		err = choose_hosts(a, &hosts);
	if (!err)
		err = secrets_init();
	if (err)
		return err;
	u = calloc(1, sizeof *u);
	if (!u)
		return GW_ENOMEM;
	for (unsigned i = 0; !err && i < hosts.n; i++) {
		(void)printf("%s", i ? "\n" : "");
		err = base_resolve(a, u->base);
		if (!err)
			err = bring_up(u, a, hosts.name[i]);
		gw_wipe(u, sizeof *u);
	}
	free(u);
	return err;
}

const struct cmd cmd_up = {"up", "", "make or join a mesh, and start this user's daemon", 0, 0, opts, run};
