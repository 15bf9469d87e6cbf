#include "io/os/sockets/channel.h"

#include <errno.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/num.h"
#include "base/refusal.h"
#include "base/utf8.h"
#include "io/os/files/fs_os.h"
#include "io/os/sockets/seqpacket.h"
#include "trust/key.h"
#include "wire/codec.h"

enum {
	KEY = 32,
	MAGIC = 8,
	LENGTH = 4,
	TAG = crypto_aead_chacha20poly1305_ietf_ABYTES,
	NONCE = crypto_aead_chacha20poly1305_ietf_NPUBBYTES,
	SEALED_MAX = LENGTH + GW_FRAME_MAX + TAG,
	FIRST_MAX = 2048, /* bytes of a frame from who has not shown the secret yet */
	SECRET_MAX = 4096,
};

static const char magic[MAGIC] = "GWRANK1";

struct direction {
	uint8_t key[KEY];
	uint64_t frames;
};

struct gw_channel {
	int fd, sealed, is_daemon, greeted;
	struct gw_channel_secret secret;
	uint8_t pk[KEY], sk[KEY];
	struct direction rx, tx;
	uint8_t session[2][KEY]; /* for rx and tx, until the first frame shows which spelling the other side has */
	uint8_t *in;
	size_t in_n, out_at;
	struct gw_wr out;
	struct gw_arena arena;
};

/* Hashes the secret with the given line breaks, between a beginning and an end. */
static void hash_spelling(uint8_t out[KEY], const char *begin, const char *text, size_t n, const char *eol, const char *end)
{
	int is_text = gw_utf8_ok(text, n);
	crypto_generichash_state h;

	(void)crypto_generichash_init(&h, NULL, 0, KEY);
	(void)crypto_generichash_update(&h, (const uint8_t *)begin, strlen(begin));
	for (size_t i = 0; i < n; i++) {
		if (is_text && text[i] == '\n')
			(void)crypto_generichash_update(&h, (const uint8_t *)eol, strlen(eol));
		else if (!is_text || text[i] != '\r')
			(void)crypto_generichash_update(&h, (const uint8_t *)text + i, 1);
	}
	(void)crypto_generichash_update(&h, (const uint8_t *)end, strlen(end));
	(void)crypto_generichash_final(&h, out, KEY);
	gw_wipe(&h, sizeof h);
}

/* Trimming the file on both sides would lock out the ranks of release 0.5.0, which hash every byte. */
static void add_spellings(struct gw_channel_secret *s, const char *file, size_t bytes)
{
	static const char *const begins[] = {"", "\xef\xbb\xbf"}, *const eols[] = {"\n", "\r\n"};
	static const char *const ends[][5] = {{"", " ", "\n", " \n", "\n\n"}, {"", " ", "\r\n", " \r\n", "\r\n\r\n"}};
	const char *text = file;
	size_t n = bytes;

	gw_utf8_trim(&text, &n);
	s->spelling_count = 0;
	if (n < KEY) /* No spelling may be easier to guess than the shortest secret. */
		return;
	for (size_t i = 0; i < 2; i++)
		for (size_t j = 0; j < 2; j++)
			for (size_t k = 0; k < 5; k++)
				hash_spelling(s->spellings[s->spelling_count++], begins[i], text, n, eols[j], ends[j][k]);
}

int gw_channel_secret(struct gw_channel_secret *s, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	uint8_t bytes[SECRET_MAX];
	struct gw_file *f;
	struct gw_stat st;
	int err = gw_trust_init();

	if (!err)
		err = gw_fs_open(fs, path, GW_OPEN_READ, &f);
	if (err)
		return gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err));
	err = gw_fs_fstat(fs, f, &st);
	if (!err && !gw_is_private(path, st.mode))
		err = gw_diag_set(why, GW_EACCESS,
				  "%s can be read by other users (mode %03o); restrict it with chmod 600, or mount it "
				  "as a read-only secret", path, st.mode & 0777);
	if (!err && (st.size < KEY || st.size > SECRET_MAX))
		err = gw_diag_set(why, GW_ECONFIG,
				  "%s has the wrong size: it has %llu bytes, but a secret must have %d to %d random bytes; "
				  "make one with `umask 077; openssl rand -hex 32 >FILE`",
				  path, (unsigned long long)st.size, KEY, SECRET_MAX);
	if (!err)
		err = gw_fs_pread(fs, f, bytes, st.size, 0);
	if (!err) /* Anyone who can read the repository would know such a secret. */
		err = gw_refuse_pointer(why, GW_ECONFIG, path, bytes, st.size);
	if (!err) {
		(void)crypto_generichash(s->b, sizeof s->b, bytes, st.size, NULL, 0);
		add_spellings(s, (const char *)bytes, st.size);
	}
	gw_wipe(bytes, sizeof bytes);
	gw_fs_close(fs, f);
	return err ? gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err)) : 0;
}

int gw_channel_new(struct gw_channel **out, int fd, const struct gw_channel_secret *secret, int is_daemon)
{
	struct gw_channel *c = malloc(sizeof *c);

	if (!c) {
		close(fd);
		return GW_ENOMEM;
	}
	*c = (struct gw_channel){
		.fd = fd, .sealed = !!secret, .is_daemon = is_daemon, .greeted = !secret, .in = malloc(SEALED_MAX)};
	gw_wr_init(&c->out, 2 * SEALED_MAX);
	gw_arena_init(&c->arena, GW_FRAME_MAX);
	if (secret) {
		c->secret = *secret;
		(void)crypto_kx_keypair(c->pk, c->sk);
		gw_wr_bytes(&c->out, magic, MAGIC);
		gw_wr_bytes(&c->out, c->pk, KEY);
	}
	if (!c->in || c->out.err) {
		gw_channel_free(c);
		return GW_ENOMEM;
	}
	*out = c;
	return 0;
}

void gw_channel_close_socket(struct gw_channel *c)
{
	gw_seq_close_fds(&c->fd, 1);
}

void gw_channel_free(struct gw_channel *c)
{
	if (!c)
		return;
	gw_channel_close_socket(c);
	gw_wr_free(&c->out);
	gw_arena_reset(&c->arena);
	free(c->in);
	gw_wipe(c, sizeof *c);
	free(c);
}

int gw_channel_fd(const struct gw_channel *c)
{
	return c->fd;
}

/* --- sending --- */

static int error_of(ssize_t n)
{
	return n < 0 && (errno == EAGAIN || errno == EINTR) ? GW_EAGAIN : GW_ECLOSED;
}

int gw_channel_flush(struct gw_channel *c)
{
	while (c->out_at < c->out.n) {
		ssize_t n = send(c->fd, c->out.p + c->out_at, c->out.n - c->out_at, MSG_NOSIGNAL);

		if (n <= 0)
			return error_of(n);
		c->out_at += (size_t)n;
	}
	c->out.n = c->out_at = 0;
	return 0;
}

static int send_sealed(struct gw_channel *c, const struct gw_msg *m)
{
	size_t at = c->out.n + LENGTH, n;
	uint8_t nonce[NONCE] = {0};
	int err = gw_wr_reserve(&c->out, LENGTH) ? gw_msg_encode(m, &c->out) : c->out.err;

	n = c->out.n - at;
	if (err || !gw_wr_reserve(&c->out, TAG)) {
		c->out.n = at - LENGTH; /* nothing leaves in the clear */
		return err ? err : c->out.err;
	}
	gw_put_le32(c->out.p + at - LENGTH, (uint32_t)n);
	gw_put_le64(nonce, c->tx.frames++);
	(void)crypto_aead_chacha20poly1305_ietf_encrypt(c->out.p + at, NULL, c->out.p + at, n, NULL, 0, NULL, nonce,
							c->tx.key);
	return 0;
}

int gw_channel_send(struct gw_channel *c, const struct gw_msg *m, int fd)
{
	int err;

	if (c->sealed)
		return c->greeted ? send_sealed(c, m) : GW_ESTATE;
	err = gw_msg_encode(m, &c->out);
	if (!err)
		err = gw_seq_send(c->fd, c->out.p, c->out.n, &fd, fd >= 0);
	c->out.n = 0;
	return err == GW_EAGAIN ? GW_ELIMIT : err; /* hundreds of messages are unread */
}

/* --- receiving --- */

static int fill(struct gw_channel *c, size_t bytes)
{
	while (c->in_n < bytes) {
		ssize_t n = recv(c->fd, c->in + c->in_n, bytes - c->in_n, 0);

		if (n <= 0)
			return error_of(n);
		c->in_n += (size_t)n;
	}
	return 0;
}

static void derive_keys(struct gw_channel *c, const uint8_t secret[KEY])
{
	(void)crypto_generichash(c->rx.key, KEY, c->session[0], KEY, secret, KEY);
	(void)crypto_generichash(c->tx.key, KEY, c->session[1], KEY, secret, KEY);
}

/* The daemon says nothing before the rank's first frame, so it can still choose the keys that open that frame. */
static void choose_spelling(struct gw_channel *c, const uint8_t *frame, size_t n)
{
	uint8_t nonce[NONCE] = {0}, plain[FIRST_MAX];

	for (unsigned i = 0; c->is_daemon && !c->tx.frames && i < c->secret.spelling_count; i++) {
		if (!crypto_aead_chacha20poly1305_ietf_decrypt(plain, NULL, NULL, frame, n + TAG, NULL, 0, nonce, c->rx.key))
			break;
		derive_keys(c, c->secret.spellings[i]);
	}
	gw_wipe(c->session, sizeof c->session);
}

int gw_channel_greet(struct gw_channel *c)
{
	int err = c->greeted ? 0 : fill(c, MAGIC + KEY);

	if (err || c->greeted)
		return err;
	if (memcmp(c->in, magic, MAGIC) ||
	    (c->is_daemon ? crypto_kx_server_session_keys : crypto_kx_client_session_keys)(c->session[0], c->session[1],
											   c->pk, c->sk, c->in + MAGIC))
		return GW_EMALFORMED;
	derive_keys(c, c->secret.b);
	gw_wipe(c->sk, KEY);
	c->greeted = 1;
	c->in_n = 0;
	return 0;
}

static int receive_sealed(struct gw_channel *c, uint8_t *frame, size_t *n)
{
	uint8_t nonce[NONCE] = {0};
	int err = gw_channel_greet(c);

	if (!err)
		err = fill(c, LENGTH);
	if (err)
		return err;
	*n = gw_le32(c->in);
	err = *n > (c->rx.frames ? (size_t)GW_FRAME_MAX : FIRST_MAX) ? GW_ELIMIT : fill(c, LENGTH + *n + TAG);
	if (err)
		return err;
	c->in_n = 0;
	if (!c->rx.frames)
		choose_spelling(c, frame, *n);
	gw_put_le64(nonce, c->rx.frames++);
	if (crypto_aead_chacha20poly1305_ietf_decrypt(frame, NULL, NULL, frame, *n + TAG, NULL, 0, nonce, c->rx.key))
		return GW_ESIGNATURE;
	return 0;
}

int gw_channel_receive(struct gw_channel *c, struct gw_msg *m, int *fd)
{
	uint8_t *frame = c->in + LENGTH;
	size_t n = 0, fds = 0;
	int err = c->sealed ? receive_sealed(c, frame, &n)
			    : gw_seq_recv(c->fd, frame, GW_SEQ_MESSAGE_MAX, &n, fd, 1, &fds);

	gw_arena_reset(&c->arena);
	if (!err)
		err = gw_msg_decode(frame, n, &c->arena, m);
	if (err)
		gw_seq_close_fds(fd, fds);
	if (err || !fds)
		*fd = -1;
	return err;
}
