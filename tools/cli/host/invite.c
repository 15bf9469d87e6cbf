/* Tokens from the keys and the address of the host that `godwit up --publish` has made. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"

enum { BOOTSTRAP_MAX = 2 * GW_CONFIG_TEXT_MAX };

extern const struct cmd cmd_mesh_invite;

/* The join socket is on the machine that other regions know from the control socket's address. */
static int find_bootstrap(struct host *h, char out[BOOTSTRAP_MAX])
{
	const struct gw_config *c = &h->cfg;
	const char *address = c->network_shared_any[0]	     ? c->network_shared_any
			      : c->network_control_any[0]    ? c->network_control_any
			      : c->network_control_region[0] ? c->network_control_region
							     : c->network_join;
	char path[PATH_MAX], name[GW_CONFIG_TEXT_MAX], key[GW_Z85_CHARS];
	struct gw_key k;
	int err;

	if (relays_are_used(h)) {
		(void)snprintf(out, BOOTSTRAP_MAX, "%s", c->network_bootstrap);
		return 0;
	}
	if (!c->network_join[0] || gw_config_is_wildcard(address))
		return gw_diag_set(&h->a->why, GW_ECONFIG,
				   "%s has no address at which others can join; run `godwit up --advertise HOST`, or "
				   "give --bootstrap",
				   h->name);
	err = record_secret_key(h->a,
				c->host_identity[0] ? c->host_identity : host_path(path, c->host_state, "host.key"),
				GW_KEY_HOST, &k);
	if (err)
		return err;
	(void)snprintf(out, BOOTSTRAP_MAX, "%s:%u=%s", host_of(name, address),
		       port_of(gw_config_is_shared(c, c->network_join) ? address : c->network_join),
		       gw_z85_encode(key, k.curve_pk));
	gw_key_wipe(&k);
	return 0;
}

int invite_defaults(struct args *a, int for_token)
{
	static char dir[PATH_MAX], bootstrap[BOOTSTRAP_MAX], token[PATH_MAX];
	struct gw_home_hosts hosts;
	const char *name;
	struct host h;
	int err;

	if (arg_value(a, "dir"))
		return 0;
	gw_home_list(GW_HOME_WITH_KEYS, &hosts);
	name = arg_value(a, "name") ? arg_value(a, "name") : hosts.n == 1 ? hosts.name[0] : chosen_host(a, &hosts);
	if (!name)
		return hosts.n ? gw_home_refuse(&hosts, CHOOSE_BY_NAME, &a->why)
			       : gw_diag_set(&a->why, GW_EINVAL,
					     "give --dir DIR, the key directory created by godwit mesh init, or run "
					     "this where `godwit up --publish` ran");
	err = host_open(&h, a, name);
	if (!err && host_is_new(&h))
		err = gw_diag_set(&a->why, GW_ENOENT, "there is no host %s here (%s does not exist)", name, h.config);
	if (!err)
		arg_set(a, "dir", memcpy(dir, h.keys, sizeof dir));
	if (!err && for_token && !arg_value(a, "bootstrap")) {
		err = find_bootstrap(&h, bootstrap);
		arg_set(a, "bootstrap", bootstrap);
	}
	if (!err && for_token && !arg_value(a, "o")) {
		arg_set(a, "o", host_path(token, h.secrets, "invite.token"));
		a->replace = 1;
	}
	host_close(&h);
	return err;
}

int invite_islands(struct host *h, char path[PATH_MAX])
{
	struct args invite = {.cmd = &cmd_mesh_invite, .fs = h->a->fs, .quiet = 1, .replace = 1};

	arg_set(&invite, "name", h->name);
	arg_set(&invite, "ttl", INVITE_HOURS "h");
	arg_set(&invite, "o", host_path(path, h->secrets, "join.token"));
	return cmd_call(h->a, &invite);
}
