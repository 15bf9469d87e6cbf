/* The other end of curve_client.h, as blocking. It lets anybody in, and fails the test where the client does not play
 * its part. */
#ifndef GW_TESTS_UNIT_CURVE_SERVER_H
#define GW_TESTS_UNIT_CURVE_SERVER_H

#include "tests/unit/support/unit.h"
#include "curve_client.h"

enum { CS_ADDS = 2 + 33, CS_FRAME_MAX = 2 + 255 }; /* bytes: only short frames are made and opened */
enum { CS_MORE = 1, CS_COMMAND = 2 };

struct curve_server {
	int fd;
	uint8_t key[crypto_box_BEFORENMBYTES]; /* of this connection */
	uint64_t nonce;
};

/* Writes a short nonce, and the box behind it. */
static inline void cs_box(struct curve_server *s, uint8_t *out, const char *name, const uint8_t *p, size_t n)
{
	uint8_t full[24];

	s->nonce++;
	memcpy(full, name, 16);
	for (int i = 0; i < 8; i++)
		out[i] = full[16 + i] = (uint8_t)(s->nonce >> (56 - 8 * i));
	ck_assert(!crypto_box_easy_afternm(out + 8, p, n, full, s->key));
}

static inline void cs_welcome(struct curve_server *s, const uint8_t own_sk[32])
{
	uint8_t hello[200], b[168] = "\x07WELCOME", full[24] = "WELCOME-", plain[128] = {0}, sk[32];

	ck_assert(!cc_answer(s->fd, hello, sizeof hello));
	ck_assert(!crypto_box_keypair(plain, sk) && !crypto_box_beforenm(s->key, hello + 80, sk));
	ck_assert(!crypto_box_easy(b + 24, plain, sizeof plain, full, hello + 80, own_sk));
	ck_assert(!cc_command(s->fd, b, sizeof b));
}

static inline void cs_ready(struct curve_server *s)
{
	static const uint8_t metadata[] = "\x0bSocket-Type\0\0\0\x06ROUTER";
	uint8_t head[9], initiate[512], b[6 + 8 + 16 + sizeof metadata - 1] = "\x05READY";

	ck_assert(!cc_recv(s->fd, head, sizeof head) && head[7] == 1 && !cc_recv(s->fd, initiate, 256u + head[8]));
	cs_box(s, b + 6, "CurveZMQREADY---", metadata, sizeof metadata - 1);
	ck_assert(!cc_command(s->fd, b, sizeof b));
}

static inline void curve_server_shake(struct curve_server *s, const uint8_t own_sk[32])
{
	uint8_t greeting[64] = {0xff, [9] = 0x7f, 3, 0, 'C', 'U', 'R', 'V', 'E', [32] = 1};

	ck_assert(!cc_send(s->fd, greeting, sizeof greeting) && !cc_recv(s->fd, greeting, sizeof greeting));
	cs_welcome(s, own_sk);
	cs_ready(s);
}

/* Makes the next frame and says how long it is. */
static inline size_t curve_server_frame(struct curve_server *s, uint8_t *out, const char *text, uint8_t flags)
{
	uint8_t plain[CS_FRAME_MAX] = {flags};
	size_t n = strlen(text);

	memcpy(plain + 1, text, n);
	memcpy(out, "\0\0\x07MESSAGE", 10);
	out[1] = (uint8_t)(CS_ADDS - 2 + n);
	cs_box(s, out + 10, "CurveZMQMESSAGES", plain, 1 + n);
	return CS_ADDS + n;
}

/* The n bytes that a frame of the client's holds. */
static inline void curve_server_open(const struct curve_server *s, const uint8_t *frame, uint8_t *out, size_t n)
{
	uint8_t full[24] = "CurveZMQMESSAGEC", plain[CS_FRAME_MAX];

	memcpy(full + 16, frame + 10, 8);
	ck_assert(!crypto_box_open_easy_afternm(plain, frame + 18, 16 + 1 + n, full, s->key));
	memcpy(out, plain + 1, n);
}

#endif
