#include "tools/cli/seed/preset.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/publish.h"
#include "io/os/clock.h"
#include "weights/checkpoint.h"

enum { DIGITS_MAX = 18 };

static const struct preset presets[] = {
	{"hf", "checkpoint-", {""}, .markers = {GW_INDEX_NAME, "trainer_state.json"}},
	{"slime", "weight_v", {""}, .markers = {GW_INDEX_NAME}},
	{"miles", "weight_v", {""}, .markers = {GW_INDEX_NAME}},
	{"prime-rl", "step_", {""}, .markers = {".finished"}},
	{"verl", "global_step_", {"/actor/huggingface", "/actor/model/huggingface"},
	 .tracker = "latest_checkpointed_iteration.txt",
	 .adapter_inside = {"/actor/lora_adapter", "/actor/model/huggingface/adapter"},
	 .advice = "with FSDP, add hf_model to actor_rollout_ref.actor.checkpoint.save_contents"},
	{"areal", "weight_update_v", {""}, .markers = {GW_INDEX_NAME, "tokenizer_config.json"},
	 .advice = "AReaL deletes each directory as soon as its engines have loaded it, so make the pool its engine"},
};

const struct preset *preset_find(const char *name)
{
	for (size_t i = 0; i < sizeof presets / sizeof *presets; i++)
		if (!strcmp(presets[i].name, name))
			return &presets[i];
	return NULL;
}

static int is_number(const char *text, uint64_t *number)
{
	size_t n = strspn(text, "0123456789");

	*number = strtoull(text, NULL, 10);
	return n && n <= DIGITS_MAX && !text[n];
}

int preset_number(const struct preset *p, const char *name, uint64_t *number)
{
	return !strncmp(name, p->prefix, strlen(p->prefix)) && is_number(name + strlen(p->prefix), number);
}

static int stat_in(struct gw_fs *fs, const char *dir, const char *name, struct gw_stat *st)
{
	char *path = gw_path_join(dir, name);
	int err = path ? gw_fs_stat(fs, path, st) : GW_ENOMEM;

	free(path);
	return err;
}

static int is_tracked(const struct preset *p, struct gw_fs *fs, const char *top, const char *name, uint64_t written_ns)
{
	char text[32] = "", *path = gw_path_join(top, p->tracker);
	uint64_t number, newest;
	struct gw_file *f;
	struct gw_stat st;
	int read = path && !gw_fs_open(fs, path, GW_OPEN_READ, &f);

	free(path);
	if (!read)
		return 0;
	read = !gw_fs_fstat(fs, f, &st) && st.size < sizeof text && !gw_fs_pread(fs, f, text, st.size, 0);
	gw_fs_close(fs, f);
	text[strcspn(text, "\r\n")] = 0;
	return read && st.mtime_ns >= written_ns && is_number(text, &newest) && preset_number(p, name, &number) &&
	       number <= newest;
}

struct look {
	struct gw_fs *fs;
	struct preset_folder *folder;
};

static int look_at_file(void *ctx, const char *name)
{
	struct look *l = ctx;
	struct preset_folder *f = l->folder;
	struct gw_stat st;

	if (stat_in(l->fs, f->path, name, &st))
		return 0;
	f->stamp = (((f->stamp * 31 + st.inode) * 31 + st.size) * 31 + st.mtime_ns) * 31 + st.ctime_ns;
	if (strstr(name, ".safetensors"))
		f->written_ns = gw_max_u64(f->written_ns, st.mtime_ns);
	return 0;
}

#define MARKERS(p) {"STABLE", ".complete", (p)->markers[0], (p)->markers[1]}

int preset_is_sign(const struct preset *p, const char *name)
{
	const char *markers[] = MARKERS(p);

	for (size_t i = 0; i < sizeof markers / sizeof *markers; i++)
		if (markers[i] && !strcmp(name, markers[i]))
			return 1;
	return p->tracker && !strcmp(name, p->tracker);
}

static void look_inside(struct gw_fs *fs, const char *top, const char *name, const char *inside,
			struct preset_folder *out)
{
	struct look l = {fs, out};

	*out = (struct preset_folder){0};
	(void)snprintf(out->path, sizeof out->path, "%s/%s%s", top, name, inside);
	(void)gw_fs_list(fs, out->path, look_at_file, &l);
}

void preset_look(const struct preset *p, struct gw_fs *fs, const char *top, const char *name, struct preset_folder *out)
{
	const char *markers[] = MARKERS(p);
	struct preset_folder second;
	struct gw_stat st;

	look_inside(fs, top, name, p->inside[0], out);
	if (!out->written_ns && p->inside[1]) {
		look_inside(fs, top, name, p->inside[1], &second);
		if (second.written_ns)
			*out = second;
	}
	out->complete = p->renamed;
	/* A sign that is older than the weights was left by an earlier try. */
	out->complete |= p->tracker && is_tracked(p, fs, top, name, out->written_ns);
	for (size_t i = 0; i < sizeof markers / sizeof *markers; i++)
		out->complete |=
			markers[i] && !stat_in(fs, out->path, markers[i], &st) && st.mtime_ns >= out->written_ns;
	out->complete |= p->settle_ns && out->written_ns && gw_clock_wall_ns() >= out->written_ns + p->settle_ns;
}
