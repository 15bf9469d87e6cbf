/* Redo logs: refused before anything is written, or done as a plain second reader does them, and done again without a
 * difference. The input is the steps; head and digest are put around them here. The folder holds a few small files. */
#include "fuzz.h"

#include <assert.h>
#include <string.h>

#include "base/buf.h"
#include "base/file.h"
#include "base/num.h"
#include "patch/codec/body.h"
#include "patch/disk/redo.h"

const char fuzz_name[] = "redo";

enum { FILES = 6, FILE_MAX = 96, HEAD_BYTES = 44, DIGEST_BYTES = 32 };

struct file {
	char name; /* 0: none */
	uint8_t n;
	uint8_t bytes[FILE_MAX];
};

struct folder {
	struct gw_fs fs; /* first */
	struct file files[FILES];
	int writes;
};

/* --- the folder: paths are "d/x" --- */

static struct file *find(struct file *v, char name)
{
	for (int i = 0; i < FILES; i++)
		if (name && v[i].name == name)
			return &v[i];
	return NULL;
}

static struct file *at(struct gw_fs *fs, const char *path)
{
	assert(!strncmp(path, "d/", 2) && path[2]);
	return path[3] ? NULL : find(((struct folder *)fs)->files, path[2]);
}

static int do_open(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	assert(flags == (GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_NOFOLLOW));
	*out = (struct gw_file *)at(fs, path);
	return *out ? 0 : GW_ENOENT;
}

static void do_close(struct gw_fs *fs, struct gw_file *f)
{
	(void)fs, (void)f;
}

static int do_pread(struct gw_fs *fs, struct gw_file *f, void *p, size_t n, uint64_t from)
{
	struct file *file = (struct file *)f;

	(void)fs;
	assert(n <= file->n && from <= file->n - n);
	memcpy(p, file->bytes + from, n);
	return 0;
}

static int do_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t from)
{
	struct file *file = (struct file *)f;

	((struct folder *)fs)->writes++;
	assert(n <= file->n && from <= file->n - n);
	memcpy(file->bytes + from, p, n);
	return 0;
}

static int do_sync(struct gw_fs *fs, struct gw_file *f)
{
	(void)fs, (void)f;
	return 0;
}

static int do_stat(struct gw_fs *fs, const char *path, struct gw_stat *st)
{
	struct file *f = at(fs, path);

	*st = (struct gw_stat){.size = f ? f->n : 0};
	return f ? 0 : GW_ENOENT;
}

static int do_fstat(struct gw_fs *fs, struct gw_file *f, struct gw_stat *st)
{
	(void)fs;
	*st = (struct gw_stat){.size = ((struct file *)f)->n};
	return 0;
}

static int do_unlink(struct gw_fs *fs, const char *path)
{
	struct file *f = at(fs, path);

	((struct folder *)fs)->writes++;
	if (f)
		f->name = 0;
	return f ? 0 : GW_ENOENT;
}

static int do_rename(struct gw_fs *fs, const char *from, const char *to)
{
	struct file *f = at(fs, from), *over = at(fs, to);

	((struct folder *)fs)->writes++;
	if (!f || to[3])
		return f ? GW_EINVAL : GW_ENOENT;
	if (over && over != f)
		over->name = 0;
	f->name = to[2];
	return 0;
}

static int do_sync_dir(struct gw_fs *fs, const char *dir)
{
	(void)fs, (void)dir;
	return 0;
}

static const struct gw_fs_ops ops = {
	.open = do_open,
	.close = do_close,
	.pread = do_pread,
	.pwrite = do_pwrite,
	.sync = do_sync,
	.stat = do_stat,
	.fstat = do_fstat,
	.unlink = do_unlink,
	.rename = do_rename,
	.sync_dir = do_sync_dir,
};

/* --- the second reader: of logs that were taken --- */

static char name_of(struct gw_rd *r)
{
	size_t n = gw_rd_varint(r);
	const uint8_t *p = gw_rd_bytes(r, n);

	return n == 1 ? (char)p[0] : 0;
}

static void do_changes(struct gw_rd *r, struct file *f)
{
	uint64_t from = gw_rd_u64(r), width = gw_rd_u8(r), n = gw_rd_u32(r);
	uint64_t places[4096];

	assert(n <= 4096);
	for (uint64_t i = 0; i < n; i++) {
		from += gw_rd_varint(r) * width;
		places[i] = from;
		from += width;
		assert(from <= f->n);
	}
	for (uint64_t i = 0; i < n; i++)
		gw_rd_copy(r, f->bytes + places[i], width);
}

static void do_write(struct gw_rd *r, struct file *v)
{
	struct file *f = find(v, name_of(r));

	assert(f && gw_rd_u64(r) == f->n);
	for (uint8_t run = gw_rd_u8(r); run; run = gw_rd_u8(r)) {
		if (run == 1) {
			do_changes(r, f);
		} else {
			uint64_t from = gw_rd_u64(r), n = gw_rd_u32(r);

			assert(from <= f->n && n <= f->n - from);
			gw_rd_copy(r, f->bytes + from, n);
		}
	}
}

static void do_steps(const uint8_t *p, size_t n, struct file *v)
{
	struct gw_rd r;

	gw_rd_init(&r, p, n);
	for (uint8_t step = gw_rd_u8(&r); step; step = gw_rd_u8(&r)) {
		char name = step == 1 ? 0 : name_of(&r), to = step == 2 ? name_of(&r) : 0;
		struct file *f = find(v, name);

		if (step == 1)
			do_write(&r, v);
		if (step == 2 && f && f->name != to && find(v, to))
			find(v, to)->name = 0;
		if (step != 1 && f && name)
			f->name = to;
	}
	assert(!gw_rd_end(&r));
}

static void assert_same(struct file *a, struct file *b)
{
	for (int i = 0; i < FILES; i++) {
		const struct file *other = a[i].name ? find(b, a[i].name) : NULL;

		assert(!a[i].name || (other && a[i].n == other->n && !memcmp(a[i].bytes, other->bytes, other->n)));
		assert(!b[i].name || find(a, b[i].name));
	}
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	static const struct folder begin = {
		{&ops}, {{'a', 0, {0}}, {'b', 8, "content"}, {'c', 90, "c"}, {'d', 31, "d"}, {'e', 1, "e"}}, 0};
	static uint8_t log[HEAD_BYTES + 4096 + DIGEST_BYTES] = "GWREDO\0\0\1";
	struct folder done = begin, model = begin;
	struct gw_redo_info info;
	int err;

	n = gw_min_u64(n, 4096);
	memcpy(log + HEAD_BYTES, p, n);
	gw_hash_of(log, HEAD_BYTES + n, log + HEAD_BYTES + n, DIGEST_BYTES);
	err = gw_redo_replay(&done.fs, "d", log, HEAD_BYTES + n + DIGEST_BYTES, &info, NULL);
	if (err) {
		/* A log that is no log writes nothing; one for another folder may have begun. */
		assert((err != GW_EMALFORMED && err != GW_ETRUNC && err != GW_ETRAILING) || !done.writes);
		return 0;
	}
	do_steps(p, n, model.files);
	assert_same(done.files, model.files);
	return 0;
}
