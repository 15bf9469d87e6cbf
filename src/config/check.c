/* What must hold of a configuration that the limits of single keys cannot say: names, addresses, and keys together. */
#include <stdio.h>
#include <string.h>

#include "config/allow.h"
#include "config/keys.h"
#include "config/precisions.h"
#include "config/s3.h"
#include "trust/manifest.h"
#include "trust/name.h"

#define WRONG(...) gw_diag_set(why, GW_ECONFIG, __VA_ARGS__)

enum { ADDRESS = 128, SOCKET_PATH = 107 };

static int check_name(const char *key, const char *value, size_t max, struct gw_diag *why)
{
	if (!value[0] || gw_name_ok(value, strlen(value), max))
		return 0;
	if (strlen(value) > max)
		return WRONG("%s = %s: a name must not be longer than %zu bytes", key, value, max);
	return WRONG("%s = %s: a name must consist of letters, digits, '.', '_' and '-', and begin with a letter or "
		     "digit", key,
		     value);
}

static int check_list(const char *key, const char names[GW_CONFIG_TEXT_MAX], size_t max, struct gw_diag *why)
{
	char list[GW_CONFIG_TEXT_MAX], *save = NULL;
	int err = 0;

	memcpy(list, names, sizeof list);
	for (char *name = strtok_r(list, ", ", &save); !err && name; name = strtok_r(NULL, ", ", &save))
		err = check_name(key, name, max, why);
	return err;
}

/* Each published policy has a publisher and a directory of its own. */
static int check_published(const char *names, struct gw_diag *why)
{
	char list[GW_CONFIG_TEXT_MAX], *save = NULL;
	int count = 0;

	memcpy(list, names, sizeof list);
	for (char *name = strtok_r(list, ", ", &save); name; name = strtok_r(NULL, ", ", &save)) {
		if (gw_name_listed(names + (name - list) + strlen(name), name))
			return WRONG("publish.policy = %s: %s is listed twice; remove one", names, name);
		if (++count > GW_CONFIG_PUBLISHED_MAX)
			return WRONG("publish.policy = %s: a host can publish at most %d policies; publish the others "
				     "from another host", names, GW_CONFIG_PUBLISHED_MAX);
	}
	return check_list("publish.policy", names, GW_POLICY_NAME_MAX, why);
}

static int check_cost(const struct gw_config *c, const char *key, struct gw_diag *why)
{
	const char *slash = strchr(key, '/');
	char turned[sizeof c->costs[0].region];

	if (!slash)
		return check_name("cost", key, GW_NAME_MAX, why);
	if (!gw_name_ok(key, (size_t)(slash - key), GW_NAME_MAX) || !gw_name_ok(slash + 1, strlen(slash + 1), GW_NAME_MAX))
		return WRONG("cost.%s: expected two region names, such as eu-west/us-east", key);
	(void)snprintf(turned, sizeof turned, "%s/%.*s", slash + 1, (int)(slash - key), key);
	for (uint32_t i = 0; i < c->cost_count; i++)
		if (!strcmp(c->costs[i].region, turned))
			return WRONG("cost.%s: a cost must name two different regions, and may be given only once "
				     "because it applies in both directions", key);
	return 0;
}

static int check_names(const struct gw_config *c, struct gw_diag *why)
{
	int err = check_name("host.name", c->host_name, GW_NAME_MAX, why);

	if (!err)
		err = check_name("host.region", c->host_region, GW_NAME_MAX, why);
	if (!err)
		err = check_name("host.island", c->host_island, GW_NAME_MAX, why);
	if (!err)
		err = check_name("serve.policy", c->serve_policy, sizeof c->serve_policy, why);
	for (uint32_t i = 0; !err && i < c->cost_count; i++)
		err = check_cost(c, c->costs[i].region, why);
	if (!err)
		err = check_list("serve.relay", c->serve_relay, sizeof c->serve_relay, why);
	return err ? err : check_published(c->publish_policy, why);
}

/* --- addresses --- */

int gw_config_is_wildcard(const char *address)
{
	return !strncmp(address, "*:", 2) || !strncmp(address, "0.0.0.0:", 8) || !strncmp(address, "[::]:", 5);
}

/* Where to listen: also at every address (*), and at a port that the system chooses (*). */
static int listens(const char *text)
{
	char plain[ADDRESS + 8];
	size_t n = strlen(text);

	if (n > ADDRESS)
		return 0;
	(void)snprintf(plain, sizeof plain, "%s%s", text[0] == '*' ? "0.0.0.0" : "", text[0] == '*' ? text + 1 : text);
	n = strlen(plain);
	if (n > 2 && !strcmp(plain + n - 2, ":*"))
		plain[n - 1] = '1';
	return gw_address_ok(plain, n);
}

static int check_listen(const char *key, const char *value, struct gw_diag *why)
{
	if (!value[0] || listens(value))
		return 0;
	return WRONG("network.%s = %s: expected a listen address such as 10.0.0.5:7601 or 0.0.0.0:7601", key, value);
}

static int check_dialled(const char *key, const char *value, struct gw_diag *why)
{
	if (!value[0] || (gw_address_ok(value, strlen(value)) && !gw_config_is_wildcard(value)))
		return 0;
	return WRONG("network.%s = %s: expected an address that other hosts can reach, such as 10.0.0.5:7601",
		     key, value);
}

static int check_stream(const char *key, const char *value, struct gw_diag *why)
{
	if (!strncmp(value, "unix:", 5) && (!value[5] || strlen(value + 5) > SOCKET_PATH))
		return WRONG("%s = %s: expected a socket path of 1 to %d bytes after unix:", key, value, SOCKET_PATH);
	if (!value[0] || !strncmp(value, "unix:", 5) || gw_address_ok(value, strlen(value)))
		return 0;
	return WRONG("%s = %s: expected a listen address of the form host:port, such as 0.0.0.0:7600", key, value);
}

static int same_socket(const char *a, const char *b)
{
	return !strcmp(a, b) && a[strlen(a) - 1] != '*';
}

static int check_apart(const char *key_a, const char *a, const char *key_b, const char *b, struct gw_diag *why)
{
	return same_socket(a, b) ? WRONG("%s and %s are both %s: each needs a port of its own", key_a, key_b, a) : 0;
}

/* Whether a listener at `a` also takes the connections to `b`. Both have a colon. */
static int covers(const char *a, const char *b)
{
	if (same_socket(a, b))
		return 1;
	return gw_config_is_wildcard(a) && (a[0] != '0' || b[0] != '[') && same_socket(strrchr(a, ':'), strrchr(b, ':'));
}

unsigned gw_config_shared(const struct gw_config *c, char out[2][GW_CONFIG_TEXT_MAX])
{
	const size_t n = strcspn(c->network_shared, ", ");
	const char *second = c->network_shared + n + strspn(c->network_shared + n, ", ");

	(void)snprintf(out[0], GW_CONFIG_TEXT_MAX, "%.*s", (int)n, c->network_shared);
	(void)snprintf(out[1], GW_CONFIG_TEXT_MAX, "%s", second);
	return out[1][0] ? 2 : n > 0;
}

int gw_config_is_shared(const struct gw_config *c, const char *address)
{
	char shared[2][GW_CONFIG_TEXT_MAX];

	return gw_config_shared(c, shared) && !strcmp(shared[0], address);
}

int gw_config_has_one_port(const struct gw_config *c)
{
	return gw_config_is_shared(c, c->network_control) && gw_config_is_shared(c, c->network_bulk);
}

static int check_shared(const struct gw_config *c, struct gw_diag *why)
{
	char shared[2][GW_CONFIG_TEXT_MAX];

	for (unsigned i = gw_config_shared(c, shared); i--;)
		if (!gw_address_ok(shared[i], strlen(shared[i])))
			return WRONG("network.shared = %s: expected one or two listen addresses such as 0.0.0.0:7601",
				     c->network_shared);
	if (!c->network_shared[0] != !c->network_shared_any[0])
		return WRONG("set both network.shared and network.shared_any, or neither");
	if (c->network_relay && !c->network_shared[0])
		return WRONG("network.relay needs network.shared");
	if (gw_config_has_one_port(c) && (c->network_control_region[0] || c->network_control_any[0]))
		return WRONG("with one port, advertise network.shared_any instead of network.control_region and "
			     "network.control_any");
	return check_dialled("shared_any", c->network_shared_any, why);
}

static int is_repeated(const struct gw_config *c, const char *address)
{
	return gw_config_is_shared(c, address) && gw_config_is_shared(c, c->network_control);
}

size_t gw_config_listeners(struct gw_config_listener out[GW_CONFIG_LISTENERS_MAX], const struct gw_config *c,
			   const struct gw_config_gates *gates)
{
	/* The daemon starts without its monitoring port if the default one is taken. */
	int optional = !strcmp(c->monitor_listen, gw_config_keys[GW_CONFIG_KEY_monitor_listen].def);
	const struct gw_config_listener all[] = {{"network.control", c->network_control},
						 {"network.bulk", is_repeated(c, c->network_bulk) ? "" : c->network_bulk},
						 {"network.join", is_repeated(c, c->network_join) ? "" : c->network_join},
						 {"publish.listen", c->publish_listen},
						 {"pool.listen", c->pool_listen},
						 {"monitor.listen", optional ? "" : c->monitor_listen}};
	size_t n = 0;

	for (size_t i = 0; i < sizeof all / sizeof all[0]; i++)
		if (all[i].address[0])
			out[n++] = all[i];
	for (uint32_t i = 0; i < gates->n; i++)
		out[n++] = (struct gw_config_listener){"gate.listen", gates->listen[i]};
	return n;
}

static int check_ports(const struct gw_config *c, const struct gw_config_gates *gates, struct gw_diag *why)
{
	struct gw_config_listener l[GW_CONFIG_LISTENERS_MAX];
	size_t n = gw_config_listeners(l, c, gates);

	for (size_t i = 0; i < n; i++)
		for (size_t j = 0; j < i; j++) {
			if (check_apart(l[j].key, l[j].address, l[i].key, l[i].address, why))
				return GW_ECONFIG;
			if (covers(l[i].address, l[j].address) || covers(l[j].address, l[i].address))
				return WRONG("%s = %s and %s = %s overlap: each needs a port of its own", l[j].key,
					     l[j].address, l[i].key, l[i].address);
		}
	for (uint32_t i = 0; i < gates->n; i++)
		if (same_socket(gates->listen[i], gates->engine[i]))
			return WRONG("gate.listen and gate.engine are both %s: the gate needs a port of its own",
				     gates->listen[i]);
	return 0;
}

static int check_listeners(const struct gw_config *c, struct gw_diag *why)
{
	int err = check_listen("control", c->network_control, why);

	if (!err)
		err = check_listen("bulk", c->network_bulk, why);
	if (!err)
		err = check_listen("join", c->network_join, why);
	if (!err)
		err = check_stream("publish.listen", c->publish_listen, why);
	if (!err)
		err = check_stream("monitor.listen", c->monitor_listen, why);
	if (!err)
		err = check_shared(c, why);
	if (c->network_shared[0]) /* check_ports finds the clashes. */
		return err;
	if (!err)
		err = check_apart("network.control", c->network_control, "network.bulk", c->network_bulk, why);
	if (!err)
		err = check_apart("network.control", c->network_control, "network.join", c->network_join, why);
	return err ? err : check_apart("network.bulk", c->network_bulk, "network.join", c->network_join, why);
}

/* Who knows one socket of a host alone could not take part with it. */
static int check_pair(const char *scope, const char *control, const char *bulk, struct gw_diag *why)
{
	if (!control[0] == !bulk[0])
		return 0;
	return WRONG("network.%s%s has an address, but network.%s%s has none; set both or neither",
		     control[0] ? "control" : "bulk", scope, control[0] ? "bulk" : "control", scope);
}

static const char *or_listener(const char *given, const char *listener)
{
	return given[0] ? given : gw_config_is_wildcard(listener) ? "" : listener;
}

static int check_source(const char *value, struct gw_diag *why)
{
	const char *colon = strchr(value, ':');

	if (!strpbrk(value, " /,;") && (!colon || (colon != strrchr(value, ':') && !strstr(value, "]:"))))
		return 0;
	return WRONG("network.source = %s: expected one local address without a port, such as 10.0.0.5", value);
}

static int check_bootstraps(const char *list, struct gw_diag *why)
{
	enum { KEY_CHARS = 40 };

	for (const char *at = list + strspn(list, ", "); *at; at += strspn(at, ", ")) {
		const size_t n = strcspn(at, ", "), address = strcspn(at, ", =");

		if (!gw_address_ok(at, address) || (n != address && n != address + 1 + KEY_CHARS))
			return WRONG("network.bootstrap: %.*s is not of the form HOST:PORT or HOST:PORT=KEY, where KEY "
				     "is the 40 characters that the other host logs with join_open", (int)n, at);
		at += n;
	}
	return 0;
}

static int check_addresses(const struct gw_config *c, struct gw_diag *why)
{
	const char *control = or_listener(c->network_control_region, c->network_control);
	const char *bulk = or_listener(c->network_bulk_region, c->network_bulk);
	int err = check_listeners(c, why);

	if (!err)
		err = check_bootstraps(c->network_bootstrap, why);
	if (!err)
		err = check_dialled("control_region", c->network_control_region, why);
	if (!err)
		err = check_dialled("bulk_region", c->network_bulk_region, why);
	if (!err)
		err = check_dialled("control_any", c->network_control_any, why);
	if (!err)
		err = check_dialled("bulk_any", c->network_bulk_any, why);
	if (!err)
		err = check_pair("_region", control, bulk, why);
	if (!err)
		err = check_pair("_any", c->network_control_any[0] ? c->network_control_any : control,
				 c->network_bulk_any[0] ? c->network_bulk_any : bulk, why);
	return err;
}

static int check_mirror(const struct gw_config *c, struct gw_diag *why)
{
	const char *url = c->network_mirror, *server = strstr(url, "://");
	size_t n = strlen(url);

	if (!n)
		return 0;
	if (gw_s3_is_url(url) && c->network_mirror_login[0])
		return WRONG("network.mirror_login does not apply to an s3:// mirror; use s3.credentials instead");
	if (gw_s3_is_url(url))
		return gw_s3_check_url("network.mirror", url, why);
	if (strchr(url, '@')) /* this file is often read by others, and so are logs */
		return WRONG("network.mirror contains a login; put credentials in the file that network.mirror_login "
			     "names");
	if ((!strncmp(url, "https://", 8) || !strncmp(url, "http://", 7)) && server[3] && !strpbrk(url, " ?#\\") &&
	    url[n - 1] != '/')
		return 0;
	return WRONG("network.mirror = %s: expected a URL such as https://server/directory, without a trailing slash "
		     "or query", url);
}

/* --- gates --- */

/* The next of a list with commas; 0 at its end. */
static int next_of(const char **at, char out[64])
{
	const char *p = *at + strspn(*at, ", \t");
	size_t n = strcspn(p, ", \t");

	if (!n || n >= 64)
		return n ? GW_ELIMIT : 0;
	memcpy(out, p, n);
	out[n] = 0;
	*at = p + n;
	return 1;
}

int gw_config_gates(struct gw_config_gates *out, const struct gw_config *cfg, struct gw_diag *why)
{
	const char *listen = cfg->gate_listen, *engine = cfg->gate_engine;

	out->n = 0;
	for (;;) {
		char a[64] = "", b[64] = "";
		int more = next_of(&listen, a), with = next_of(&engine, b);

		if (more < 0 || (more && !gw_address_ok(a, strlen(a))))
			return WRONG("gate.listen = %s: expected comma-separated addresses such as 0.0.0.0:8100",
				     cfg->gate_listen);
		if (with < 0 || (with && !gw_address_ok(b, strlen(b))))
			return WRONG("gate.engine = %s: expected comma-separated addresses such as 127.0.0.1:8000",
				     cfg->gate_engine);
		if (more != with)
			return WRONG("gate.listen and gate.engine must list the same number of addresses, because "
				     "each gate serves one engine; they are \"%s\" and \"%s\"",
				     cfg->gate_listen, cfg->gate_engine);
		if (!more)
			return 0;
		if (out->n == GW_CONFIG_GATES_MAX)
			return WRONG("gate.listen: at most %d gates are allowed", GW_CONFIG_GATES_MAX);
		memcpy(out->listen[out->n], a, sizeof a);
		memcpy(out->engine[out->n++], b, sizeof b);
	}
}

static int is_local(const char *address)
{
	return !strncmp(address, "unix:", 5) || !strncmp(address, "localhost:", 10) || !strncmp(address, "[::1]:", 6) ||
	       (!strncmp(address, "127.", 4) && address[strspn(address, "0123456789.")] == ':');
}

static int check_allow(const char *key, const char *text, struct gw_diag *why)
{
	struct gw_allow_list list;
	const int err = gw_allow_parse(&list, text, why);

	return err ? gw_diag_wrap(why, err, "%s", key) : 0;
}

static int check_gate(const struct gw_config *c, struct gw_diag *why)
{
	struct gw_config_gates gates;
	int err;

	if (c->gate_listen[0] && !c->serve_policy[0])
		return WRONG("gate.listen is set, so serve.policy must be set too");
	err = gw_config_gates(&gates, c, why);
	return err ? err : check_allow("gate.allow", c->gate_allow, why);
}

static int check_pool(const struct gw_config *c, struct gw_diag *why)
{
	int err = check_stream("pool.listen", c->pool_listen, why);

	if (!err)
		err = check_name("pool.policy", c->pool_policy, sizeof c->pool_policy, why);
	if (!err)
		err = check_allow("pool.allow", c->pool_allow, why);
	if (err || !c->pool_listen[0])
		return err;
	if (!gw_config_pool_policy(c)[0])
		return WRONG("pool.listen is set, so pool.policy must name the policy whose islands the pool uses");
	if (!c->pool_token_file[0] && !c->pool_allow[0] && !is_local(c->pool_listen))
		return WRONG("pool.listen = %s can be reached from other machines, so pool.token_file or pool.allow must be set",
			     c->pool_listen);
	if (c->pool_root[0] && (c->pool_root[0] != '/' || !gw_name_listed(c->publish_policy, gw_config_pool_policy(c))))
		return WRONG("pool.root must be an absolute path, and publish.policy must have the pool's policy");
	return 0;
}

int gw_config_check_sockets(const struct gw_config *c, struct gw_diag *why)
{
	struct gw_config_gates gates;
	int err = gw_config_gates(&gates, c, why);

	if (!err)
		err = check_ports(c, &gates, why);
	return err ? err : check_source(c->network_source, why);
}

int gw_config_check(const struct gw_config *c, struct gw_diag *why)
{
	char renew[32], expiry[32];
	int err = check_names(c, why);

	if (!err)
		err = check_addresses(c, why);
	if (!err)
		err = check_mirror(c, why);
	if (!err && gw_s3_is_url(c->publish_mirror))
		err = gw_s3_check_url("publish.mirror", c->publish_mirror, why);
	if (!err)
		err = gw_s3_check_settings(c, why);
	if (!err)
		err = check_gate(c, why);
	if (!err)
		err = check_pool(c, why);
	if (!err)
		err = gw_config_check_precisions(c, why);
	if (err)
		return err;
	if (c->serve_policy[0] && !c->host_island[0])
		return WRONG("serve.policy is set, so host.island must be set too; an island is a group of hosts "
			     "that switch versions together, and a host that serves alone can use its own name");
	if (c->publish_policy[0] && !c->publish_release_key[0])
		return WRONG("publish.policy is set, so publish.release_key must be set too");
	if (c->publish_listen[0] && (!c->publish_secret[0] || !c->publish_policy[0]))
		return WRONG("publish.listen is set, so publish.policy and publish.secret must be set too");
	if (c->publish_head_renew > c->publish_head_expiry / 2)
		return WRONG("publish.head_renew must be at most half of publish.head_expiry, or one late renewal "
			     "makes every host stale; they are %s and %s",
			     gw_config_get(renew, c, &gw_config_keys[GW_CONFIG_KEY_publish_head_renew]),
			     gw_config_get(expiry, c, &gw_config_keys[GW_CONFIG_KEY_publish_head_expiry]));
	return 0;
}
