#include "io/os/sockets/stream.h"

#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

enum { ATTEMPT_DELAY_MS = 250 }; /* RFC 8305, section 5 */

/* --- addresses --- */

static int unix_address(struct gw_stream_address *a, const char *path, struct gw_diag *why)
{
	struct sockaddr_un *un = (struct sockaddr_un *)&a->at;
	size_t n = strlen(path);

	if (!n || n >= sizeof un->sun_path)
		return gw_diag_set(why, GW_EINVAL, "a socket path must have 1 to %zu bytes", sizeof un->sun_path - 1);
	un->sun_family = AF_UNIX;
	memcpy(un->sun_path, path, n + 1);
	a->n = (socklen_t)sizeof *un;
	return 0;
}

int gw_stream_addresses_of(struct gw_stream_address *a, size_t max, size_t *count, const char *text, struct gw_diag *why)
{
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV}, *found;
	const char *colon = strrchr(text, ':');
	char host[256];
	size_t n = colon ? (size_t)(colon - text) : 0;
	int err;

	memset(a, 0, max * sizeof *a);
	*count = 1;
	if (!strncmp(text, "unix:", 5))
		return unix_address(a, text + 5, why);
	if (n > 2 && text[0] == '[' && colon[-1] == ']')
		text++, n -= 2;
	if (!n || n >= sizeof host)
		return gw_diag_set(why, GW_EINVAL, "%s is not an address of the form host:port", text);
	memcpy(host, text, n);
	host[n] = 0;
	err = getaddrinfo(host, colon + 1, &hints, &found);
	if (err)
		return gw_diag_set(why, GW_EUNREACH, "%s: %s", text, gai_strerror(err));
	*count = 0;
	for (const struct addrinfo *f = found; f && *count < max; f = f->ai_next, ++*count) {
		memcpy(&a[*count].at, f->ai_addr, f->ai_addrlen);
		a[*count].n = f->ai_addrlen;
	}
	freeaddrinfo(found);
	return 0;
}

int gw_stream_address_of(struct gw_stream_address *a, const char *text, struct gw_diag *why)
{
	size_t count;
	int err = gw_stream_addresses_of(a, 1, &count, text, why);

	return err == GW_EUNREACH ? GW_EINVAL : err;
}

/* --- sockets --- */

/* Small pieces leave at once, and a host that vanished without a word is noticed: its stream would be computed to the
 * end. What is accepted inherits all this. */
static const struct {
	int level, name, value;
} options[] = {
	{IPPROTO_TCP, TCP_NODELAY, 1},
	{SOL_SOCKET, SO_KEEPALIVE, 1},
	{IPPROTO_TCP, TCP_KEEPIDLE, 30},
	{IPPROTO_TCP, TCP_KEEPINTVL, 10},
	{IPPROTO_TCP, TCP_KEEPCNT, 3},
};

static int make(int *out, const struct gw_stream_address *a)
{
	int fd = socket(a->at.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

	if (fd < 0)
		return errno == EMFILE || errno == ENFILE ? GW_ELIMIT : gw_err_from_errno(errno);
	for (size_t i = 0; a->at.ss_family != AF_UNIX && i < sizeof options / sizeof options[0]; i++)
		(void)setsockopt(fd, options[i].level, options[i].name, &options[i].value, sizeof options[i].value);
	*out = fd;
	return 0;
}

int gw_stream_listen(int *out, const struct gw_stream_address *a, struct gw_diag *why)
{
	const int one = 1, silence_ms = 60000;
	int fd, err = make(&fd, a);

	if (err)
		return err;
	(void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
	/* Also where bytes are on their way, which keep-alive does not look at. */
	(void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &silence_ms, sizeof silence_ms);
	if (bind(fd, (const struct sockaddr *)&a->at, a->n) || listen(fd, SOMAXCONN)) {
		err = gw_diag_set(why, gw_err_from_errno(errno), "%s", strerror(errno));
		(void)close(fd);
		return err;
	}
	*out = fd;
	return 0;
}

int gw_stream_connect(int *out, const struct gw_stream_address *a)
{
	int fd, err = make(&fd, a);

	if (err)
		return err;
	if (connect(fd, (const struct sockaddr *)&a->at, a->n) && errno != EINPROGRESS) {
		err = gw_err_from_errno(errno);
		(void)close(fd);
		return err;
	}
	*out = fd;
	return 0;
}

/* The families take turns (RFC 8305, section 4). Returns the index of the next address, and adds it to `tried`. */
static size_t next_to_try(const struct gw_stream_address *a, size_t count, unsigned *tried, int *family)
{
	size_t next = count;

	for (size_t i = 0; i < count; i++)
		if (!(*tried >> i & 1) && (next == count || (a[next].at.ss_family == *family && a[i].at.ss_family != *family)))
			next = i;
	*tried |= 1u << next;
	*family = a[next].at.ss_family;
	return next;
}

int gw_stream_connect_any(int *out, const struct gw_stream_address *a, size_t count, int wait_ms, const atomic_int *cancel)
{
	struct pollfd p[GW_STREAM_ADDRESSES_MAX];
	size_t begun = 0, open = 0;
	unsigned tried = 0;
	int family = AF_UNSPEC;

	*out = -1;
	while (*out < 0 && (begun < count || (open && wait_ms > 0)) && !(cancel && atomic_load(cancel))) {
		if (begun < count) {
			begun++;
			p[open].events = POLLOUT;
			if (gw_stream_connect(&p[open].fd, &a[next_to_try(a, count, &tried, &family)]))
				continue;
			open++;
		}
		if (poll(p, open, ATTEMPT_DELAY_MS) <= 0) {
			wait_ms -= begun == count ? ATTEMPT_DELAY_MS : 0;
			continue;
		}
		for (size_t i = open; i-- && *out < 0;) {
			if (p[i].revents && !(p[i].revents & (POLLERR | POLLHUP)))
				*out = p[i].fd;
			else if (p[i].revents)
				(void)close(p[i].fd);
			if (p[i].revents)
				p[i] = p[--open];
		}
	}
	for (size_t i = 0; i < open; i++)
		(void)close(p[i].fd);
	return *out >= 0 ? 0 : open ? GW_ETIMEOUT : GW_EUNREACH;
}
