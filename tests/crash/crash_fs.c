#include "crash_inside.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct gw_file {
	int node;
	unsigned flags;
};

/* What a mapping shows is as it was when it was made; a file that shrinks meanwhile is told, as io/os does. */
struct mapped {
	int node;
	uint8_t bytes[];
};

static struct crash_fs *enter(struct gw_fs *fs)
{
	struct crash_fs *c = (struct crash_fs *)fs;

	(void)pthread_mutex_lock(&c->lock);
	return c;
}

static int leave(struct crash_fs *c, int err)
{
	(void)pthread_mutex_unlock(&c->lock);
	return err;
}

/* --- folders --- */

int crash_look_in(const struct entries *at, const char *name, size_t n)
{
	for (size_t i = 0; i < at->n; i++) {
		if (strlen(at->v[i].name) == n && !memcmp(at->v[i].name, name, n))
			return (int)i;
	}
	return -1;
}

void crash_set_entry(struct entries *at, const char *name, int node)
{
	int i = crash_look_in(at, name, strlen(name));

	if (node < 0) {
		if (i >= 0)
			at->v[i] = at->v[--at->n];
		return;
	}
	if (i < 0 && at->n == at->cap) {
		at->cap = at->cap ? 2 * at->cap : 8;
		at->v = reallocarray(at->v, at->cap, sizeof *at->v);
		assert(at->v);
	}
	if (i < 0)
		i = (int)at->n++;
	assert(strlen(name) < sizeof at->v[i].name);
	(void)strcpy(at->v[i].name, name);
	at->v[i].node = node;
}

/* The node of one name in a folder; `hops` links may still be followed, which lead somewhere in their own folder. */
static int step(struct crash_fs *c, int dir, const char *name, size_t n, int hops, int *node)
{
	const struct node *at;
	int i;

	if (!n || (n == 1 && *name == '.')) {
		*node = dir;
		return 0;
	}
	i = crash_look_in(&c->nodes[dir]->seen_at, name, n);
	if (i < 0)
		return GW_ENOENT;
	*node = c->nodes[dir]->seen_at.v[i].node;
	at = c->nodes[*node];
	return at->type == GW_FILE_LINK && hops ? step(c, dir, at->target, strlen(at->target), hops - 1, node) : 0;
}

/* Resolves all but the last component. */
static int walk(struct crash_fs *c, const char *path, int *dir, const char **last)
{
	const char *slash;
	int err;

	*dir = 0;
	while (*path == '/')
		path++;
	for (; (slash = strchr(path, '/')); path = slash + 1) {
		err = step(c, *dir, path, (size_t)(slash - path), 8, dir);
		if (err || c->nodes[*dir]->type != GW_FILE_DIR)
			return GW_ENOENT;
	}
	*last = path;
	return 0;
}

static int find(struct crash_fs *c, const char *path, int follow, int *node)
{
	const char *last;
	int dir, err = walk(c, path, &dir, &last);

	return err ? err : step(c, dir, last, strlen(last), follow ? 8 : 0, node);
}

struct node *crash_node_new(enum gw_file_type type)
{
	struct node *n = calloc(1, sizeof *n);

	assert(n);
	n->type = type;
	n->mode = type == GW_FILE_DIR ? 0755 : 0644;
	return n;
}

void crash_node_free(struct node *n)
{
	free(n->seen);
	free(n->disk);
	free(n->dirty);
	free(n->seen_at.v);
	free(n->disk_at.v);
	free(n->target);
	free(n);
}

static int new_node(struct crash_fs *c, enum gw_file_type type)
{
	c->nodes = reallocarray(c->nodes, (size_t)c->node_count + 1, sizeof *c->nodes);
	assert(c->nodes);
	c->nodes[c->node_count] = crash_node_new(type);
	c->nodes[c->node_count]->mtime_ns = c->ops;
	return c->node_count++;
}

static void change(struct crash_fs *c, int dir, const char *name, int node, int from_dir, const char *from)
{
	struct change *ch;

	if (c->change_count == c->change_cap) {
		c->change_cap = 2 * c->change_cap + 16;
		c->changes = reallocarray(c->changes, c->change_cap, sizeof *c->changes);
		assert(c->changes);
	}
	ch = &c->changes[c->change_count++];
	assert(strlen(name) < sizeof ch->name && strlen(from) < sizeof ch->from);
	ch->dir = dir;
	ch->node = node;
	ch->from_dir = from_dir;
	(void)strcpy(ch->name, name);
	(void)strcpy(ch->from, from);
	if (from_dir >= 0)
		crash_set_entry(&c->nodes[from_dir]->seen_at, from, -1);
	crash_set_entry(&c->nodes[dir]->seen_at, name, node);
}

/* --- dying and failing --- */

enum verdict { DO_IT, DO_HALF, DO_NOTHING };

/* Every call of the table passes here first. */
static int called(struct crash_fs *c)
{
	if (c->dead)
		return GW_EIO;
	return ++c->calls == c->fail_call ? c->fail_call_err : 0;
}

/* Counts an operation; says how much of it happens. *err is what the caller returns after that. */
static enum verdict operation(struct crash_fs *c, int *err)
{
	*err = c->dead ? GW_EIO : c->full_err == GW_EACCESS ? GW_EACCESS : 0;
	if (*err)
		return DO_NOTHING;
	if (c->recover)
		crash_moment(c);
	c->ops++;
	if (c->ops == c->die_at) {
		c->dead = 1;
		*err = GW_EIO;
		return (enum verdict)gw_rng_below(&c->rng, 3);
	}
	if (c->ops == c->fail_at) {
		*err = c->fail_err;
		if (c->full_after)
			c->full_err = c->full_after;
		return DO_HALF;
	}
	return DO_IT;
}

/* The same of one that makes something, which takes room. */
static enum verdict creation(struct crash_fs *c, int *err)
{
	if (!c->full_err || c->dead)
		return operation(c, err);
	*err = c->full_err;
	return DO_NOTHING;
}

/* --- files --- */

static void grow(struct node *n, uint64_t size)
{
	uint64_t cap = crash_sectors(size) * SECTOR;

	if (cap <= n->cap)
		return;
	n->seen = realloc(n->seen, cap);
	n->disk = realloc(n->disk, cap);
	n->dirty = realloc(n->dirty, crash_sectors(cap));
	assert(n->seen && n->disk && n->dirty);
	memset(n->seen + n->cap, 0, cap - n->cap);
	memset(n->disk + n->cap, 0, cap - n->cap);
	memset(n->dirty + crash_sectors(n->cap), 0, crash_sectors(cap) - crash_sectors(n->cap));
	n->cap = cap;
}

static int make_file(struct crash_fs *c, const char *path, unsigned flags, int *node)
{
	const char *last;
	int dir, err = walk(c, path, &dir, &last);

	if (err || creation(c, &err) != DO_IT)
		return err;
	*node = new_node(c, GW_FILE_REGULAR);
	if (flags & GW_OPEN_PRIVATE)
		c->nodes[*node]->mode = 0600;
	change(c, dir, last, *node, -1, "");
	return err;
}

static int open_node(struct crash_fs *c, const char *path, unsigned flags, int *node)
{
	int err = called(c);

	if (!err)
		err = find(c, path, !(flags & GW_OPEN_NOFOLLOW), node);
	if (err == GW_ENOENT && flags & GW_OPEN_CREATE)
		return make_file(c, path, flags, node);
	if (err)
		return err;
	if (flags & GW_OPEN_EXCL)
		return GW_EEXIST;
	if (c->nodes[*node]->type == GW_FILE_LINK)
		return GW_EACCESS;
	return flags & GW_OPEN_WRITE && c->full_err == GW_EACCESS ? GW_EACCESS : 0;
}

static int c_open(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	struct crash_fs *c = enter(fs);
	int node, err = open_node(c, path, flags, &node);
	struct gw_file *f;

	if (err)
		return leave(c, err);
	f = malloc(sizeof *f);
	assert(f);
	f->node = node;
	f->flags = flags;
	c->nodes[node]->opened++;
	*out = f;
	return leave(c, 0);
}

static void c_close(struct gw_fs *fs, struct gw_file *f)
{
	struct crash_fs *c = enter(fs);

	c->nodes[f->node]->opened--;
	free(f);
	(void)leave(c, 0);
}

static int c_pread(struct gw_fs *fs, struct gw_file *f, void *p, size_t n, uint64_t at)
{
	struct crash_fs *c = enter(fs);
	struct node *node = c->nodes[f->node];
	int err = called(c);

	if (!err && node->type != GW_FILE_REGULAR)
		err = GW_EINVAL;
	if (!err && (at > node->seen_size || n > node->seen_size - at))
		err = GW_ETRUNC;
	if (!err && n)
		memcpy(p, node->seen + at, n);
	return leave(c, err);
}

static void put(struct crash_fs *c, struct node *node, const uint8_t *p, size_t n, uint64_t at)
{
	if (!n)
		return;
	grow(node, at + n);
	memcpy(node->seen + at, p, n);
	memset(node->dirty + at / SECTOR, 1, crash_sectors(at + n) - at / SECTOR);
	node->mtime_ns = c->ops;
	if (at + n > node->seen_size) {
		node->seen_size = at + n;
		node->size_dirty = 1;
	}
}

static int c_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	struct crash_fs *c = enter(fs);
	struct node *node = c->nodes[f->node];
	int err = called(c);
	enum verdict v;

	assert(f->flags & GW_OPEN_WRITE);
	if (err && !c->dead) /* the disk took the half of it */
		put(c, node, p, n / 2, at);
	if (err)
		return leave(c, err);
	v = creation(c, &err);
	if (v == DO_NOTHING)
		return leave(c, err);
	put(c, node, p, n / 2, at);
	if (v == DO_HALF)
		return leave(c, err);
	if (c->recover && n > 1)
		crash_moment(c);
	put(c, node, (const uint8_t *)p + n / 2, n - n / 2, at + n / 2);
	return leave(c, err);
}

static int c_resize(struct gw_fs *fs, struct gw_file *f, uint64_t size)
{
	struct crash_fs *c = enter(fs);
	struct node *node = c->nodes[f->node];
	int err = called(c);

	if (err || operation(c, &err) != DO_IT)
		return leave(c, err);
	grow(node, size);
	if (size < node->seen_size) {
		memset(node->seen + size, 0, node->seen_size - size);
		memset(node->dirty + size / SECTOR, 1, crash_sectors(node->seen_size) - size / SECTOR);
	}
	node->seen_size = size;
	node->size_dirty = 1;
	return leave(c, err);
}

/* All, or where the process dies in it or it fails, some. */
static int c_sync(struct gw_fs *fs, struct gw_file *f)
{
	struct crash_fs *c = enter(fs);
	struct node *node = c->nodes[f->node];
	int err = called(c), lost;
	enum verdict v = c->dead ? DO_NOTHING : err ? DO_HALF : operation(c, &err);

	if (v == DO_NOTHING)
		return leave(c, err);
	lost = err && !c->dead;
	for (uint64_t i = 0; i < crash_sectors(node->cap); i++) {
		if (!node->dirty[i])
			continue;
		if (v == DO_IT || gw_rng_below(&c->rng, 2))
			memcpy(node->disk + i * SECTOR, node->seen + i * SECTOR, SECTOR);
		else if (!lost)
			continue;
		node->dirty[i] = 0;
	}
	if (v == DO_IT) {
		node->disk_size = node->seen_size;
		node->size_dirty = 0;
	}
	return leave(c, err);
}

static void fill(const struct crash_fs *c, int node, struct gw_stat *st)
{
	const struct node *n = c->nodes[node];

	*st = (struct gw_stat){.type = n->type, .size = n->seen_size, .mode = n->mode, .mtime_ns = n->mtime_ns,
			       .inode = (uint64_t)node + 1};
}

static int c_fstat(struct gw_fs *fs, struct gw_file *f, struct gw_stat *st)
{
	struct crash_fs *c = enter(fs);

	fill(c, f->node, st);
	return leave(c, called(c));
}

static int c_stat(struct gw_fs *fs, const char *path, struct gw_stat *st)
{
	struct crash_fs *c = enter(fs);
	int node, err = called(c);

	if (!err)
		err = find(c, path, 0, &node);
	if (!err)
		fill(c, node, st);
	return leave(c, err);
}

static int c_map(struct gw_fs *fs, struct gw_file *f, struct gw_mapping *m)
{
	struct crash_fs *c = enter(fs);
	struct node *node = c->nodes[f->node];
	struct mapped *copy;
	int err = called(c);

	if (err)
		return leave(c, err);
	copy = malloc(sizeof *copy + node->seen_size + 1);
	assert(copy);
	copy->node = f->node;
	if (node->seen_size)
		memcpy(copy->bytes, node->seen, node->seen_size);
	*m = (struct gw_mapping){copy->bytes, node->seen_size, copy};
	return leave(c, 0);
}

static int c_mapping_check(struct gw_fs *fs, const struct gw_mapping *m)
{
	struct crash_fs *c = enter(fs);
	const struct mapped *copy = m->priv;

	return leave(c, copy && c->nodes[copy->node]->seen_size < m->n ? GW_ESHRUNK : 0);
}

static int c_unmap(struct gw_fs *fs, struct gw_mapping *m)
{
	int err = c_mapping_check(fs, m);

	free(m->priv);
	memset(m, 0, sizeof *m);
	return err;
}

static int by_name(const void *a, const void *b)
{
	return strcmp(((const struct entry *)a)->name, ((const struct entry *)b)->name);
}

/* All names are read before the first call, so that `each` may change the folder. */
static int c_list(struct gw_fs *fs, const char *path, int (*each)(void *ctx, const char *name), void *ctx)
{
	struct crash_fs *c = enter(fs);
	struct entry *v = NULL;
	size_t n = 0;
	int node, r = called(c);

	if (!r)
		r = find(c, path, 1, &node);
	if (!r) {
		n = c->nodes[node]->seen_at.n;
		v = reallocarray(NULL, n + 1, sizeof *v);
		assert(v);
		if (n)
			memcpy(v, c->nodes[node]->seen_at.v, n * sizeof *v);
		qsort(v, n, sizeof *v, by_name);
	}
	(void)leave(c, 0);
	for (size_t i = 0; !r && i < n; i++)
		r = each(ctx, v[i].name);
	free(v);
	return r;
}

/* A name that is not there yet, for a folder or a link. */
static int make_entry(struct crash_fs *c, const char *path, enum gw_file_type type, const char *target)
{
	const char *last;
	int node, dir, err = called(c);

	if (!err && !find(c, path, 0, &node))
		err = GW_EEXIST;
	if (!err)
		err = walk(c, path, &dir, &last);
	if (err || creation(c, &err) != DO_IT)
		return err;
	node = new_node(c, type);
	if (target)
		c->nodes[node]->target = strdup(target);
	change(c, dir, last, node, -1, "");
	return err;
}

static int c_mkdir(struct gw_fs *fs, const char *path)
{
	struct crash_fs *c = enter(fs);

	return leave(c, make_entry(c, path, GW_FILE_DIR, NULL));
}

static int c_symlink(struct gw_fs *fs, const char *target, const char *path)
{
	struct crash_fs *c = enter(fs);

	return leave(c, make_entry(c, path, GW_FILE_LINK, target));
}

static int c_unlink(struct gw_fs *fs, const char *path)
{
	struct crash_fs *c = enter(fs);
	const char *last;
	int node, dir, err = called(c);

	if (!err)
		err = find(c, path, 0, &node);
	if (!err && c->nodes[node]->seen_at.n)
		err = GW_EEXIST;
	if (err)
		return leave(c, err);
	(void)walk(c, path, &dir, &last);
	if (operation(c, &err) == DO_IT)
		change(c, dir, last, -1, -1, "");
	return leave(c, err);
}

static int c_rename(struct gw_fs *fs, const char *from, const char *to)
{
	struct crash_fs *c = enter(fs);
	const char *from_last, *to_last;
	int node, there, from_dir, to_dir, err = called(c);

	if (!err)
		err = find(c, from, 0, &node);
	if (!err)
		err = walk(c, to, &to_dir, &to_last);
	if (!err && !find(c, to, 0, &there) && c->nodes[there]->seen_at.n)
		err = GW_EEXIST;
	if (err)
		return leave(c, err);
	(void)walk(c, from, &from_dir, &from_last);
	if (operation(c, &err) == DO_IT)
		change(c, to_dir, to_last, node, from_dir, from_last);
	return leave(c, err);
}

/* Modes are on the disk at once. */
static int c_chmod(struct gw_fs *fs, const char *path, unsigned mode)
{
	struct crash_fs *c = enter(fs);
	int node, err = called(c);

	if (!err)
		err = find(c, path, 1, &node);
	if (!err)
		c->nodes[node]->mode = mode;
	return leave(c, err);
}

static int c_sync_dir(struct gw_fs *fs, const char *path)
{
	struct crash_fs *c = enter(fs);
	size_t kept = 0;
	int node, err = called(c);

	if (!err)
		err = find(c, path, 1, &node);
	if (err || operation(c, &err) != DO_IT)
		return leave(c, err);
	for (size_t i = 0; i < c->change_count; i++) {
		if (c->changes[i].dir == node || c->changes[i].from_dir == node)
			crash_apply_to_disk(c, &c->changes[i]);
		else
			c->changes[kept++] = c->changes[i];
	}
	c->change_count = kept;
	return leave(c, 0);
}

static uint64_t c_nonce(struct gw_fs *fs)
{
	struct crash_fs *c = enter(fs);
	uint64_t v = gw_rng_u64(&c->rng);

	(void)leave(c, 0);
	return v;
}

/* --- the test's side --- */

struct crash_fs *crash_fs_empty(void)
{
	static const struct gw_fs_ops ops = {
		.open = c_open,
		.close = c_close,
		.pread = c_pread,
		.pwrite = c_pwrite,
		.resize = c_resize,
		.sync = c_sync,
		.fstat = c_fstat,
		.map = c_map,
		.mapping_check = c_mapping_check,
		.unmap = c_unmap,
		.stat = c_stat,
		.list = c_list,
		.mkdir = c_mkdir,
		.unlink = c_unlink,
		.rename = c_rename,
		.symlink = c_symlink,
		.chmod = c_chmod,
		.sync_dir = c_sync_dir,
		.nonce = c_nonce,
	};
	struct crash_fs *c = calloc(1, sizeof *c);

	assert(c);
	c->fs.ops = &ops;
	(void)pthread_mutex_init(&c->lock, NULL);
	return c;
}

struct crash_fs *crash_fs_new(uint64_t seed)
{
	struct crash_fs *c = crash_fs_empty();

	gw_rng_init(&c->rng, seed);
	gw_rng_init(&c->cuts, ~seed);
	(void)new_node(c, GW_FILE_DIR);
	return c;
}

void crash_fs_free(struct crash_fs *c)
{
	for (int i = 0; i < c->node_count; i++)
		crash_node_free(c->nodes[i]);
	free(c->nodes);
	free(c->changes);
	(void)pthread_mutex_destroy(&c->lock);
	free(c);
}

struct gw_fs *crash_fs_table(struct crash_fs *c)
{
	return &c->fs;
}

uint64_t crash_fs_ops(const struct crash_fs *c)
{
	return c->ops;
}

void crash_fs_die_at(struct crash_fs *c, uint64_t op)
{
	c->die_at = op ? c->ops + op : 0;
}

int crash_fs_dead(const struct crash_fs *c)
{
	return c->dead;
}

void crash_fs_fail_at(struct crash_fs *c, uint64_t op, int err)
{
	c->fail_at = c->ops + op;
	c->fail_err = err;
}

uint64_t crash_fs_calls(const struct crash_fs *c)
{
	return c->calls;
}

void crash_fs_fail_call(struct crash_fs *c, uint64_t call, int err)
{
	c->fail_call = call ? c->calls + call : 0;
	c->fail_call_err = err;
}

void crash_fs_full(struct crash_fs *c, int err)
{
	c->full_err = err;
}

void crash_fs_full_after(struct crash_fs *c, int err)
{
	c->full_after = err;
}

void crash_fs_damage(struct crash_fs *c, const char *path, uint64_t byte)
{
	int node, err = find(c, path, 1, &node);

	assert(!err && byte < c->nodes[node]->seen_size);
	c->nodes[node]->seen[byte] ^= 1;
	c->nodes[node]->disk[byte] ^= 1;
}
