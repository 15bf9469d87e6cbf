#include "patch/assemble/file_list.h"

#include <stdlib.h>
#include <string.h>

#include "weights/selection.h"

const struct gw_diff_file *gw_file_list_find(const struct gw_file_list *l, const char *name)
{
	const struct gw_diff_stored key = {.name = name};
	const struct gw_diff_file *f = l->count ? bsearch(&key, l->files, l->count, sizeof *f, gw_diff_by_name) : NULL;

	return f && f->kind != GW_PATCH_GONE ? f : NULL;
}

static int begin(struct gw_file_list *l, size_t most)
{
	gw_arena_init(&l->arena, SIZE_MAX / 2);
	l->files = gw_arena_array(&l->arena, most, sizeof *l->files);
	return l->files ? 0 : GW_ENOMEM;
}

static int own(struct gw_file_list *l, struct gw_diff_stored *s, const char *name, uint64_t bytes,
	       const uint8_t *digest)
{
	*s = (struct gw_diff_stored){.name = gw_arena_copy(&l->arena, name, strlen(name)), .bytes = bytes};
	memcpy(s->digest, digest, sizeof s->digest);
	return s->name ? 0 : GW_ENOMEM;
}

/* Appends a file that is not fresh. The caller fills in what it carries. */
static int add(struct gw_file_list *l, const struct gw_diff_file *like)
{
	struct gw_diff_file *f = &l->files[l->count++];

	*f = *like;
	f->carried = gw_arena_array(&l->arena, f->carried_count, sizeof *f->carried);
	return f->carried ? own(l, &f->is, like->is.name, like->is.bytes, like->is.digest) : GW_ENOMEM;
}

static int add_copy(struct gw_file_list *l, const struct gw_diff_file *f)
{
	int err = add(l, f);

	for (uint32_t i = 0; !err && i < f->carried_count; i++)
		err = own(l, &l->files[l->count - 1].carried[i], f->carried[i].name, f->carried[i].bytes,
			  f->carried[i].digest);
	return err;
}

static int add_gone(struct gw_file_list *l, const char *name)
{
	return add(l, &(struct gw_diff_file){.is.name = name, .kind = GW_PATCH_GONE});
}

int gw_file_list_of_patch(struct gw_file_list *out, const struct gw_patch *pt)
{
	int err = begin(out, pt->info.files);

	for (uint32_t i = 0; !err && i < pt->info.files; i++) {
		const struct gw_patch_file *f = &pt->files[i];
		struct gw_diff_file like = {
			{.name = f->name, .bytes = f->bytes}, f->kind, f->data_bytes, NULL, f->carried_count};

		memcpy(like.is.digest, f->digest, sizeof f->digest);
		err = add(out, &like);
		for (uint32_t k = 0; !err && k < f->carried_count; k++)
			err = own(out, &out->files[i].carried[k], f->carried[k].name, f->carried[k].bytes,
				  f->carried[k].digest);
	}
	return err;
}

/* Comparing with the known content is ten times as fast as hashing. */
static void compare(struct gw_diff_stored *s, const struct gw_diff_stored *given, const struct gw_diff_stored *old,
		    const struct gw_map *contents)
{
	const uint8_t *known =
		old && old->bytes == s->bytes ? gw_map_get(contents, old->digest, sizeof old->digest) : NULL;

	if (known && !memcmp(known, given->p, s->bytes))
		memcpy(s->digest, old->digest, sizeof s->digest);
	else
		gw_hash_of(given->p, s->bytes, s->digest, sizeof s->digest);
	s->fresh = !old || old->bytes != s->bytes || memcmp(old->digest, s->digest, sizeof s->digest);
	s->p = given->p;
}

static int add_compared(struct gw_file_list *l, const struct gw_diff_file *given, const struct gw_diff_file *old,
			const struct gw_map *contents)
{
	struct gw_diff_file *f = &l->files[l->count];
	int err = add_copy(l, given);

	if (err)
		return err;
	if (old && old->kind != f->kind)
		old = NULL;
	compare(&f->is, &given->is, old ? &old->is : NULL, contents);
	for (uint32_t i = 0; i < f->carried_count; i++)
		compare(&f->carried[i], &given->carried[i],
			old ? bsearch(&f->carried[i], old->carried, old->carried_count, sizeof *f->carried,
				      gw_diff_by_name)
			    : NULL,
			contents);
	return 0;
}

int gw_file_list_of_checkpoint(struct gw_file_list *out, const struct gw_file_list *before,
			       const struct gw_map *contents, const struct gw_checkpoint *c)
{
	struct gw_diff plan = {0};
	int err = gw_diff_plan_files(&plan, c, 0);
	const struct gw_file_list given = {.files = plan.files, .count = plan.file_count};

	if (!err)
		err = begin(out, (size_t)given.count + before->count);
	for (uint32_t i = 0; !err && i < given.count; i++)
		err = add_compared(out, &given.files[i], gw_file_list_find(before, given.files[i].is.name), contents);
	for (uint32_t i = 0; !err && i < before->count; i++)
		if (before->files[i].kind != GW_PATCH_GONE && !gw_file_list_find(&given, before->files[i].is.name))
			err = add_gone(out, before->files[i].is.name);
	if (!err)
		qsort(out->files, out->count, sizeof *out->files, gw_diff_by_name);
	gw_diff_free(&plan);
	return err;
}

/* These are the files of weights that the reader of directories would leave out (weights/checkpoint.h). */
static int is_second_copy(const struct gw_diff_file *f, const struct gw_checkpoint *served)
{
	const char *name = f->is.name;
	uint64_t unserved = 0;
	int repeats = 0;

	for (uint32_t i = 0; i < f->carried_count; i++) {
		unserved += f->carried[i].bytes;
		repeats |= gw_checkpoint_find(served, f->carried[i].name) != NULL;
	}
	if (!strstr(name, ".safetensors") || unserved < f->data_bytes || (f->kind == GW_PATCH_SHARD && !unserved))
		return 0;
	return repeats || gw_selection_is_consolidated(name) || gw_selection_is_litter(name) ||
	       (f->kind == GW_PATCH_SHARD && gw_selection_is_numbered(name));
}

int gw_file_list_unchanged(struct gw_file_list *out, const struct gw_file_list *before,
			   const struct gw_checkpoint *served)
{
	int err = begin(out, before->count);

	for (const struct gw_diff_file *f = before->files; !err && f < before->files + before->count; f++)
		if (f->kind != GW_PATCH_GONE)
			err = is_second_copy(f, served) ? add_gone(out, f->is.name) : add_copy(out, f);
	return err;
}

void gw_file_list_free(struct gw_file_list *l)
{
	gw_arena_reset(&l->arena);
	*l = (struct gw_file_list){0};
}
