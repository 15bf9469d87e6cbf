#include "io/zmq/adopt.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <zmq.h>

#include "io/zmq/net.h"

union descriptor_message {
	struct cmsghdr header;
	char bytes[CMSG_SPACE(sizeof(int))];
};

int gw_adopt_open(void *socket, int *inlet)
{
	const int none = -1;
	int pair[2], err = 0;

	if (socketpair(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair))
		return gw_err_from_errno(errno);
	/* With ZMQ_USE_FD the address is not used. */
	if (zmq_setsockopt(socket, ZMQ_USE_FD, &pair[0], sizeof pair[0]) || zmq_bind(socket, "tcp://127.0.0.1:1")) {
		err = gw_net_error();
		(void)close(pair[0]);
		(void)close(pair[1]);
	}
	(void)zmq_setsockopt(socket, ZMQ_USE_FD, &none, sizeof none);
	*inlet = err ? -1 : pair[1];
	return err;
}

int gw_adopt(int inlet, int fd)
{
	union descriptor_message control = {};
	struct iovec byte = {(char[]){0}, 1};
	struct msghdr m = {.msg_iov = &byte, .msg_iovlen = 1};
	int err;

	if (fd >= 0) {
		m.msg_control = &control;
		m.msg_controllen = sizeof control;
		control.header.cmsg_len = CMSG_LEN(sizeof fd);
		control.header.cmsg_level = SOL_SOCKET;
		control.header.cmsg_type = SCM_RIGHTS;
		memcpy(CMSG_DATA(&control.header), &fd, sizeof fd);
	}
	err = sendmsg(inlet, &m, MSG_DONTWAIT | MSG_NOSIGNAL) < 0 ? gw_err_from_errno(errno) : 0;
	if (fd >= 0)
		(void)close(fd);
	return err;
}

static int receive(int outlet)
{
	union descriptor_message control = {};
	struct iovec byte = {(char[]){0}, 1};
	struct msghdr m = {
		.msg_iov = &byte, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	int fd = -1;

	if (recvmsg(outlet, &m, MSG_DONTWAIT | MSG_CMSG_CLOEXEC) >= 0 && m.msg_controllen >= CMSG_LEN(sizeof fd))
		memcpy(&fd, CMSG_DATA(&control.header), sizeof fd);
	if (fd < 0)
		errno = ECONNABORTED; /* libzmq aborts at an error that it does not expect. */
	return fd;
}

/* The assembler names replace the C library's functions, whose declarations use a GNU extension. */
__attribute__((visibility("default"))) int gw_accept4(int listener, void *address, socklen_t *n,
						      int flags) __asm__("accept4");
__attribute__((visibility("default"))) int gw_accept(int listener, void *address, socklen_t *n) __asm__("accept");

int gw_accept4(int listener, void *address, socklen_t *n, int flags)
{
	const int fd = (int)syscall(SYS_accept4, listener, address, n, flags);

	return fd < 0 && errno == EOPNOTSUPP ? receive(listener) : fd;
}

int gw_accept(int listener, void *address, socklen_t *n)
{
	return gw_accept4(listener, address, n, 0);
}
