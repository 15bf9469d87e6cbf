/*
 * The sizes of the anchor and of each step's patch for a series of checkpoints, and where their bytes go.
 *
 *     tests/bench/series V0 V1 ...
 */
#include <stdio.h>
#include <stdlib.h>

#include "bound.h"
#include "godwit.h"
#include "patch/codec/body.h"
#include "trust/tensor_table.h"

static void must(int err, const char *what)
{
	if (!err)
		return;
	(void)fprintf(stderr, "series: %s: %s\n", what, gw_err_text(err));
	exit(EXIT_FAILURE);
}

/* Decodes every whole tensor of the patch, and returns the processor time that took. */
static double unpack_anchor(const struct bench_memfs *file)
{
	struct bench_time start = bench_now();
	struct gw_tile_decoder *decoder;
	struct gw_patch_info info;
	struct gw_patch *patch;

	must(gw_patch_open(&patch, file->p, file->n, NULL), "opening the anchor");
	must(gw_tile_decoder_new(&decoder), "memory");
	gw_patch_info(patch, &info);
	for (uint32_t i = 0; i < info.tensors; i++) {
		const struct gw_patch_blob *blob = &gw_patch_tensor(patch, i)->blob;
		const uint8_t *p;
		size_t n;

		for (uint32_t chunk = 0; chunk < blob->chunks; chunk++)
			must(gw_blob_chunk(decoder, patch, blob, chunk, &p, &n), "decoding the anchor");
	}
	gw_tile_decoder_free(decoder);
	gw_patch_close(patch);
	return bench_since(start).cpu_s;
}

static void measure_anchor(const struct bench_pair *pair, const char *name)
{
	static const struct gw_diff_options options = {.replace = 1};
	struct gw_pool pool = gw_pool_serial();
	struct gw_diff_report report;
	struct bench_memfs file;
	double encode_s = 0;

	bench_memfs_init(&file);
	/* The first run pays for the pages of the file. */
	for (int run = 0; run < 2; run++) {
		struct bench_time start = bench_now();

		must(gw_diff(NULL, pair->a, &file.fs, &pool, &options, "patch", &report, NULL), "making the anchor");
		encode_s = bench_since(start).cpu_s;
	}
	printf("RESULT series.anchor %.4f of_raw version=%s encode_s_per_GB=%.2f decode_s_per_GB=%.2f\n",
	       (double)report.patch_bytes / (double)report.bytes, name, encode_s * 1e9 / (double)report.bytes,
	       unpack_anchor(&file) * 1e9 / (double)report.bytes);
	bench_memfs_free(&file);
}

static uint64_t compact_bytes(const struct bench_pair *pair)
{
	static const struct gw_diff_options options = {.replace = 1, .compact = 1};
	struct gw_pool pool = gw_pool_serial();
	struct gw_diff_report report;
	struct bench_memfs file;

	bench_memfs_init(&file);
	must(gw_diff(pair->a, pair->b, &file.fs, &pool, &options, "patch", &report, NULL), "making the compact patch");
	bench_memfs_free(&file);
	return report.patch_bytes;
}

static void measure_step(const struct bench_pair *pair, const char *name)
{
	struct gw_pool pool = gw_pool_serial();
	struct gw_patch_info info;
	struct bench_bound bound;
	struct bench_time time;
	struct godwit codec;
	uint64_t bodies = 0, framing = 0, checks = 0, listing = GW_TENSOR_TABLE_HEADER;
	double bound_bytes;

	must(bench_bound(pair, &bound), "computing the bound");
	bound_bytes = (bound.place_bits + bound.step_bits) / 8;
	must(bound_bytes > 0 ? 0 : GW_ENOENT, "finding changes");
	must(godwit_init(&codec, pair, 1), "memory");
	must(godwit_encode(&codec, &pool, 1, &time), "making the patch");
	must(godwit_open(&codec), "opening the patch");
	must(godwit_decode(&codec, &pool, GODWIT_PRINTS, 1, NULL, &time), "decoding the patch");
	gw_patch_info(codec.patch, &info);
	for (uint32_t i = 0; i < info.tensors; i++) {
		const struct gw_patch_tensor *t = gw_patch_tensor(codec.patch, i);

		bodies += t->coded_bytes;
		checks += sizeof t->print_old + sizeof t->print_new;
		listing += gw_tensor_row_bytes(t->name, t->rank);
		for (uint32_t tile = 0; tile < t->tiles; tile++)
			framing += gw_tile_mode(codec.patch, t, tile) == GW_MODE_NONE ? 0 : GW_BODY_EXTRA;
	}
	checks += framing / GW_BODY_EXTRA * sizeof(uint32_t);
	printf("RESULT series.step %.3f of_bound version=%s changed=%llu bytes=%llu bound=%.0f payloads=%llu "
	       "framing=%llu "
	       "tables=%llu payloads_of_bound=%.3f checks_of_bound=%.3f object_of_bound=%.3f compact_of_bound=%.3f\n",
	       (double)info.file_bytes / bound_bytes, name, (unsigned long long)bound.changed,
	       (unsigned long long)info.file_bytes, bound_bytes, (unsigned long long)(bodies - framing),
	       (unsigned long long)framing, (unsigned long long)(info.file_bytes - bodies),
	       (double)(bodies - framing) / bound_bytes, (double)checks / bound_bytes,
	       (double)(info.file_bytes + listing) / bound_bytes, (double)compact_bytes(pair) / bound_bytes);
	godwit_free(&codec);
}

int main(int argc, char **argv)
{
	if (argc < 3) {
		(void)fprintf(stderr, "usage: series V0 V1 ...\n");
		return 2;
	}
	for (int i = 2; i < argc; i++) {
		struct gw_diag why = {""};
		struct bench_pair pair;

		must(bench_pair_open(&pair, argv[i - 1], argv[i], &why), why.text);
		if (i == 2)
			measure_anchor(&pair, argv[1]);
		measure_step(&pair, argv[i]);
		bench_pair_close(&pair);
	}
	return 0;
}
