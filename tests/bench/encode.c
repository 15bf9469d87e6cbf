/*
 * The processor time of encoding a step on one thread, in each way that users publish. encode.py runs it.
 *
 *     tests/bench/encode OLD NEW STEPS [WAY]
 *
 * The ways take turns, and the steps go from OLD to NEW and back. The program uses only functions that the last release
 * has, so that it can be linked with that release's libraries too.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "clock.h"
#include "io/os/sockets/memfd.h"
#include "memfs.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/share.h"
#include "rivals.h"

struct bench {
	struct bench_pair pair;
	struct gw_pool pool;
	struct gw_diag why;
	struct rival_work rival;
	struct bench_memfs diffed, assembled;
	struct gw_image *image;
	struct gw_share *share;
	const uint8_t **bits; /* of each tensor */
	uint64_t sent_bytes;  /* by the rank, in its last step */
};

static void must(const struct bench *b, int err, const char *what)
{
	if (!err)
		return;
	(void)fprintf(stderr, "FAILED: %s: %s\n", what, b->why.text[0] ? b->why.text : gw_err_text(err));
	exit(EXIT_FAILURE);
}

static const struct gw_checkpoint *version(const struct bench *b, int number)
{
	return number % 2 ? b->pair.b : b->pair.a;
}

/* The floor: it finds the changes with Godwit's own scan, and lists them as they are. */
static void list_changes(struct bench *b, int to)
{
	(void)to;
	must(b, bench_rivals->encode(bench_rivals, &b->rival, &b->pair), bench_rivals->name);
}

/* `godwit diff`, which also has to fingerprint all old weights. */
static void diff_files(struct bench *b, int to)
{
	const struct gw_diff_options options = {.replace = 1};

	must(b, gw_diff(version(b, to - 1), version(b, to), &b->diffed.fs, &b->pool, &options, "patch", NULL, &b->why),
	     "gw_diff");
}

/* `godwit publish`: the daemon compares a directory with its base, writes the patch, and advances the base. */
static void publish_directory(struct bench *b, int to)
{
	const struct gw_assembly_options options = {.files = version(b, to),
						    .memory_bytes = UINT64_MAX,
						    .fs = &b->assembled.fs,
						    .dir = ".",
						    .pool = &b->pool};
	struct gw_diff_report report;
	struct gw_assembly *a;

	for (uint32_t i = 0; i < b->pair.count; i++)
		b->bits[i] = gw_checkpoint_tensor(version(b, to), i)->p;
	must(b, gw_assembly_new(&a, b->image, &options, &b->why), "gw_assembly_new");
	must(b, gw_assembly_put_all(a, b->bits), "gw_assembly_put_all");
	must(b, gw_assembly_write(a, "patch", 1, &report, &b->why), "gw_assembly_write");
	must(b, gw_assembly_advance(a), "gw_assembly_advance");
	gw_assembly_free(a);
}

static int count_batch(void *ctx, struct gw_batch_writer *w)
{
	((struct bench *)ctx)->sent_bytes += w->n;
	return 0;
}

/* One rank that owns all tiles, and whose own coding tables the daemon accepts. */
static void publish_from_rank(struct bench *b, int to)
{
	static uint8_t batch[GW_BATCH_MAX];
	struct gw_batch_writer writer = {batch, 0, count_batch, b};

	b->sent_bytes = 0;
	for (uint32_t i = 0; i < b->pair.count; i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(version(b, to), i);
		struct gw_copy *copy;
		struct gw_box box;

		gw_box_whole(&box, t);
		must(b, gw_share_add(b->share, i, &box, &copy), "gw_share_add");
		must(b, gw_share_compare(b->share, copy, t->p, NULL, 0), "gw_share_compare");
	}
	must(b, gw_share_claim(b->share, NULL, &writer, &b->why), "gw_share_claim");
	must(b, gw_share_propose(b->share, &(struct gw_share_repair){0}, &writer), "gw_share_propose");
	must(b, gw_share_code(b->share, &writer, NULL), "gw_share_code");
	must(b, gw_batch_flush(&writer), "gw_batch_flush");
	gw_share_end(b->share, 1, 0);
}

static const struct way {
	const char *name;
	void (*encode)(struct bench *b, int to);
} ways[] = {
	{"floor", list_changes}, {"diff", diff_files}, {"directory", publish_directory}, {"rank", publish_from_rank}};

enum { WAYS = sizeof ways / sizeof *ways };

static void load_base(struct bench *b)
{
	const struct gw_image_source source = {.base = b->pair.a};
	struct gw_shm memory;
	int fd;

	must(b, gw_image_new(&b->image, &source, "the base"), "gw_image_new");
	must(b, gw_shm_lend(NULL, gw_image_bytes(b->image), &b->pool, &memory, &fd), "gw_shm_lend");
	must(b, gw_image_fill(b->image, &source, memory.p, &b->pool, &b->why), "gw_image_fill");
}

static void ask_for_huge_pages(struct gw_slab *slab) /* as lib/publisher_put.c does */
{
	(void)madvise(slab->bits, slab->bytes, MADV_HUGEPAGE);
}

static void start_rank(struct bench *b)
{
	must(b, gw_share_new(&b->share, b->pair.count, &b->pool), "gw_share_new");
	gw_share_slabs(b->share)->on_made = ask_for_huge_pages;
	for (uint32_t i = 0; i < b->pair.count; i++) {
		uint32_t companion;
		uint8_t axis;

		gw_image_coding(b->image, i, &axis, &companion);
		must(b, gw_share_describe(b->share, i, gw_image_tensor(b->image, i), axis, companion, 0),
		     "gw_share_describe");
	}
	publish_from_rank(b, 0);
}

static void prepare(struct bench *b, const char *old, const char *new_)
{
	uint64_t changed[BENCH_DTYPES], all = 0;

	b->pool = gw_pool_serial();
	bench_memfs_init(&b->diffed);
	bench_memfs_init(&b->assembled);
	must(b, bench_pair_open(&b->pair, old, new_, &b->why), old);
	must(b, gw_checkpoint_same_tensors(b->pair.a, b->pair.b, &b->pool) ? 0 : GW_EINVAL, "the tensors differ");
	must(b, bench_pair_changed(&b->pair, changed), "comparing");
	for (int i = 0; i < BENCH_DTYPES; i++)
		all += changed[i];
	b->bits = calloc((size_t)b->pair.count + 1, sizeof *b->bits);
	must(b, b->bits ? rival_work_init(&b->rival, &b->pair, all) : GW_ENOMEM, "memory");
	load_base(b);
	start_rank(b);
}

static int by_value(const void *a, const void *b)
{
	return (*(const double *)a > *(const double *)b) - (*(const double *)a < *(const double *)b);
}

int main(int argc, char **argv)
{
	enum { STEPS_MAX = 1000 };
	static struct bench b;
	static double cpu_s[WAYS][STEPS_MAX];
	const int steps = argc == 4 || argc == 5 ? (int)strtol(argv[3], NULL, 10) : 0;
	const char *only = argc == 5 ? argv[4] : NULL;

	if (steps < 1 || steps > STEPS_MAX) {
		(void)fprintf(stderr, "usage: encode OLD NEW STEPS [floor|diff|directory|rank]\n");
		return 2;
	}
	prepare(&b, argv[1], argv[2]);
	for (int step = 0; step < steps; step++) {
		for (unsigned i = 0; i < WAYS; i++) {
			const struct bench_time start = bench_now();

			if (!only || !strcmp(only, ways[i].name))
				ways[i].encode(&b, step + 1);
			cpu_s[i][step] = bench_since(start).cpu_s;
		}
		if (!only && (b.diffed.n != b.assembled.n || memcmp(b.diffed.p, b.assembled.p, b.diffed.n) != 0))
			must(&b, GW_EDIGEST, "the directory's patch is not that of gw_diff");
	}
	for (unsigned i = 0; i < WAYS; i++) {
		qsort(cpu_s[i], (size_t)steps, sizeof **cpu_s, by_value);
		if (!only || !strcmp(only, ways[i].name))
			(void)printf("%s %.4f\n", ways[i].name, cpu_s[i][steps / 2] * 1e9 / (double)b.pair.bytes);
	}
	(void)printf("patch_bytes %zu\nrank_bytes %" PRIu64 "\n", b.assembled.n, b.sent_bytes);
	return EXIT_SUCCESS;
}
