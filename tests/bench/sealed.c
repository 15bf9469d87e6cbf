/*
 * godwitd as it would be with pieces sealed once, to be measured by swarm.py ("Encrypt once?" in the README). The linker
 * puts these functions between the daemon's own (--wrap).
 *
 * The publisher seals each piece with AES-256-GCM before it takes the digest, under a new key for each object. Key and
 * tags go from member to member over the control sockets, ahead of the head. Hosts keep and relay ciphertext, by direct
 * lanes that no longer encrypt, and open each piece once. With SEALED_MARKS set each record bears a Poly1305 under the
 * lane's key: without it, who alters bytes on the way has an honest host banned.
 *
 * For relays in a laboratory only: what is opened is thrown away, and nobody keeps a key but the last.
 */
#include <pthread.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "io/os/fs_os.h"
#include "io/os/store.h"
#include "io/zmq/cipher.h"
#include "io/zmq/peers.h"

#define WRAPPED(name) __typeof__(name) __real_##name, __wrap_##name
WRAPPED(gw_draft_file);
WRAPPED(gw_piece_bytes_for);
WRAPPED(gw_object_put);
WRAPPED(gw_peers_new);
WRAPPED(gw_peers_send);
WRAPPED(gw_cipher_encrypt);
WRAPPED(gw_cipher_decrypt);

enum { KEY = 32, TAG = 16, NONCE = 12, PIECES_MAX = 4096, HOSTS_MAX = 256, NO_MESSAGE = 0xc1 };

/* As it is sent, up to its last tag. */
struct seal {
	uint8_t kind, number, key[KEY], tags[PIECES_MAX][TAG];
};

static pthread_rwlock_t lock = PTHREAD_RWLOCK_INITIALIZER; /* over these; `told` is added to by the loop alone */
static struct seal last;
static size_t last_bytes, told_count;
static uint8_t told[HOSTS_MAX][GW_NET_KEY];

static void must(int good, const char *what)
{
	if (good)
		return;
	(void)fprintf(stderr, "sealed: cannot %s\n", what);
	abort();
}

/* --- keys --- */

static void rotate(const void *seal, size_t n)
{
	pthread_rwlock_wrlock(&lock);
	if (((const uint8_t *)seal)[offsetof(struct seal, number)] > last.number) {
		memcpy(&last, seal, n);
		last_bytes = n;
		told_count = 0;
	}
	pthread_rwlock_unlock(&lock);
}

static int is_told(const uint8_t *host)
{
	for (size_t i = 0; i < told_count; i++)
		if (!memcmp(told[i], host, GW_NET_KEY))
			return 1;
	return 0;
}

int __wrap_gw_peers_send(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const void *bytes, size_t n)
{
	pthread_rwlock_rdlock(&lock);
	must(told_count < HOSTS_MAX, "tell so many hosts");
	if (last_bytes && !is_told(key) && !__real_gw_peers_send(p, key, GW_CHANNEL_CONTROL, &last, last_bytes))
		memcpy(told[told_count++], key, GW_NET_KEY);
	pthread_rwlock_unlock(&lock);
	return __real_gw_peers_send(p, key, channel, bytes, n);
}

static struct gw_peers_config daemons;

static void on_frame(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const uint8_t *p, size_t n)
{
	if (p[0] == NO_MESSAGE && n > offsetof(struct seal, tags) && n <= sizeof last)
		rotate(p, n);
	else
		daemons.frame(ctx, key, channel, p, n);
}

int __wrap_gw_peers_new(struct gw_peers **out, const struct gw_peers_config *c, struct gw_diag *why)
{
	struct gw_peers_config own = daemons = *c;

	must(gw_cipher_possible(), "do AES-GCM on this processor");
	own.frame = on_frame;
	return __real_gw_peers_new(out, &own, why);
}

/* --- pieces --- */

static _Thread_local struct gw_file *draft;

struct gw_file *__wrap_gw_draft_file(struct gw_draft *d)
{
	return draft = __real_gw_draft_file(d);
}

static void seal_piece(struct seal *s, uint32_t i, uint64_t at, size_t n)
{
	uint8_t *p = malloc(n), nonce[NONCE] = {0};

	gw_put_le32(nonce, i);
	must(p && i < PIECES_MAX && !gw_fs_pread(gw_fs_os(), draft, p, n, at) &&
		     !crypto_aead_aes256gcm_encrypt_detached(p, s->tags[i], NULL, p, n, NULL, 0, NULL, nonce, s->key) &&
		     !gw_fs_pwrite(gw_fs_os(), draft, p, n, at),
	     "seal a piece");
	free(p);
}

/* The publisher asks this when the object is written, before it takes the digests. */
uint32_t __wrap_gw_piece_bytes_for(uint64_t object_bytes)
{
	static struct seal s = {.kind = NO_MESSAGE};
	uint32_t size = __real_gw_piece_bytes_for(object_bytes), pieces = 0;

	s.number++;
	crypto_aead_aes256gcm_keygen(s.key);
	for (uint64_t at = 0; at < object_bytes; at += size)
		seal_piece(&s, pieces++, at, (size_t)gw_min_u64(size, object_bytes - at));
	rotate(&s, offsetof(struct seal, tags) + (size_t)pieces * TAG);
	return size;
}

int __wrap_gw_object_put(struct gw_object *o, uint32_t piece, const void *p, size_t n, uint64_t now_ns)
{
	uint32_t leaves = gw_object_manifest(o)->table_pieces, i = piece - leaves;
	uint8_t *plain = (uint8_t *)(uintptr_t)p, nonce[NONCE] = {0}; /* the caller has no more use for it */
	int err = __real_gw_object_put(o, piece, p, n, now_ns);

	if (err || piece < leaves)
		return err;
	gw_put_le32(nonce, i);
	pthread_rwlock_rdlock(&lock);
	must(!crypto_aead_aes256gcm_decrypt_detached(plain, NULL, p, n, last.tags[i], NULL, 0, nonce, last.key), "open a piece");
	pthread_rwlock_unlock(&lock);
	return 0;
}

/* --- lanes --- */

/* Over no bytes it still shows that the sender has the lane's secret, which is its ticket. */
static void mark(struct gw_cipher *c, uint8_t tag[TAG], const uint8_t *p, size_t n)
{
	uint8_t key[KEY];

	(void)crypto_kdf_derive_from_key(key, sizeof key, c->number++, c->forth ? "gw-forth" : "gw-back.", c->secret);
	(void)crypto_onetimeauth(tag, p, getenv("SEALED_MARKS") ? n : 0, key);
}

void __wrap_gw_cipher_encrypt(struct gw_cipher *c, uint8_t head[GW_CIPHER_HEAD], uint8_t *p, size_t n)
{
	gw_put_le32(head, (uint32_t)n);
	mark(c, head + GW_CIPHER_HEAD - TAG, p, n);
}

int __wrap_gw_cipher_decrypt(struct gw_cipher *c, const uint8_t head[GW_CIPHER_HEAD], uint8_t *p)
{
	uint8_t tag[TAG];

	mark(c, tag, p, gw_cipher_bytes(head));
	return crypto_verify_16(tag, head + GW_CIPHER_HEAD - TAG) ? GW_ESIGNATURE : 0;
}
