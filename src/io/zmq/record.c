#include "io/zmq/record.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>

#include "base/err.h"
#include "base/num.h"

static size_t bytes_left(const struct gw_record *r)
{
	return GW_CIPHER_HEAD + r->n - r->moved;
}

/* Moves the rest of a record into the socket or out of it. */
static int transfer(struct gw_record *r, int fd, int is_sending)
{
	const size_t in_head = (size_t)gw_min_u64(r->moved, GW_CIPHER_HEAD), in_frame = r->moved - in_head;
	struct iovec v[] = {{r->head + in_head, GW_CIPHER_HEAD - in_head},
			    {r->frame ? r->frame + in_frame : NULL, r->n - in_frame}};
	struct msghdr m = {.msg_iov = v, .msg_iovlen = 2};
	ssize_t n;

	if (!bytes_left(r))
		return 0;
	n = is_sending ? sendmsg(fd, &m, MSG_DONTWAIT | MSG_NOSIGNAL) : recvmsg(fd, &m, MSG_DONTWAIT);
	if (n <= 0)
		return n < 0 && (errno == EAGAIN || errno == EINTR) ? GW_EAGAIN : GW_ECLOSED;
	r->moved += (size_t)n;
	return bytes_left(r) ? GW_EAGAIN : 0;
}

/*
 * Over a border a block comes in a hundred packets, and the kernel should wake the reader only for the last. The mark
 * stays well below the size of the receive buffer, because Linux would otherwise enlarge the buffer and clamp the
 * window to the mark. The window sometimes stays there, at one block for each round trip.
 */
static void wake_when_complete(struct gw_record *r, int fd)
{
	socklen_t n = sizeof r->buffer_bytes;
	int bytes = (int)bytes_left(r);

	if (bytes > r->buffer_bytes / 4)
		(void)getsockopt(fd, SOL_SOCKET, SO_RCVBUF, &r->buffer_bytes, &n);
	if (bytes > r->buffer_bytes / 4)
		bytes = r->buffer_bytes / 4;
	if (bytes != r->wake_bytes)
		(void)setsockopt(fd, SOL_SOCKET, SO_RCVLOWAT, &bytes, sizeof bytes);
	r->wake_bytes = bytes;
}

static int read_head(struct gw_record *r, int fd, size_t max_bytes)
{
	const int err = transfer(r, fd, 0);

	if (err)
		return err;
	if (gw_cipher_bytes(r->head) > max_bytes)
		return GW_ELIMIT;
	r->n = gw_cipher_bytes(r->head);
	r->frame = malloc(r->n ? r->n : 1);
	return r->frame ? 0 : GW_ENOMEM;
}

int gw_record_read(struct gw_record *r, int fd, size_t max_bytes, uint8_t **frame, size_t *n)
{
	int err = r->frame ? 0 : read_head(r, fd, max_bytes);

	if (!err)
		err = transfer(r, fd, 0);
	if (err == GW_EAGAIN)
		wake_when_complete(r, fd);
	if (!err)
		err = gw_cipher_decrypt(&r->cipher, r->head, r->frame);
	if (err)
		return err;
	*frame = r->frame;
	*n = r->n;
	r->frame = NULL;
	r->n = r->moved = 0;
	wake_when_complete(r, fd);
	return 0;
}

void gw_record_begin(struct gw_record *r, uint8_t *frame, size_t n)
{
	assert(!r->frame && frame);
	r->frame = frame;
	r->n = n;
	r->moved = 0;
	gw_cipher_encrypt(&r->cipher, r->head, frame, n);
}

int gw_record_write(struct gw_record *r, int fd)
{
	const int err = transfer(r, fd, 1);

	if (!err) {
		free(r->frame);
		r->frame = NULL;
	}
	return err;
}
