/* Chooses ports, so that several hosts can run on one machine. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#include "tools/cli/host/host.h"

enum { PORTS = 65536, TRIES = 200 };

unsigned port_of(const char *address)
{
	const char *colon = strrchr(address, ':');
	unsigned long port = colon ? strtoul(colon + 1, NULL, 10) : 0;

	return port < PORTS ? (unsigned)port : 0;
}

const char *host_of(char out[GW_CONFIG_TEXT_MAX], const char *address)
{
	const char *colon = strrchr(address, ':');

	(void)snprintf(out, GW_CONFIG_TEXT_MAX, "%.*s", colon ? (int)(colon - address) : 0, address);
	return out;
}

/* Names are not resolved, because many systems map their own name to a loopback address. */
int is_loopback(const char *host)
{
	struct in_addr v4;

	return !strcmp(host, "localhost") || !strcmp(host, "[::1]") ||
	       (inet_pton(AF_INET, host, &v4) == 1 && ntohl(v4.s_addr) >> 24 == 127);
}

void bypass_proxies(void)
{
	const char *lower = getenv("no_proxy"), *old = lower ? lower : getenv("NO_PROXY");
	char *list;

	if (old && !strcmp(old, "*"))
		return;
	if (asprintf(&list, "%s%slocalhost,127.0.0.1,::1,0.0.0.0", old ? old : "", old && old[0] ? "," : "") < 0)
		return;
	(void)setenv("no_proxy", list, 1);
	(void)setenv("NO_PROXY", list, 1);
	free(list);
}

/* A reservation is a name in the abstract namespace, which has the same scope as the ports, and so holds among users.
 * Returns 0 if another command has it. */
static int reserve(struct host *h, unsigned port)
{
	struct sockaddr_un at = {.sun_family = AF_UNIX};
	const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	int code;

	if (fd < 0)
		return 1;
	(void)snprintf(at.sun_path + 1, sizeof at.sun_path - 1, "godwit-port-%u", port);
	code = bind(fd, (const struct sockaddr *)&at, sizeof at) ? errno : 0;
	if (!code && h->reserved_count < RESERVED_PORTS_MAX)
		h->reserved[h->reserved_count++] = fd;
	else
		(void)close(fd);
	return code != EADDRINUSE;
}

int port_is_free(unsigned port)
{
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), yes = 1, is_free;

	if (fd < 0)
		return 0;
	is_free = !setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) &&
		  !bind(fd, (struct sockaddr *)&at, sizeof at);
	(void)close(fd);
	return is_free;
}

static void mark(const struct gw_config *c, uint8_t taken[PORTS])
{
	struct gw_config_listener listeners[GW_CONFIG_LISTENERS_MAX];
	struct gw_config_gates gates = {0};
	size_t n;

	(void)gw_config_gates(&gates, c, NULL);
	n = gw_config_listeners(listeners, c, &gates);
	for (size_t i = 0; i < n; i++)
		taken[port_of(listeners[i].address)] = 1;
	for (uint32_t i = 0; i < gates.n; i++)
		taken[port_of(gates.engine[i])] = 1;
}

/* A host that is down keeps its ports. Hosts of other machines that share the home directory do not, so that a fleet
 * needs only one rule in its firewall. */
static void mark_others(const struct host *h, uint8_t taken[PORTS])
{
	struct args quiet = {.fs = h->a->fs};
	struct gw_home_hosts hosts;
	struct host other;

	gw_home_list(GW_HOME_CONFIGURED, &hosts);
	for (unsigned i = 0; i < hosts.n; i++) {
		if (!strcmp(hosts.name[i], h->name))
			continue;
		if (!host_open(&other, &quiet, hosts.name[i]) && !host_is_new(&other) && gw_home_is_here(other.name))
			mark(&other.cfg, taken);
		host_close(&other);
	}
}

void ports_reserve(struct host *h)
{
	uint8_t own[PORTS] = {0};

	mark(&h->cfg, own);
	for (unsigned port = 1; port < PORTS; port++)
		if (own[port])
			(void)reserve(h, port);
}

int ports_choose(struct host *h, unsigned first, unsigned step, unsigned count, unsigned *out)
{
	uint8_t taken[PORTS] = {0};

	mark_others(h, taken);
	for (unsigned port = first; port < first + TRIES * step; port += step) {
		unsigned n = 0;

		/* A port in use is left for its owner to reserve, and a daemon may take one just before it is reserved.
		 */
		while (n < count && !taken[port + n] && port_is_free(port + n) && reserve(h, port + n) &&
		       port_is_free(port + n))
			n++;
		if (n == count) {
			*out = port;
			return 0;
		}
	}
	return gw_diag_set(&h->a->why, GW_ELIMIT, "found no free port from %u to %u", first, first + TRIES * step);
}
