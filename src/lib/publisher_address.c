#include "lib/publisher_address.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "io/os/files/home.h"

#define SYSTEM_RUN "/run/godwit"
#define SYSTEM_CONFIG "/etc/godwit/godwit.conf"
#define CHOOSE_MESH "give a host's name as the option daemon, or its directory in GODWIT_RUN" GW_HOME_OR_STOP
#define PASS_CLUSTER                                                                                                   \
	"give every worker the GODWIT_CLUSTER that `godwit up --cluster HOST` writes there (in Ray, through the "      \
	"env_vars of runtime_env)"

static int is_set(const char *text)
{
	return text && text[0];
}

/* A directory of the same name comes first. */
static int may_name_host(const char *daemon)
{
	return !strchr(daemon, '/') && access(daemon, F_OK) != 0;
}

static void use(struct gw_put_address *out, const char *daemon)
{
	(void)snprintf(out->daemon, sizeof out->daemon, "%s", daemon);
}

static int has_file(const char *directory, const char *name)
{
	char path[PATH_MAX];

	return snprintf(path, sizeof path, "%s/%s", directory, name) < PATH_MAX && !access(path, F_OK);
}

static int is_run_of(const char *host, const char *daemon)
{
	char run[PATH_MAX];

	return !gw_home_linked_run(host, run) && !strcmp(run, daemon);
}

/* A trainer's daemon may have only one of its sockets while it starts, but its host has keys. */
static int only_serves(const char *daemon)
{
	struct gw_home_hosts trainers;

	if (has_file(daemon, "publish.sock") || !has_file(daemon, "control.sock"))
		return 0;
	gw_home_list(GW_HOME_WITH_KEYS, &trainers);
	for (unsigned i = 0; i < trainers.n; i++)
		if (is_run_of(trainers.name[i], daemon))
			return 0;
	return 1;
}

void gw_put_address_find(struct gw_put_address *out, const struct godwit_publisher_info *info)
{
	const char *run = getenv("GODWIT_RUN");

	*out = (struct gw_put_address){.is_local = !is_set(info->secret)};
	if (info->daemon) {
		const int may_be_host = out->is_local && may_name_host(info->daemon);

		if (!may_be_host || gw_home_linked_run(info->daemon, out->daemon))
			use(out, info->daemon);
	} else if (is_set(run)) {
		use(out, run);
	} else if (gw_home_publisher(info->policy, CHOOSE_MESH, out->daemon, &out->ambiguity)) {
		use(out, SYSTEM_RUN);
		out->is_default = 1;
	}
	out->only_serves = out->is_local && only_serves(out->daemon);
}

/* --- Remedies --- */

/* Returns the host of `godwit up` that the publisher would use if it ran, or NULL. A home directory may be shared, so
 * a host that has last run on another machine does not count. */
static const char *find_stopped_host(const struct gw_put_address *address, struct gw_home_hosts *hosts)
{
	/* Only a trainer's host has keys. */
	gw_home_list(address->is_default ? GW_HOME_WITH_KEYS : GW_HOME_CONFIGURED, hosts);
	for (unsigned i = 0; i < hosts->n; i++) {
		if (!gw_home_is_here(hosts->name[i]))
			continue;
		if (address->is_default || is_run_of(hosts->name[i], address->daemon))
			return hosts->name[i];
	}
	return NULL;
}

static int has_hosts(struct gw_home_hosts *hosts)
{
	gw_home_list(GW_HOME_CONFIGURED, hosts);
	return hosts->n > 0;
}

static void advise_local(const struct gw_put_address *address, int cause, struct gw_diag *remedy)
{
	struct gw_home_hosts hosts;
	const char *stopped = find_stopped_host(address, &hosts);

	if (cause == GW_EACCESS) {
		(void)gw_diag_set(remedy, 0,
				  "run the trainer as the daemon's user, or in its group with publish.group set");
	} else if (cause == GW_ETIMEOUT) {
		(void)gw_diag_set(remedy, 0, "the daemon runs but does not answer; `godwit doctor` may show why");
	} else if (address->only_serves) {
		(void)gw_diag_set(
			remedy, 0,
			"that daemon publishes nothing; if the trainer's daemon is on another machine, " PASS_CLUSTER
			", and otherwise set its publish.policy");
	} else if (stopped) {
		(void)gw_diag_set(remedy, 0,
				  "`godwit up --name %s` starts this machine's daemon again; if the job's daemon is on "
				  "another machine, " PASS_CLUSTER,
				  stopped);
	} else if (!address->is_default) {
		(void)gw_diag_set(remedy, 0,
				  "check that godwitd runs with that socket directory; if it is on another "
				  "machine, " PASS_CLUSTER);
	} else if (is_set(getenv("GODWIT_CLUSTER"))) {
		(void)gw_diag_set(
			remedy, 0,
			"GODWIT_CLUSTER is set, but this publisher was not made with it; in Python, leave out "
			"the option cluster, and in C, give the daemon's publish.listen and publish.secret as "
			"the options daemon and secret");
	} else if (!access(SYSTEM_CONFIG, F_OK)) {
		(void)gw_diag_set(
			remedy, 0,
			"GODWIT_CLUSTER is not set in this process; if the daemon is on another machine, " PASS_CLUSTER
			", and otherwise start this machine's with `systemctl start godwitd`");
	} else {
		(void)gw_diag_set(
			remedy, 0,
			"GODWIT_CLUSTER is not set in this process, and no daemon publishes on this machine; if "
			"one runs on another, " PASS_CLUSTER "%s",
			has_hosts(&hosts) ? "" : "; if there is no mesh yet, see `godwit help up`");
	}
}

void gw_put_address_remedy(const struct gw_put_address *address, int cause, struct gw_diag *remedy)
{
	if (address->is_local) {
		advise_local(address, cause, remedy);
		return;
	}
	(void)gw_diag_set(remedy, 0,
			  "check that the daemon runs, that the address matches its publish.listen, and the secret its "
			  "publish.secret, as they do in the GODWIT_CLUSTER that `godwit up --cluster HOST` writes");
}
