/* Whether this host can listen where it is to, and whether others listen. */
#include <errno.h>
#include <linux/sockios.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "io/http/connect.h"
#include "io/os/clock.h"
#include "io/os/sockets/stream.h"
#include "io/os/threads/thread.h"
#include "tools/cli/doctor/doctor.h"

/* With net.ipv4.tcp_mtu_probing, the kernel tries smaller segments after about three seconds. */
enum { KNOCK_MS = 3000, ACKNOWLEDGE_MS = 6000, LOOK_MS = 10 };

/* Also with ZeroMQ's * for any address or port. */
static int resolve(struct gw_stream_address *a, const char *text)
{
	char plain[GW_CONFIG_TEXT_MAX + 16];
	int n = snprintf(plain, sizeof plain, "%s%.180s", text[0] == '*' ? "0.0.0.0" : "", text + (text[0] == '*'));

	if (n > 0 && plain[n - 1] == '*')
		plain[n - 1] = '0';
	return gw_stream_address_of(a, plain, NULL);
}

static int resolve_source(struct gw_stream_address *a, const char *source)
{
	char text[GW_CONFIG_TEXT_MAX + 2];

	(void)snprintf(text, sizeof text, "%s:0", source);
	return resolve(a, text);
}

/* A socket that is connecting, or -1. */
static int dial(const char *address, const char *source)
{
	struct gw_stream_address to, from;
	int fd = resolve(&to, address) ? -1 : socket(to.at.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

	if (fd < 0)
		return -1;
	if (!resolve_source(&from, source))
		(void)bind(fd, (const struct sockaddr *)&from.at, from.n); /* doctor_ports says so where it cannot be */
	if (!connect(fd, (const struct sockaddr *)&to.at, to.n) || errno == EINPROGRESS)
		return fd;
	(void)close(fd);
	return -1;
}

static int becomes(int fd, short event, uint64_t until_ns)
{
	struct pollfd p = {.fd = fd, .events = event};
	uint64_t now = gw_clock_mono_ns();

	return fd >= 0 && poll(&p, 1, now < until_ns ? (int)((until_ns - now) / 1000000) : 0) == 1 &&
	       p.revents == event;
}

static uint64_t deadline(void)
{
	return gw_clock_mono_ns() + KNOCK_MS * 1000000ull;
}

/* Sends zeros, which no daemon takes for a greeting. A connection that the other side resets has carried them. */
static int carries(int fd, size_t bytes)
{
	struct pollfd p = {.fd = fd};
	void *zeros = calloc(1, bytes);
	int unacknowledged = zeros && send(fd, zeros, bytes, MSG_NOSIGNAL) > 0;

	free(zeros);
	for (int ms = 0; unacknowledged && ms < ACKNOWLEDGE_MS; ms += LOOK_MS)
		if (poll(&p, 1, LOOK_MS) > 0 || ioctl(fd, SIOCOUTQ, &unacknowledged))
			return 1;
	return !unacknowledged;
}

/* Looks for an MTU black hole (RFC 2923), on the way to the other host. */
static int lost_segment_bytes(int fd, struct gw_connect *c)
{
	int bytes = 0, second;

	if (getsockopt(fd, IPPROTO_TCP, TCP_MAXSEG, &bytes, &(socklen_t){sizeof bytes}) || bytes <= 0 ||
	    carries(fd, (size_t)bytes) || gw_connect(&second, c, NULL))
		return 0;
	if (!carries(second, 1))
		bytes = 0;
	(void)close(second);
	return bytes;
}

static void *knock(void *arg)
{
	struct knock *k = arg;
	struct gw_connect c = {.address = k->address, .source = k->source};
	int fd;

	k->open = !gw_connect(&fd, &c, NULL);
	k->used_proxy = c.used_proxy;
	if (!k->open)
		return NULL;
	k->lost_bytes = lost_segment_bytes(fd, &c);
	(void)close(fd);
	return NULL;
}

void doctor_knock(struct knock *v, size_t n, const char *source)
{
	pthread_t threads[KNOCKS_MAX];
	int is_started[KNOCKS_MAX];

	for (size_t i = 0; i < n; i++) {
		v[i].source = source;
		is_started[i] = v[i].address[0] && !gw_thread_start(&threads[i], "knock", knock, &v[i]);
	}
	for (size_t i = 0; i < n; i++)
		if (is_started[i])
			(void)pthread_join(threads[i], NULL);
}

/* --- this host's --- */

struct tried_ports {
	struct gw_stream_address v[5 + GW_CONFIG_GATES_MAX];
	size_t n;
};

static int is_any_address(const struct gw_stream_address *a)
{
	if (a->at.ss_family == AF_INET6)
		return IN6_IS_ADDR_UNSPECIFIED(&((const struct sockaddr_in6 *)&a->at)->sin6_addr);
	return ((const struct sockaddr_in *)&a->at)->sin_addr.s_addr == htonl(INADDR_ANY);
}

static in_port_t port_in(const struct gw_stream_address *a)
{
	return a->at.ss_family == AF_INET6 ? ((const struct sockaddr_in6 *)&a->at)->sin6_port
					   : ((const struct sockaddr_in *)&a->at)->sin_port;
}

static int overlap(const struct gw_stream_address *a, const struct gw_stream_address *b)
{
	if (!port_in(a) || port_in(a) != port_in(b))
		return 0;
	if (a->at.ss_family != b->at.ss_family) /* A listener at [::] takes the port of IPv4 too. */
		return is_any_address(a->at.ss_family == AF_INET6 ? a : b);
	return is_any_address(a) || is_any_address(b) || !memcmp(&a->at, &b->at, a->n);
}

/* Returns 0 or an errno. It does not listen, because that would keep a daemon that is just starting off its port. */
static int try_binding(const struct gw_stream_address *a)
{
	const int fd = socket(a->at.ss_family, SOCK_STREAM | SOCK_CLOEXEC, 0), yes = 1;
	int code;

	if (fd < 0)
		return errno;
	(void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
	code = bind(fd, (const struct sockaddr *)&a->at, a->n) ? errno : 0;
	(void)close(fd);
	return code;
}

static void try_port(struct doctor *d, struct tried_ports *tried, enum finding f, const char *key, const char *address)
{
	struct gw_stream_address *a = &tried->v[tried->n];
	int code;

	if (!address[0] || !strncmp(address, "unix:", 5))
		return;
	if (resolve(a, address)) {
		doctor_found(d, f, "%s: cannot resolve the address", key);
		return;
	}
	code = try_binding(a);
	for (size_t i = 0; !code && i < tried->n; i++) /* Two keys may name one port. */
		code = overlap(a, &tried->v[i]) ? EADDRINUSE : 0;
	if (code)
		doctor_found(d, f, "%s = %s: %s", key, address, strerror(code));
	else
		tried->n++;
}

/* Only the default monitor may be missing. */
static void try_ports(struct doctor *d)
{
	const struct gw_config *c = &d->cfg;
	const int usual = !strcmp(c->monitor_listen, gw_config_keys[GW_CONFIG_KEY_monitor_listen].def);
	const int has_one_port = gw_config_has_one_port(c);
	struct tried_ports tried = {0};
	struct gw_config_gates gates;

	try_port(d, &tried, FINDING_port_unusable, "network.control", c->network_control);
	try_port(d, &tried, FINDING_port_unusable, "network.bulk", has_one_port ? "" : c->network_bulk);
	try_port(d, &tried, FINDING_port_unusable, "network.join",
		 has_one_port && gw_config_is_shared(c, c->network_join) ? "" : c->network_join);
	try_port(d, &tried, FINDING_port_unusable, "publish.listen", c->publish_listen);
	try_port(d, &tried, usual ? FINDING_monitor_taken : FINDING_port_unusable, "monitor.listen", c->monitor_listen);
	(void)gw_config_gates(&gates, c, NULL);
	for (uint32_t i = 0; i < gates.n; i++)
		try_port(d, &tried, FINDING_port_unusable, "gate.listen", gates.listen[i]);
}

/* Whether the metrics there are this host's. */
static int has_monitor(const struct doctor *d)
{
	static const char request[] = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
	int fd = dial(d->cfg.monitor_listen, "");
	uint64_t until_ns = deadline();
	ssize_t n = becomes(fd, POLLOUT, until_ns) ? write(fd, request, strlen(request)) : 0;
	char reply[4096] = "", label[96];

	for (size_t at = 0; n > 0 && at < sizeof reply - 1 && becomes(fd, POLLIN, until_ns); at += (size_t)n)
		n = read(fd, reply + at, sizeof reply - 1 - at);
	if (fd >= 0)
		(void)close(fd);
	(void)snprintf(label, sizeof label, "{host=\"%s\"", d->member.name);
	return strstr(reply, label) != NULL;
}

static void check_own_addresses(struct doctor *d)
{
	const struct gw_config *c = &d->cfg;
	struct gw_stream_address a;
	int fd = -1;

	if (c->network_source[0] && (resolve_source(&a, c->network_source) || gw_stream_listen(&fd, &a, NULL)))
		doctor_found(d, FINDING_port_unusable, "network.source is not an address of this host");
	if (fd >= 0)
		(void)close(fd);
	if (!c->network_control_region[0] && !c->network_control_any[0] && gw_config_is_wildcard(c->network_control) &&
	    !c->network_shared_any[0])
		doctor_found(d, FINDING_not_dialable,
			     "this host advertises no address, so other hosts cannot connect to it");
}

void doctor_ports(struct doctor *d)
{
	int usual = !strcmp(d->cfg.monitor_listen, gw_config_keys[GW_CONFIG_KEY_monitor_listen].def);
	size_t before = json_array_size(d->checks);

	if (!d->runs)
		try_ports(d);
	else if (usual && d->answers && d->member.name[0] && !has_monitor(d))
		doctor_found(d, FINDING_monitor_taken,
			     "this daemon's metrics are not served at %s", d->cfg.monitor_listen);
	check_own_addresses(d);
	if (json_array_size(d->checks) == before)
		doctor_fine(d, d->runs ? "the daemon is listening on its ports" : "all configured ports are free");
}
