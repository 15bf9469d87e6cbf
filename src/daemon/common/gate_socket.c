#include "daemon/common/gate_socket.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

void gw_gate_bytes_free(struct gw_gate_bytes *b)
{
	free(b->p);
	memset(b, 0, sizeof *b);
}

static int grow(struct gw_gate_bytes *b, size_t n)
{
	if (n > b->cap - b->n) {
		/* The first is the size that it keeps, mostly. */
		size_t cap = b->n ? 2 * b->n + n : n;
		uint8_t *q = realloc(b->p, cap);

		if (!q)
			return GW_ENOMEM;
		b->p = q;
		b->cap = cap;
	}
	return 0;
}

int gw_gate_bytes_reserve(struct gw_gate_bytes *b, size_t n)
{
	if (b->at && n > b->cap - b->n) {
		b->n -= b->at;
		memmove(b->p, b->p + b->at, b->n);
		b->at = 0;
	}
	return grow(b, n);
}

int gw_gate_bytes_add(struct gw_gate_bytes *b, const void *p, size_t n)
{
	if (grow(b, n))
		return GW_ENOMEM;
	if (n)
		memcpy(b->p + b->n, p, n);
	b->n += n;
	return 0;
}

static int send_some(int fd, const struct iovec *v, int n, size_t *sent)
{
	struct msghdr m = {.msg_iov = (struct iovec *)(uintptr_t)v, .msg_iovlen = (size_t)n};
	ssize_t got;

	do
		got = sendmsg(fd, &m, MSG_NOSIGNAL);
	while (got < 0 && errno == EINTR);
	*sent = got < 0 ? 0 : (size_t)got;
	return got >= 0 || errno == EAGAIN ? 0 : GW_ECLOSED;
}

int gw_gate_bytes_send(struct gw_gate_bytes *b, int fd)
{
	struct iovec v = {b->p + b->at, gw_gate_bytes_left(b)};
	size_t sent;
	int err = v.iov_len ? send_some(fd, &v, 1, &sent) : 0;

	if (v.iov_len && !err)
		b->at += sent;
	return err;
}

int gw_gate_socket_send(int fd, struct gw_gate_bytes *rest, const struct iovec *v, int n)
{
	size_t sent = 0;
	int err = 0;

	if (!gw_gate_bytes_left(rest))
		err = send_some(fd, v, n, &sent);
	for (int i = 0; i < n && !err; i++) {
		size_t gone = sent < v[i].iov_len ? sent : v[i].iov_len;

		sent -= gone;
		if (gone < v[i].iov_len)
			err = gw_gate_bytes_add(rest, (const uint8_t *)v[i].iov_base + gone, v[i].iov_len - gone);
	}
	return err;
}
