/* Weights that a daemon patches. The version is read where it lies: in the tensor "version", one I64. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "engine.h"
#include "tools/demo/demo_model.h"

struct weights {
	struct demo_rank rank;
	const uint8_t *version;
	const char *converts_to;
	int stopped, keeps_kv_cache;
};

static int prepare(struct weights *w, const char *socket, const char *checkpoint, const char *address, struct gw_diag *why)
{
	struct godwit_engine_info info = {.size = sizeof info, .engine = "fake", .ranks = 1, .version = GODWIT_VERSION_UNKNOWN,
					  .address = address, .keeps_kv_cache = w->keeps_kv_cache != 0,
					  .converts_to = w->converts_to};
	int err = demo_rank_plan(&w->rank, checkpoint, 0, 1, why);

	if (!err)
		err = godwit_engine_new(&w->rank.engine, socket, &info);
	for (int s = 0; !err && s < 2; s++) {
		uint32_t segment;
		void *p;

		err = godwit_engine_add_segment(w->rank.engine, w->rank.bytes[s], &p, &segment);
		w->rank.memory[s] = p;
	}
	if (!err)
		err = demo_rank_load(&w->rank, checkpoint, why);
	if (!err)
		err = demo_rank_declare(&w->rank, why);
	for (uint32_t i = 0; !err && i < w->rank.n; i++)
		if (strcmp(w->rank.tensors[i].name, "version") == 0)
			w->version = w->rank.memory[w->rank.tensors[i].segment] + w->rank.tensors[i].at;
	return err ? err : w->version ? 0 : gw_diag_set(why, GW_ENOENT, "%s has no tensor \"version\"", checkpoint);
}

struct weights *weights_attach(const char *socket, const char *checkpoint, const char *address, const char *opaque,
			       int keeps_kv_cache, const char *converts_to)
{
	struct weights *w = calloc(1, sizeof *w);
	struct gw_diag why = {""};
	int err = w ? 0 : GW_ENOMEM;

	if (!err) {
		w->rank.opaque = opaque;
		w->keeps_kv_cache = keeps_kv_cache;
		w->converts_to = converts_to;
		err = prepare(w, socket, checkpoint, address, &why);
	}

	if (!err)
		err = godwit_engine_attach(w->rank.engine, 60000);
	if (!err)
		return w;
	(void)fprintf(stderr, "engine: %s\n",
		      why.text[0]	    ? why.text
		      : w && w->rank.engine ? godwit_engine_error(w->rank.engine)
					    : gw_err_text(err));
	weights_free(w);
	return NULL;
}

int weights_fd(const struct weights *w)
{
	return godwit_engine_fd(w->rank.engine);
}

int weights_turn(struct weights *w)
{
	struct gw_diag why = {""};
	struct godwit_event ev;

	if (godwit_engine_next(w->rank.engine, &ev, 0) <= 0)
		return 0;
	w->stopped = ev.kind == GODWIT_PAUSE || ev.kind == GODWIT_RELOAD || ev.kind == GODWIT_POISONED ||
		     (w->stopped && ev.kind != GODWIT_RESUME);
	if (ev.kind == GODWIT_PAUSE)
		(void)godwit_engine_paused(w->rank.engine);
	if (ev.kind == GODWIT_RESUME)
		(void)godwit_engine_resumed(w->rank.engine);
	if (ev.kind == GODWIT_RELOAD)
		(void)godwit_engine_reloaded(w->rank.engine, demo_rank_load(&w->rank, ev.text, &why));
	return 1;
}

int weights_stopped(const struct weights *w)
{
	return w->stopped;
}

uint64_t weights_version(const struct weights *w)
{
	return gw_le64(w->version);
}

void weights_free(struct weights *w)
{
	if (w)
		demo_rank_free(&w->rank);
	free(w);
}
