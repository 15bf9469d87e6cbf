/* A projection that writes no files: its tensors go to a sink as they are made. */
#include <stdlib.h>

#include "weights/project_inside.h"

struct gw_project_stream {
	struct gw_project_options opt;
	struct gw_projection p;
	struct gw_checkpoint *result;
	const struct gw_tensor_sink *sink;
};

static int by_name(const void *a, const void *b)
{
	return strcmp(((const struct gw_tensor *)a)->name, ((const struct gw_tensor *)b)->name);
}

static int list_outputs(struct gw_project_stream *s)
{
	struct gw_projection *p = &s->p;
	struct gw_tensor *tensors = gw_arena_array(&p->arena, (size_t)p->count * GW_STORED_COUNT, sizeof *tensors);
	uint32_t n = 0;

	if (!tensors)
		return GW_ENOMEM;
	for (const struct gw_project_item *item = p->items; item < p->items + p->count; item++)
		for (const struct gw_project_output *o = item->out; o < item->out + GW_STORED_COUNT; o++)
			if (o->spec.name)
				tensors[n++] =
					(struct gw_tensor){.name = o->spec.name,
							   .shape = o->spec.shape,
							   .p = item->treatment == GW_COPIED ? item->master->p : NULL,
							   .bytes = o->bytes,
							   .rank = (uint8_t)o->spec.rank,
							   .dtype = (uint8_t)o->spec.dtype};
	qsort(tensors, n, sizeof *tensors, by_name);
	return gw_checkpoint_of_tensors(&s->result, gw_checkpoint_path(p->masters), tensors, n);
}

static int is_at_hand(const struct gw_checkpoint *like, const struct gw_tensor *t)
{
	return (t->p || !t->bytes) && !gw_project_would_convert(like, t);
}

int gw_project_stream_new(struct gw_project_stream **out, const struct gw_checkpoint *masters,
			  struct gw_project_reader reader, const struct gw_checkpoint *like, uint64_t rules,
			  struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_project_stream *s;
	uint32_t i = 0;
	int err;

	*out = NULL;
	while (i < gw_checkpoint_tensors(masters) && is_at_hand(like, gw_checkpoint_tensor(masters, i)))
		i++;
	if (i == gw_checkpoint_tensors(masters))
		return 0;
	s = *out = calloc(1, sizeof *s);
	if (!s)
		return GW_ENOMEM;
	s->opt = (struct gw_project_options){.like = like, .rules = rules, .weights_only = 1, .reader = reader};
	s->p = (struct gw_projection){.masters = masters, .opt = &s->opt, .pool = pool, .why = why};
	gw_arena_init(&s->p.arena, GW_PROJECT_PLAN_BYTES);
	err = gw_project_plan(&s->p);
	return err ? err : list_outputs(s);
}

const struct gw_checkpoint *gw_project_stream_result(const struct gw_project_stream *s)
{
	return s->result;
}

static int is_converted(void *ctx, const struct gw_project_item *item)
{
	(void)ctx;
	return item->treatment != GW_COPIED || !item->master->p;
}

static int put(void *ctx, const struct gw_project_output *o, uint64_t at, const uint8_t *p, uint64_t n, unsigned worker)
{
	const struct gw_tensor_sink *sink = ((const struct gw_project_stream *)ctx)->sink;

	return sink->put(sink->ctx, o->spec.name, at, p, n, worker);
}

int gw_project_stream_run(struct gw_project_stream *s, struct gw_fs *fs, const char *origin,
			  const struct gw_tensor_sink *sink, struct gw_findings *found)
{
	int err;

	s->sink = sink;
	if (s->opt.rules) /* If it is gone, the reference takes its place. */
		(void)gw_checkpoint_open_model(&s->p.origin, fs, origin, NULL);
	err = gw_project_convert(&s->p, &(struct gw_project_store){is_converted, put, s});
	*found = s->p.report.findings;
	found->lacks_origin = s->opt.rules && !s->p.origin;
	return err;
}

void gw_project_stream_free(struct gw_project_stream *s)
{
	if (!s)
		return;
	gw_checkpoint_close(s->result);
	gw_checkpoint_close(s->p.origin);
	gw_arena_reset(&s->p.arena);
	free(s);
}
