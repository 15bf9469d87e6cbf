/*
 * Messages between a trainer's rank and the daemon: over a Unix socket of seqpacket.h as they are, or over TCP between
 * two who share a secret, encrypted and authenticated (proto/PUBLISH.md, "Other hosts"). Not ZeroMQ, since libgodwit
 * must not link what may abort a trainer.
 *
 * Nothing blocks, and nothing is read ahead: the descriptor is readable as long as there is a message. After any error
 * but GW_EAGAIN the channel is of no more use.
 */
#ifndef GW_IO_OS_CHANNEL_H
#define GW_IO_OS_CHANNEL_H

#include "base/file.h"
#include "wire/msg.h"

struct gw_channel;

enum { GW_CHANNEL_SPELLINGS = 20 };

struct gw_channel_secret {
	uint8_t b[32]; /* the digest of the file, byte for byte */
	/* The digests of the file as editors may have saved it. The daemon also accepts a rank that has one of these. */
	uint8_t spellings[GW_CHANNEL_SPELLINGS][32];
	unsigned spelling_count;
};

/* From a file of 32 to 4096 bytes that others cannot read. */
int gw_channel_secret(struct gw_channel_secret *s, struct gw_fs *fs, const char *path, struct gw_diag *why);

/* Takes the descriptor, also on error. secret: NULL for a Unix socket; copied. */
int gw_channel_new(struct gw_channel **out, int fd, const struct gw_channel_secret *secret, int is_daemon);
void gw_channel_free(struct gw_channel *c);
/* For a child of fork: closes the descriptor, and touches nothing else. The channel can then only be freed. */
void gw_channel_close_socket(struct gw_channel *c);
int gw_channel_fd(const struct gw_channel *c);

/* 0 when the other side's greeting is in, and messages can be sent; else GW_EAGAIN. Receiving sees to it as well. */
int gw_channel_greet(struct gw_channel *c);
/* fd: goes along on a Unix socket, or -1. Over TCP, up to two frames' worth waits for a flush (GW_ELIMIT). */
int gw_channel_send(struct gw_channel *c, const struct gw_msg *m, int fd);
/* Sends what is kept; GW_EAGAIN while some is left. */
int gw_channel_flush(struct gw_channel *c);
/* *m lasts until the next call; *fd is the caller's, or -1. GW_ESIGNATURE: not from one who has the secret. */
int gw_channel_receive(struct gw_channel *c, struct gw_msg *m, int *fd);

#endif
