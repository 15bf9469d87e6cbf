/* `godwit doctor --gpu`: tests and measures every GPU, and writes a report. The report has no secrets. */
#include <config.h>
#include <stdlib.h>
#include <string.h>
#include <sys/utsname.h>

#include "base/num.h"
#include "base/publish.h"
#include "gpu/cuda.h"
#include "gpu/verify/bench.h"
#include "gpu/verify/selftest.h"
#include "gpu/verify/survey.h"
#include "io/os/clock.h"
#include "tools/cli/doctor/doctor.h"

enum { ROUNDS = 8, ROUNDS_MAX = 100000 };
static const uint64_t default_bytes = 16ull << 30;

struct visit {
	uint64_t rounds, bytes;
	FILE *text; /* for people */
	int ordinal;
	struct gw_device dev;
	json_t *gpu;
};

static json_t *cuda_release(int number)
{
	return number ? json_sprintf("%d.%d", number / 1000, number % 1000 / 10) : json_null();
}

/* The release of the kernel module, such as 570.86.15. */
static json_t *module_release(struct args *a)
{
	char text[64] = "";

	(void)doctor_system_file(&(struct doctor){.a = a}, text, sizeof text, "sys/module/nvidia/version");
	text[strspn(text, "0123456789.")] = 0;
	return text[0] ? json_string(text) : json_null();
}

static int open_gpu(struct visit *v, struct gw_diag *why)
{
	return gw_device_cuda(&v->dev, v->ordinal, why);
}

static int self_test(struct visit *v, struct gw_diag *why)
{
	return gw_cuda_self_test(v->dev, why);
}

static int compare(struct visit *v, struct gw_diag *why)
{
	int err = 0;

	for (unsigned round = 0; !err && round < v->rounds; round++)
		err = gw_cuda_compare(v->dev, round, why);
	return err;
}

static json_t *show_speed(const struct visit *v, const struct gw_speed *s, const struct gw_speed *copy)
{
	const double gb_s = 1e-9 * s->bytes / s->seconds, ratio = s->bytes / s->seconds * copy->seconds / copy->bytes;

	(void)fprintf(v->text, "  %-18s %10.3f ms %9.2f GB/s %7.3f of the copy", s->name, 1e3 * s->seconds, gb_s,
		      ratio);
	if (s->changes)
		(void)fprintf(v->text, ", %llu changes%s", (unsigned long long)s->changes,
			      s->is_streamed ? ", streamed" : "");
	if (s->longest_launch_s > 0)
		(void)fprintf(v->text, ", %.3f ms in launches, longest launch %.3f ms", 1e3 * s->launches_s,
			      1e3 * s->longest_launch_s);
	(void)fputc('\n', v->text);
	return json_pack("{s:s, s:f, s:f, s:f, s:o, s:b, s:o*, s:o*}", "name", s->name, "seconds", s->seconds,
			 "gb_per_s", gb_s, "ratio", ratio, "changes", json_u64(s->changes), "streamed", s->is_streamed,
			 "launches_seconds", s->launches_s > 0 ? json_real(s->launches_s) : NULL,
			 "longest_launch_seconds", s->longest_launch_s > 0 ? json_real(s->longest_launch_s) : NULL);
}

static int bench(struct visit *v, struct gw_diag *why)
{
	json_t *speeds = json_array();
	struct gw_bench b;
	int err = gw_cuda_bench(v->dev, v->bytes, (unsigned)gw_min_u64(v->rounds, ROUNDS), &b, why);

	for (size_t i = 0; i < b.n; i++)
		json_array_append_new(speeds, show_speed(v, &b.v[i], &b.v[0]));
	json_object_update_new(v->gpu, json_pack("{s:o, s:o, s:o, s:o}", "memory_bytes", json_u64(b.device_bytes),
						 "free_bytes", json_u64(b.free_bytes), "weight_bytes",
						 json_u64(b.weight_bytes), "speeds", speeds));
	return err;
}

/* Returns whether it passed. */
static int take_step(struct visit *v, const char *name, int (*run)(struct visit *v, struct gw_diag *why))
{
	const uint64_t began = gw_clock_mono_ns();
	struct gw_diag why = {""};
	const int err = run(v, &why);
	const double seconds = 1e-9 * (double)(gw_clock_mono_ns() - began);

	if (err) {
		(void)gw_diag_set(&why, err, "%s", gw_err_text(err));
		(void)fprintf(v->text, "  %s FAILED: %s\n", name, why.text);
	} else {
		(void)fprintf(v->text, "  %s passed in %.3f s\n", name, seconds);
	}
	(void)fflush(v->text);
	json_array_append_new(json_object_get(v->gpu, "steps"),
			      json_pack("{s:s, s:f, s:o?}", "name", name, "seconds", seconds, "error",
					err ? json_clean(why.text) : NULL));
	return !err;
}

static int examine(struct visit *v, const struct gw_survey_gpu *g, json_t *all)
{
	int passed;

	(void)fprintf(v->text, "GPU %d: %s, compute capability %d.%d\n", v->ordinal, g->name, g->major, g->minor);
	v->gpu = json_pack("{s:o, s:o, s:[]}", "name", json_clean(g->name), "capability",
			   json_sprintf("%d.%d", g->major, g->minor), "steps");
	passed = take_step(v, "open", open_gpu);
	if (passed) {
		passed = take_step(v, "self_test", self_test) && take_step(v, "comparison", compare) &&
			 (!v->bytes || take_step(v, "benchmark", bench));
		v->dev.ops->close(v->dev.dev);
	}
	json_object_set_new(v->gpu, "passed", json_boolean(passed));
	json_object_set_new(v->gpu, "fault", gw_cu_fault() ? json_string(gw_cu_fault()) : json_null());
	json_array_append_new(all, v->gpu);
	return passed;
}

static int save(struct args *a, json_t *doc)
{
	const char *path = arg_flag(a, "o") ? arg_value(a, "o") : "godwit-gpu-report.json";
	char *text = json_dumps(doc, JSON_INDENT(1) | JSON_REAL_PRECISION(6));
	int err = text ? gw_publish_bytes(a->fs, path, GW_PUBLISH_REPLACE, text, strlen(text), &a->why) : GW_ENOMEM;

	if (!err)
		(void)printf("wrote %s\n", path);
	free(text);
	json_decref(doc);
	return err;
}

static int read_options(struct args *a, struct visit *v)
{
	int err = arg_u64(a, "rounds", 1, ROUNDS_MAX, &v->rounds);

	if (!err)
		err = arg_u64(a, "bench-memory", 0, 1ull << 40, &v->bytes);
	if (!err && v->bytes && v->bytes < GW_BENCH_BYTES_MIN)
		err = gw_diag_set(&a->why, GW_EINVAL, "--bench-memory must be 0, or at least 1M");
	if (!err && arg_flag(a, "o") && arg_flag(a, "json"))
		err = gw_diag_set(&a->why, GW_EINVAL, "--json prints the report, so it cannot be combined with -o");
	return err;
}

int doctor_gpu(struct args *a)
{
	struct visit v = {.rounds = ROUNDS, .bytes = default_bytes, .text = arg_flag(a, "json") ? stderr : stdout};
	struct gw_diag why = {""};
	struct gw_gpu_survey s;
	struct utsname u = {0};
	json_t *gpus, *doc;
	int missing, passed = 0, err = read_options(a, &v);

	if (err)
		return err;
	missing = gw_cuda_survey(&s, &why);
	for (gpus = json_array(); v.ordinal < s.n; v.ordinal++)
		passed += examine(&v, &s.gpus[v.ordinal], gpus);
	if (s.n)
		(void)fprintf(v.text, "%d of %d GPU%s passed\n", passed, s.n, plural((uint64_t)s.n));
	(void)uname(&u);
	doc = json_pack("{s:b, s:o?, s:o, s:{s:s, s:s, s:o}, s:{s:o, s:o}, s:{s:o, s:o}, s:o, s:o}", "passed",
			!missing && passed == s.n, "error", missing ? json_clean(why.text) : NULL, "made_ns",
			json_u64(gw_clock_wall_ns()), "build", "release", PACKAGE_VERSION, "compiler", __VERSION__,
			"cuda", cuda_release(gw_gpu_image_cuda), "system", "kernel", json_clean(u.release), "machine",
			json_clean(u.machine), "driver", "release", module_release(a), "cuda", cuda_release(s.cuda),
			"rounds", json_u64(v.rounds), "gpus", gpus);
	err = !doc ? GW_ENOMEM : arg_flag(a, "json") ? print_json(doc, &a->why) : save(a, doc);
	if (!err && missing)
		return gw_diag_set(&a->why, missing, "%s: %s", s.n ? "some GPUs were not tested" : "no GPU was tested",
				   why.text);
	a->exit_code = err || passed == s.n ? 0 : 4;
	return err;
}
