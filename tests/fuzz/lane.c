/*
 * The reader of a direct lane. However the stream is damaged and cut into pieces, what is delivered is a prefix of what
 * was sent: exactly the records before the first byte that differs, each as soon as it is whole. An undamaged lane ends
 * only with its connection.
 *
 * The input is a byte (bit 0: the reader has dialled; the rest: at which frame its owner frees it), then steps of
 * three: what, x, y. The socket is real. The threads are played here, so that an input always runs the same way.
 */
#include "fuzz.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/err.h"
#include "base/num.h"
#include "io/zmq/record.h"

const char fuzz_name[] = "lane";

enum { STEPS_MAX = 48, FRAME_MAX = 250, STREAM_MAX = STEPS_MAX * (GW_CIPHER_HEAD + 255) };
enum step { RECORD, PASS, FLIP, DROP, INSERT, REPEAT, REFLECT, KINDS };

struct stream {
	uint8_t p[STREAM_MAX];
	size_t n;
};

static struct {
	struct gw_cipher cipher;
	struct stream sent, wire; /* before the damage, and after */
	struct {
		size_t n, end;
	} record[STEPS_MAX];
	size_t records, delivered, free_at;
	size_t passed, intact; /* bytes of the wire */
	int fd[2], closed;     /* the reader's, the sender's */
	struct gw_record reader;
	int is_open;
} w;

/* As TCP says it: not below the low-water mark. */
static int is_readable(void)
{
	int unread = 0, mark = 0;
	socklen_t n = sizeof mark;
	int err = ioctl(w.fd[0], FIONREAD, &unread) || getsockopt(w.fd[0], SOL_SOCKET, SO_RCVLOWAT, &mark, &n);

	assert(!err);
	return w.closed || unread >= mark;
}

/* --- the owner --- */

static uint8_t byte_of(size_t record, size_t at)
{
	return (uint8_t)(record * 37 + at);
}

static int next_is_too_long(void)
{
	return w.delivered < w.records && w.record[w.delivered].n > FRAME_MAX;
}

static int next_is_due(void)
{
	return w.delivered < w.records && w.record[w.delivered].end <= w.intact && !next_is_too_long();
}

static void close_lane(void)
{
	free(w.reader.frame);
	w.is_open = 0;
}

static void settle(void)
{
	while (w.is_open && is_readable()) {
		uint8_t *p;
		size_t n;
		const int err = gw_record_read(&w.reader, w.fd[0], FRAME_MAX, &p, &n);

		if (!err) {
			assert(next_is_due() && n == w.record[w.delivered].n);
			for (size_t i = 0; i < n; i++)
				assert(p[i] == byte_of(w.delivered, i));
			free(p);
			if (++w.delivered == w.free_at)
				close_lane();
		} else if (err != GW_EAGAIN) {
			assert(!next_is_due());
			assert(err == GW_ECLOSED ? w.closed : w.intact < w.passed || next_is_too_long());
			close_lane();
		}
	}
}

/* --- the sender, and who is on the way --- */

static void append(struct stream *s, const uint8_t *p, size_t n)
{
	memcpy(s->p + s->n, p, n);
	s->n += n;
}

static void append_record(struct stream *s, size_t number, size_t n, int reflected)
{
	uint8_t record[GW_CIPHER_HEAD + 255];
	struct gw_cipher c = w.cipher;

	c.number = number;
	c.forth ^= reflected;
	for (size_t i = 0; i < n; i++)
		record[GW_CIPHER_HEAD + i] = byte_of(number, i);
	gw_cipher_encrypt(&c, record, record + GW_CIPHER_HEAD, n);
	append(s, record, GW_CIPHER_HEAD + n);
}

static void pass(size_t n)
{
	ssize_t put = send(w.fd[1], w.wire.p + w.passed, n, MSG_DONTWAIT | MSG_NOSIGNAL);

	assert(put == (ssize_t)n);
	w.passed += n;
	while (w.intact < gw_min_u64(w.passed, w.sent.n) && w.wire.p[w.intact] == w.sent.p[w.intact])
		w.intact++;
	settle();
	assert(!w.is_open || !next_is_due());
}

static void step(enum step what, uint8_t x, uint8_t y)
{
	size_t waiting = w.wire.n - w.passed, within = (size_t)gw_min_u64(x + 256u * y, waiting);

	if (what == RECORD) {
		append_record(&w.sent, w.records, x, 0);
		append_record(&w.wire, w.records, x, 0);
		w.record[w.records].n = x;
		w.record[w.records++].end = w.sent.n;
	} else if (what == PASS) {
		pass(within);
	} else if (what == FLIP && x < waiting) {
		w.wire.p[w.wire.n - 1 - x] ^= y;
	} else if (what == DROP) {
		w.wire.n -= within;
	} else if (what == INSERT) {
		append(&w.wire, &x, 1);
	} else if (what == REPEAT && x < w.records) {
		append_record(&w.wire, x, w.record[x].n, 0);
	} else if (what == REFLECT) {
		append_record(&w.wire, w.records, x, 1);
	}
}

static void begin(uint8_t how)
{
	int err;

	if (!gw_cipher_possible()) {
		puts("SKIP: libsodium has no AES-GCM on this processor, so all lanes keep CURVE");
		exit(77);
	}
	memset(&w, 0, sizeof w);
	w.reader.cipher.forth = w.cipher.forth = !(how & 1);
	w.is_open = 1;
	w.free_at = how >> 1;
	err = socketpair(AF_UNIX, SOCK_STREAM, 0, w.fd);
	assert(!err);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	begin(n ? p[0] : 0);
	for (size_t at = 1; w.is_open && at + 3 <= n && at < 3 * STEPS_MAX; at += 3)
		step((enum step)(p[at] % KINDS), p[at + 1], p[at + 2]);
	if (w.is_open)
		pass(w.wire.n - w.passed);
	w.closed = !shutdown(w.fd[1], SHUT_WR);
	settle();
	assert(!w.is_open);
	(void)close(w.fd[0]);
	(void)close(w.fd[1]);
	return 0;
}
