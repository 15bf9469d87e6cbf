/* Turns the options of `godwit up` into the addresses of a host and of its pool. */
#include <errno.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "io/os/sockets/stream.h"
#include "tools/cli/host/host.h"
#include "trust/name.h"

/* A host takes a block of ports: monitoring, control, bulk and join, in this order. */
enum {
	FIRST_BLOCK = 7600,
	BLOCK_STEP = 10,
	BLOCK_PORTS = 4,
	FIRST_PRIVATE_BLOCK = 10000,
	PRIVATE_BLOCKS = 600,
	TOKEN_BYTES = 32
};

/* --- the mesh --- */

/* Where other hosts reach this one. With a port, the host has only one port. */
struct outside {
	char host[GW_CONFIG_TEXT_MAX]; /* empty if it accepts no connections */
	unsigned port;
};

struct inside {
	unsigned control, bulk, join;
	unsigned second; /* another port at which the shared one listens, or 0 */
};

static int set_address(struct host *h, unsigned key, const char *host, unsigned port)
{
	char now[32];

	if (host[0] && port)
		return host_set(h, key, "%s:%u", host, port);
	return gw_config_get(now, &h->cfg, &gw_config_keys[key])[0] ? host_set(h, key, "%s", "") : 0;
}
#define SET_ADDRESS(h, key, host, port) set_address(h, GW_CONFIG_KEY_##key, host, port)

/* Whether others may dial that host by IPv6, and this machine has it. A socket at [::] takes IPv4 too. */
static int needs_ipv6(const char *host)
{
	struct gw_stream_address found[GW_STREAM_ADDRESSES_MAX];
	char address[GW_CONFIG_TEXT_MAX + 2];
	size_t count;
	int fd = -1;

	(void)snprintf(address, sizeof address, "%s:1", host);
	if (host[0] == '[' || gw_stream_addresses_of(found, GW_STREAM_ADDRESSES_MAX, &count, address, NULL))
		return host[0] == '[';
	while (count && found[count - 1].at.ss_family != AF_INET6)
		count--;
	if (count)
		fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
	return fd >= 0 && !close(fd);
}

/* A loopback address is also the only one that the host listens at. With three ports, the
 * one that a new host dials first is also the shared port. */
static int set_addresses(struct host *h, const struct outside *out, const struct inside *in)
{
	const char *local = !strcmp(out->host, "localhost") ? "127.0.0.1" : out->host;
	const char *listen = is_loopback(local) ? local : needs_ipv6(local) ? "[::]" : "0.0.0.0";
	const unsigned shared = !local[0] ? 0 : in->join ? in->join : in->control;
	char own[GW_CONFIG_TEXT_MAX];
	int err;

	/* Any other address to listen at is the user's choice. */
	if (!is_loopback(local) && !gw_config_is_wildcard(h->cfg.network_control) &&
	    !is_loopback(host_of(own, h->cfg.network_control)))
		listen = own;
	err = SET_ADDRESS(h, network_control, listen, in->control);
	if (!err)
		err = SET_ADDRESS(h, network_bulk, listen, in->bulk);
	if (!err)
		err = SET_ADDRESS(h, network_join, listen, in->join);
	if (!err)
		err = SET_ADDRESS(h, network_control_region, local, out->port ? 0 : in->control);
	if (!err)
		err = SET_ADDRESS(h, network_bulk_region, local, out->port ? 0 : in->bulk);
	if (!err)
		err = in->second ? HOST_SET(h, network_shared, "%s:%u,%s:%u", listen, shared, listen, in->second)
				 : SET_ADDRESS(h, network_shared, listen, shared);
	return err ? err : SET_ADDRESS(h, network_shared_any, local, out->port ? out->port : shared);
}

static int read_outside(struct args *a, const char *option, struct outside *out)
{
	const char *given = arg_value(a, option), *colon = strchr(given, ':');
	const int bare_v6 = given[0] != '[' && colon && strchr(colon + 1, ':');
	const int has_port = given[0] == '[' ? strstr(given, "]:") != NULL : colon && !bare_v6;
	char address[GW_CONFIG_TEXT_MAX];
	struct gw_stream_address at;
	size_t count;

	(void)snprintf(address, sizeof address, "%s%s%s%s", bare_v6 ? "[" : "", given, bare_v6 ? "]" : "",
		       has_port ? "" : ":65535");
	if (!gw_address_ok(address, strlen(address)) || gw_config_is_wildcard(address))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--%s %s: expected a HOST or HOST:PORT that other hosts can reach", option, given);
	(void)host_of(out->host, address);
	out->port = has_port ? port_of(address) : 0;
	if (gw_stream_addresses_of(&at, 1, &count, address, NULL))
		(void)fprintf(stderr,
			      "Warning: the name %s does not resolve on this machine. It must on the other hosts.\n",
			      out->host);
	return 0;
}

enum { VALUE_BYTES = 128 };

/* Providers set their variables for the container's first process, from which an SSH shell inherits nothing. The value
 * is empty if the variable is not set. */
static const char *provider_variable(char value[VALUE_BYTES], const char *name)
{
	const char *own = getenv(name);
	FILE *first = !own && getenv("SSH_CONNECTION") ? fopen("/proc/1/environ", "re") : NULL;
	const size_t n = strlen(name);
	char *entry = NULL;
	size_t cap = 0;

	(void)snprintf(value, VALUE_BYTES, "%s", own ? own : "");
	while (first && !value[0] && getdelim(&entry, &cap, '\0', first) > 0)
		if (!strncmp(entry, name, n) && entry[n] == '=')
			(void)snprintf(value, VALUE_BYTES, "%s", entry + n + 1);
	if (first)
		(void)fclose(first);
	free(entry);
	return value;
}

static unsigned mapped_port(const char *prefix, unsigned inner)
{
	char name[64], value[VALUE_BYTES], address[VALUE_BYTES + 1];

	(void)snprintf(name, sizeof name, "%s%u", prefix, inner);
	(void)snprintf(address, sizeof address, ":%s", provider_variable(value, name));
	return port_of(address);
}

/* Both providers have a variable for each inner port. The number 70000 stands for one that is equal on both sides. */
static void ask_provider(struct outside *out, uint64_t *inner)
{
	static const struct {
		const char *address, *port_prefix;
		int is_never_updated; /* so an address that the user has corrected stays, until the port changes */
	} providers[] = {{"RUNPOD_PUBLIC_IP", "RUNPOD_TCP_PORT_", 0}, {"PUBLIC_IPADDR", "VAST_TCP_PORT_", 1}};
	char value[VALUE_BYTES];

	for (size_t i = 0; i < sizeof providers / sizeof providers[0]; i++) {
		const char *host = provider_variable(value, providers[i].address);
		const unsigned wanted = *inner ? (unsigned)*inner : FIRST_BLOCK + 1;
		const unsigned mapped = mapped_port(providers[i].port_prefix, wanted),
			       equal = mapped_port(providers[i].port_prefix, 70000);

		if (!host[0] || (!mapped && (!equal || (*inner && *inner != equal))))
			continue;
		if (!providers[i].is_never_updated || out->port != (mapped ? mapped : equal))
			(void)snprintf(out->host, sizeof out->host, "%.*s", (int)strcspn(host, " \n"), host);
		out->port = mapped ? mapped : equal;
		*inner = mapped ? wanted : equal;
		return;
	}
}

static unsigned private_block(void)
{
	return FIRST_PRIVATE_BLOCK + BLOCK_STEP * (unsigned)(gw_clock_wall_ns() / 1000 % PRIVATE_BLOCKS);
}

/* A host on loopback leaves the mesh's well-known ports to hosts that a firewall must let through. People look for a
 * trainer's status page at the well-known port in any case, so that port is chosen by itself. */
static int choose_new_ports(struct host *h, const struct outside *out, unsigned given, unsigned *control)
{
	const unsigned block = is_loopback(out->host) ? private_block() : FIRST_BLOCK;
	unsigned page = h->cfg.publish_policy[0] && port_is_free(FIRST_BLOCK) ? FIRST_BLOCK : block;
	int err = ports_choose(h, block + 1, BLOCK_STEP, BLOCK_PORTS - 1, control);

	if (!err)
		err = ports_choose(h, page, BLOCK_STEP, 1, &page);
	while (!err && ((given && page >= given && page < given + BLOCK_PORTS - 1) || page == out->port))
		err = ports_choose(h, page + BLOCK_STEP, BLOCK_STEP, 1, &page);
	return err ? err : HOST_SET(h, monitor_listen, "127.0.0.1:%u", page);
}

static int choose_outside(struct host *h, const char *fallback, struct outside *out, uint64_t *port)
{
	const struct gw_config *c = &h->cfg;
	const int has_one_port = gw_config_has_one_port(c);

	if (arg_value(h->a, "advertise"))
		return read_outside(h->a, "advertise", out);
	if (host_is_new(h))
		(void)snprintf(out->host, sizeof out->host, "%s", fallback);
	else
		(void)host_of(out->host, has_one_port ? c->network_shared_any : c->network_control_region);
	out->port = has_one_port ? port_of(c->network_shared_any) : 0;
	if (arg_value(h->a, "via") && is_loopback(out->host))
		*out = (struct outside){"", 0};
	if (host_is_new(h) || has_one_port)
		ask_provider(out, port);
	return 0;
}

/* The outside port may be mapped to the usual one, or arrive unchanged, so the host listens at both if it can. */
static void use_one_port(const struct host *h, const struct outside *out, int is_port_given, struct inside *in)
{
	const int is_own = port_of(h->cfg.network_shared) == out->port; /* the last of its addresses */

	in->bulk = in->control;
	in->join = in->join ? in->control : 0;
	if (is_port_given || out->port == in->control)
		return;
	if (is_own || port_is_free(out->port))
		in->second = out->port;
	else
		(void)fprintf(stderr,
			      "Warning: this user cannot listen at port %u, so it must be forwarded to port %u.\n",
			      out->port, in->control);
}

int configure_network(struct host *h, const char *fallback)
{
	const struct gw_config *c = &h->cfg;
	struct inside in = {port_of(c->network_control), port_of(c->network_bulk), port_of(c->network_join), 0};
	struct outside out = {"", 0};
	unsigned control = 0;
	uint64_t port = 0;
	int err = arg_u64(h->a, "port", 1, 65533, &port);

	if (!err)
		err = choose_outside(h, fallback, &out, &port);
	if (!err && host_is_new(h))
		err = choose_new_ports(h, &out, (unsigned)port, &control);
	if (err || !(port || control || arg_value(h->a, "advertise") || arg_value(h->a, "via")))
		return err;
	if (port || control || in.bulk == in.control) {
		in.control = port ? (unsigned)port : control ? control : in.control;
		in.bulk = in.control + 1;
		in.join = c->publish_policy[0] || in.join ? in.control + 2 : 0;
	}
	if (out.port)
		use_one_port(h, &out, port != 0, &in);
	return set_addresses(h, &out, &in);
}

/* --- the trainer's ranks, and the pool --- */

static int make_secret(struct host *h, unsigned key, const char *name)
{
	char path[PATH_MAX], text[2 * TOKEN_BYTES + 1];
	uint8_t bytes[TOKEN_BYTES];
	int err = 0;

	if (access(host_path(path, h->secrets, name), F_OK)) {
		randombytes_buf(bytes, sizeof bytes);
		(void)gw_hex(text, bytes, sizeof bytes);
		text[sizeof text - 1] = '\n';
		err = gw_publish_bytes(h->a->fs, path, GW_PUBLISH_PRIVATE, text, sizeof text, &h->a->why);
	}
	return err ? err : host_set(h, key, "%s", path);
}

/* Many systems map their own name to a loopback address, so a name stands for all of the machine's addresses. */
static const char *cluster_listen_host(const struct host *h)
{
	const char *host = h->cluster;

	if (!host[0] || !strcmp(host, "localhost"))
		return "127.0.0.1";
	return host[0] == '[' || !host[strspn(host, "0123456789.")] ? host : needs_ipv6(host) ? "[::]" : "0.0.0.0";
}

int configure_cluster(struct host *h)
{
	struct outside out = {"", 0};
	int err;

	cluster_recall(h);
	if (!arg_value(h->a, "cluster"))
		return 0;
	if (!h->cfg.publish_policy[0])
		return gw_diag_set(&h->a->why, GW_EINVAL, "--cluster is for the trainer's host");
	err = read_outside(h->a, "cluster", &out);
	memcpy(h->cluster, out.host, sizeof h->cluster);
	out.port = out.port ? out.port : port_of(h->cfg.publish_listen);
	if (!err && !out.port)
		err = ports_choose(h, FIRST_BLOCK + BLOCK_PORTS, BLOCK_STEP, 1, &out.port);
	if (!err && !h->cfg.publish_secret[0])
		err = make_secret(h, GW_CONFIG_KEY_publish_secret, "publish.secret");
	return err ? err : SET_ADDRESS(h, publish_listen, cluster_listen_host(h), out.port);
}

int configure_gate_token(struct host *h)
{
	const struct gw_config *c = &h->cfg;
	char name[GW_CONFIG_TEXT_MAX];

	if (!port_of(c->gate_listen) || is_loopback(host_of(name, c->gate_listen)))
		return 0;
	if (c->gate_token_file[0] || c->gate_allow[0])
		return 0;
	return make_secret(h, GW_CONFIG_KEY_gate_token_file, "gate.token");
}

int configure_pool(struct host *h)
{
	const char *address = arg_value(h->a, "pool"), *root = arg_value(h->a, "pool-root");
	const char *allow = arg_value(h->a, "pool-allow");
	char real[PATH_MAX], name[GW_CONFIG_TEXT_MAX];
	int err = 0;

	if ((address || root || allow) && !h->cfg.publish_policy[0])
		return gw_diag_set(&h->a->why, GW_EINVAL,
				   "--pool, --pool-root and --pool-allow are for the trainer's host");
	if (address && address[0] && !address[strspn(address, "0123456789")])
		err = HOST_SET(h, pool_listen, "%s:%s", cluster_listen_host(h), address);
	else if (address)
		err = HOST_SET(h, pool_listen, "%s", address);
	if (!err && address && port_of(h->cfg.pool_listen) && !is_loopback(host_of(name, h->cfg.pool_listen)) &&
	    !h->cfg.pool_token_file[0])
		err = make_secret(h, GW_CONFIG_KEY_pool_token_file, "pool.token");
	if (!err && allow)
		err = HOST_SET(h, pool_allow, "%s", allow);
	if (!err && root && !realpath(root, real))
		err = gw_diag_set(&h->a->why, GW_ENOENT, "--pool-root %s: %s", root, strerror(errno));
	if (!err && root && root[0] != '/' && !arg_flag(h->a, "json"))
		(void)fprintf(stderr,
			      "godwit: the pool's root is %s; update calls must name an absolute path, or one that "
			      "begins there\n",
			      real);
	return err || !root ? err : HOST_SET(h, pool_root, "%s", real);
}
