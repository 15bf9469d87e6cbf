/* Reads and writes the records of a direct lane (proto/LANES.md) on a socket, without blocking. */
#ifndef GW_IO_ZMQ_RECORD_H
#define GW_IO_ZMQ_RECORD_H

#include "io/zmq/cipher.h"

/* One direction of a connection, with the record that is under way. It starts zeroed, apart from the cipher. */
struct gw_record {
	struct gw_cipher cipher;
	uint8_t head[GW_CIPHER_HEAD];
	uint8_t *frame; /* malloced, or NULL */
	size_t n;
	size_t moved;	  /* bytes of the head and the frame together */
	int wake_bytes;	  /* the reader's present SO_RCVLOWAT */
	int buffer_bytes; /* the reader's SO_RCVBUF, when it last looked */
};

/*
 * Returns the next frame, malloced. After that or GW_EAGAIN, call again when the socket is readable. Other errors
 * are final: GW_ECLOSED, GW_ENOMEM, GW_ELIMIT for a frame over max_bytes, and GW_ESIGNATURE for a record that was
 * altered.
 */
int gw_record_read(struct gw_record *r, int fd, size_t max_bytes, uint8_t **frame, size_t *n);

/* Takes a malloced frame and encrypts it in place. The previous record must have been written. */
void gw_record_begin(struct gw_record *r, uint8_t *frame, size_t n);
/* Returns 0 once all of it is written and its frame is freed, GW_EAGAIN before that, or GW_ECLOSED. */
int gw_record_write(struct gw_record *r, int fd);

#endif
