/*
 * Pieces from one host to another, bare: what the network's encryption, the digest and the file take, without any daemon.
 *   carry [MIB] [ROUNDS]
 * curve: CURVE on the connection. direct: AES-256-GCM of each block in its place, as on direct lanes.
 * Prints RESULT lines; carry.py runs this beside two real hosts.
 */
#include <pthread.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <zmq.h>

#include "clock.h"

enum { BLOCK = 256 << 10, PIECE = 1 << 20, QUEUE = 32, DIGEST = 32, KEY = 32, MARK = 16, PORT_MAX = 64 };

/* Of a hop. */
enum guard { CURVE, DIRECT, GUARDS };
static const char *const guards[] = {"curve", "direct"};

struct carry {
	size_t pieces;
	enum guard guard;
	int fd;
	uint8_t *bytes; /* a piece, sent again and again */
	void *context[2], *from, *to;
};

static const uint8_t key[KEY] = {1}, nonce[24];

static void must(int good, const char *what)
{
	if (good)
		return;
	(void)fprintf(stderr, "carry: %s: %s\n", what, zmq_strerror(zmq_errno()));
	exit(1);
}

static int has_marks(const struct carry *c)
{
	return c->guard == DIRECT;
}

static int put_mark(uint8_t *block, uint8_t mark[MARK])
{
	return crypto_aead_aes256gcm_encrypt_detached(block, mark, NULL, block, BLOCK, NULL, 0, NULL, nonce, key);
}

static int check_mark(uint8_t *block, const uint8_t mark[MARK])
{
	return crypto_aead_aes256gcm_decrypt_detached(block, NULL, block, BLOCK, mark, NULL, 0, nonce, key);
}

static void *send_all(void *arg)
{
	struct carry *c = arg;
	uint8_t mark[MARK];

	for (size_t i = 0; i < c->pieces; i++)
		for (size_t at = 0; at < PIECE; at += BLOCK) {
			if (has_marks(c)) {
				must(!put_mark(c->bytes + at, mark), "mark");
				must(zmq_send(c->from, mark, sizeof mark, ZMQ_SNDMORE) == sizeof mark, "send");
			}
			must(zmq_send(c->from, c->bytes + at, BLOCK, 0) == BLOCK, "send");
		}
	return NULL;
}

/* As a host takes a piece in: its digest, then its place in the file. */
static void take_all(struct carry *c)
{
	uint8_t *piece = malloc(PIECE), digest[DIGEST], mark[MARK];

	must(piece != NULL, "memory");
	for (size_t i = 0; i < c->pieces; i++) {
		for (size_t at = 0; at < PIECE; at += BLOCK) {
			must(!has_marks(c) || zmq_recv(c->to, mark, sizeof mark, 0) == sizeof mark, "receive");
			must(zmq_recv(c->to, piece + at, BLOCK, 0) == BLOCK, "receive");
			must(!has_marks(c) || !check_mark(piece + at, mark), "verify");
		}
		(void)crypto_generichash(digest, sizeof digest, piece, PIECE, NULL, 0);
		must(pwrite(c->fd, piece, PIECE, (off_t)(i * PIECE)) == PIECE, "write");
	}
	free(piece);
}

static void secure(struct carry *c)
{
	uint8_t pk[2][KEY], sk[2][KEY];
	int server = 1;

	if (c->guard != CURVE)
		return;
	for (int i = 0; i < 2; i++)
		(void)crypto_box_keypair(pk[i], sk[i]);
	must(!zmq_setsockopt(c->to, ZMQ_CURVE_SERVER, &server, sizeof server) &&
		     !zmq_setsockopt(c->to, ZMQ_CURVE_SECRETKEY, sk[0], KEY) &&
		     !zmq_setsockopt(c->from, ZMQ_CURVE_SERVERKEY, pk[0], KEY) &&
		     !zmq_setsockopt(c->from, ZMQ_CURVE_PUBLICKEY, pk[1], KEY) &&
		     !zmq_setsockopt(c->from, ZMQ_CURVE_SECRETKEY, sk[1], KEY),
	     "keys");
}

/* A context for each side: as two hosts have, two threads of their own en- and decrypt. */
static int carry(void *arg)
{
	struct carry *c = arg;
	int queue = QUEUE, forever = -1;
	char port[PORT_MAX];
	size_t n = sizeof port;
	pthread_t sender;

	for (int i = 0; i < 2; i++)
		c->context[i] = zmq_ctx_new();
	c->from = zmq_socket(c->context[0], ZMQ_PUSH);
	c->to = zmq_socket(c->context[1], ZMQ_PULL);
	secure(c);
	must(!zmq_setsockopt(c->from, ZMQ_SNDHWM, &queue, sizeof queue) && !zmq_setsockopt(c->to, ZMQ_RCVHWM, &queue, sizeof queue) &&
		     !zmq_setsockopt(c->from, ZMQ_LINGER, &forever, sizeof forever) && !zmq_bind(c->to, "tcp://127.0.0.1:*") &&
		     !zmq_getsockopt(c->to, ZMQ_LAST_ENDPOINT, port, &n) && !zmq_connect(c->from, port),
	     "connection");
	must(!pthread_create(&sender, NULL, send_all, c), "thread");
	take_all(c);
	(void)pthread_join(sender, NULL);
	(void)zmq_close(c->from);
	(void)zmq_close(c->to);
	for (int i = 0; i < 2; i++)
		(void)zmq_ctx_term(c->context[i]);
	return 0;
}

static void print(const char *name, const struct bench_time *t, size_t pieces, double curve_s)
{
	double gb = 1e-9 * (double)(pieces * PIECE);

	printf("RESULT carry.%s %.3f GB/s cpu_s_per_gb=%.2f", name, gb / t->wall_s, t->cpu_s / gb);
	if (curve_s > 0)
		printf(" of_curve=%.2f", curve_s / t->wall_s);
	printf("\n");
}

int main(int argc, char **argv)
{
	struct carry c = {.pieces = argc > 1 ? strtoull(argv[1], NULL, 0) : 512};
	int rounds = argc > 2 ? atoi(argv[2]) : 3;
	struct bench_time t;
	double curve_s = 0;
	FILE *f = tmpfile();

	if (!c.pieces || rounds < 1 || !f || sodium_init() < 0) {
		(void)fprintf(stderr, "usage: carry [MIB] [ROUNDS]\n");
		return 2;
	}
	c.fd = fileno(f);
	c.bytes = malloc(PIECE);
	must(c.bytes != NULL, "memory");
	randombytes_buf(c.bytes, PIECE);
	for (c.guard = CURVE; c.guard < GUARDS; c.guard++) {
		if (c.guard == DIRECT && !crypto_aead_aes256gcm_is_available())
			continue;
		must(!bench_median(&t, rounds, NULL, carry, &c), "carry");
		print(guards[c.guard], &t, c.pieces, curve_s);
		curve_s = c.guard == CURVE ? t.wall_s : curve_s;
	}
	free(c.bytes);
	(void)fclose(f);
	return 0;
}
