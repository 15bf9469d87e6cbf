/*
 * Gives libzmq a TCP connection that it neither accepted nor opened itself: one from a shared port, a proxy or a relay.
 *
 * libzmq has no call for this, but it listens on any descriptor that it is given (ZMQ_USE_FD). It gets one end of a
 * datagram socket pair, and connections are sent through the other end. The kernel refuses to accept on such a socket,
 * so adopt.c defines accept and accept4 for the whole program, and only in that case receives the descriptor instead.
 * libzmq then has the real connection: nothing is copied, and its peer and its TCP state can be read as usual.
 *
 * The socket's monitor reports ZMQ_EVENT_ACCEPTED, or ZMQ_EVENT_ACCEPT_FAILED.
 */
#ifndef GW_IO_ZMQ_ADOPT_H
#define GW_IO_ZMQ_ADOPT_H

/* Makes the ZeroMQ socket adopt what is sent to *inlet, which the caller closes. */
int gw_adopt_open(void *socket, int *inlet);
/* Takes the descriptor, also on error. -1 reports a failure to connect. Any thread may call this. */
int gw_adopt(int inlet, int fd);

#endif
