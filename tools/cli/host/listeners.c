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
#include "io/os/stream.h"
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

/* A loopback address is also the only one that the host listens at. */
static int set_addresses(struct host *h, const char *advertised, unsigned control, unsigned bulk, unsigned join)
{
	const char *local = !strcmp(advertised, "localhost") ? "127.0.0.1" : advertised;
	const char *listen = is_loopback(local) ? local : local[0] == '[' ? "[::]" : "0.0.0.0";
	char own[GW_CONFIG_TEXT_MAX];
	int err;

	/* Any other address to listen at is the user's choice. */
	if (!is_loopback(local) && !gw_config_is_wildcard(h->cfg.network_control) &&
	    !is_loopback(host_of(own, h->cfg.network_control)))
		listen = own;
	err = HOST_SET(h, network_control, "%s:%u", listen, control);

	if (!err)
		err = HOST_SET(h, network_bulk, "%s:%u", listen, bulk);
	if (!err && join)
		err = HOST_SET(h, network_join, "%s:%u", listen, join);
	if (!err && local[0])
		err = HOST_SET(h, network_control_region, "%s:%u", local, control);
	return err || !local[0] ? err : HOST_SET(h, network_bulk_region, "%s:%u", local, bulk);
}

static int read_advertised(struct args *a, char out[GW_CONFIG_TEXT_MAX])
{
	const char *given = arg_value(a, "advertise"), *colon = strchr(given, ':');
	int bare_v6 = given[0] != '[' && colon && strchr(colon + 1, ':');
	char address[2 * GW_CONFIG_TEXT_MAX];
	struct gw_stream_address at;
	size_t count;

	(void)snprintf(out, GW_CONFIG_TEXT_MAX, "%s%s%s", bare_v6 ? "[" : "", given, bare_v6 ? "]" : "");
	(void)snprintf(address, sizeof address, "%s:65535", out);
	if (!gw_address_ok(address, strlen(address)) || gw_config_is_wildcard(address))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--advertise %s: expected a name or an address that other hosts can reach, without "
				   "a port (see --port)",
				   given);
	if (gw_stream_addresses_of(&at, 1, &count, address, NULL))
		(void)fprintf(stderr,
			      "Warning: the name %s does not resolve on this machine. It must on the other hosts.\n",
			      out);
	return 0;
}

/* A host on loopback needs no well-known ports, so it leaves them to hosts that a firewall must let through. */
static unsigned private_block(void)
{
	return FIRST_PRIVATE_BLOCK + BLOCK_STEP * (unsigned)(gw_clock_wall_ns() / 1000 % PRIVATE_BLOCKS);
}

int configure_network(struct host *h, const char *fallback)
{
	const struct gw_config *c = &h->cfg;
	unsigned control = port_of(c->network_control), bulk = port_of(c->network_bulk),
		 join = port_of(c->network_join), block = 0;
	char advertised[GW_CONFIG_TEXT_MAX];
	uint64_t port = 0;
	int err = arg_u64(h->a, "port", 1, 65533, &port);

	if (host_is_new(h))
		(void)snprintf(advertised, sizeof advertised, "%s", fallback);
	else
		(void)host_of(advertised, c->network_control_region);
	if (!err && arg_value(h->a, "advertise"))
		err = read_advertised(h->a, advertised);
	if (!err && host_is_new(h))
		err = ports_choose(h, is_loopback(advertised) ? private_block() : FIRST_BLOCK, BLOCK_STEP, BLOCK_PORTS,
				   &block);
	if (!err && block && port && block >= port && block < port + 3)
		block += BLOCK_STEP;
	if (!err && block)
		err = HOST_SET(h, monitor_listen, "127.0.0.1:%u", block);
	if (port || block) {
		control = port ? (unsigned)port : block + 1;
		bulk = control + 1;
		join = c->publish_policy[0] || join ? control + 2 : 0;
	}
	return err || !(port || block || arg_value(h->a, "advertise"))
		       ? err
		       : set_addresses(h, advertised, control, bulk, join);
}

/* --- the pool --- */

static int make_pool_token(struct host *h)
{
	char path[PATH_MAX], text[2 * TOKEN_BYTES + 1];
	uint8_t bytes[TOKEN_BYTES];
	int err = 0;

	if (access(host_path(path, h->dir, "pool.token"), F_OK)) {
		randombytes_buf(bytes, sizeof bytes);
		(void)gw_hex(text, bytes, sizeof bytes);
		text[sizeof text - 1] = '\n';
		err = gw_publish_bytes(h->a->fs, path, GW_PUBLISH_PRIVATE, text, sizeof text, &h->a->why);
	}
	return err ? err : HOST_SET(h, pool_token_file, "%s", path);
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
	if (address)
		err = HOST_SET(h, pool_listen, "%s%s",
			       !address[0] || address[strspn(address, "0123456789")] ? "" : "127.0.0.1:", address);
	if (!err && address && port_of(h->cfg.pool_listen) && !is_loopback(host_of(name, h->cfg.pool_listen)) &&
	    !h->cfg.pool_token_file[0])
		err = make_pool_token(h);
	if (!err && allow)
		err = HOST_SET(h, pool_allow, "%s", allow);
	if (!err && root && !realpath(root, real))
		err = gw_diag_set(&h->a->why, GW_ENOENT, "--pool-root %s: %s", root, strerror(errno));
	return err || !root ? err : HOST_SET(h, pool_root, "%s", real);
}
