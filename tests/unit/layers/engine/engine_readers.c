/* Each story begins with a serving engine. A step gives the state machine one input, and names all resulting actions.
 */
#include <stdlib.h>

#include "engine.h"
#include "engine/command.h"

struct story_step {
	const struct gw_engine_command *command;
	struct gw_engine_event event;
	uint64_t actions; /* a bit for each kind, except STATE and TIMER */
};

#define A(name) (1ull << GW_EA_##name)
#define REFUSED (1ull << 63)
#define ORDER(name, then) (&(struct story_step){&(struct gw_engine_command){.kind = GW_EC_##name}, .actions = (then)})
#define EVENT(name, then, ...) (&(struct story_step){NULL, {.kind = GW_EE_##name, __VA_ARGS__}, then})
#define PLAIN(name, then) EVENT(name, then, .err = 0)
#define ATTACH EVENT(RANK_UP, A(PROVE), .ranks = 1), PLAIN(PROVED, A(ATTACH_OK) | A(VERIFIED))
#define EARLY ORDER(STAGE_EARLY, A(STAGE_EARLY))
#define SLICE PLAIN(SLICE_DUE, A(SLICE))

static const struct story_step *const stories[][16] = {
	/* Staging waits for early staging, the lists wait for a slice, and no reader begins after that. */
	{ATTACH, EARLY, SLICE, ORDER(STAGE, A(FINISH_EARLY)), ORDER(CANCEL_EARLY, 0), ORDER(COMMIT, 0),
	 PLAIN(STAGED_EARLY, A(STAGE)), PLAIN(LISTED, 0), PLAIN(SLICED, A(HAND)), PLAIN(SLICE_DUE, REFUSED),
	 ORDER(STAGE_EARLY, REFUSED), ORDER(SCRUB, REFUSED), PLAIN(TAKEN, A(PAUSE))},
	/* Readers that have ended delay nothing. */
	{ATTACH, EARLY, SLICE, PLAIN(STAGED_EARLY, 0), EVENT(SLICED, A(SCRUBBED), .is_last = 1),
	 ORDER(STAGE, A(FINISH_EARLY) | A(STAGE)), PLAIN(LISTED, A(HAND))},
	/* Early staging that was discarded counts until it ends. */
	{ATTACH, EARLY, ORDER(CANCEL_EARLY, A(DISCARD_EARLY)), EARLY,
	 ORDER(WAIT, A(WAIT) | A(DISCARD_EARLY) | A(VERIFIED)), ORDER(STAGE, 0), PLAIN(STAGED_EARLY, 0),
	 PLAIN(STAGED_EARLY, A(STAGE))},
	/* A reload waits for each reader, and holds off further slices for a while. */
	{ATTACH, EARLY, ORDER(RELOAD, REFUSED | A(DISCARD_EARLY)), EVENT(STAGED_EARLY, A(TRIM), .err = GW_EINTR),
	 PLAIN(SLICE_DUE, REFUSED), EVENT(SLICE_DUE, A(SLICE), .now_ns = 30000000000), ORDER(RELOAD, REFUSED),
	 PLAIN(SLICED, 0), ORDER(RELOAD, A(RELOAD) | A(LET_GO))},
	/* Slices yield, but the full scrub after a failed one does not. */
	{ATTACH, EVENT(SLICE_DUE, REFUSED, .should_yield = 1), SLICE, EVENT(SLICED, 0, .is_suspect = 1),
	 EVENT(SLICE_DUE, A(PROVE), .should_yield = 1),
	 EVENT(PROVED, A(POISON) | A(PROVE) | A(SCRUBBED), .err = GW_EFINGERPRINT)},
	/* A scrub that finds a rank gone poisons nothing, but one that cannot read for another reason does. */
	{ATTACH, ORDER(SCRUB, A(PROVE)), EVENT(PROVED, A(LET_GO) | A(SCRUBBED), .err = GW_ECLOSED), ATTACH,
	 ORDER(SCRUB, A(PROVE)), EVENT(PROVED, A(POISON) | A(PROVE) | A(SCRUBBED), .err = GW_EDEVICE)},
	/* A full scrub has one result, keeps staging and slices out, and leaves early staging alone. */
	{ATTACH, EARLY, SLICE, ORDER(SCRUB, A(PROVE)), ORDER(SCRUB, 0), EVENT(SLICED, 0, .is_last = 1),
	 PLAIN(SLICE_DUE, REFUSED), ORDER(STAGE, REFUSED), PLAIN(PROVED, A(SCRUBBED))},
	/* The next engine does not wait for the readers of this one. */
	{ATTACH, EARLY, SLICE, PLAIN(RANK_DOWN, A(DISCARD_EARLY)), ATTACH, ORDER(STAGE, A(STAGE)),
	 PLAIN(LISTED, A(HAND))},
	/* After a CUDA error, the ranks are left only when the last job has ended. */
	{ATTACH, EARLY, ORDER(SCRUB, A(PROVE)), PLAIN(GPU_LOST, A(DISCARD_EARLY)), ORDER(STAGE_EARLY, REFUSED),
	 EVENT(GPU_LOST, A(ABANDON) | A(LET_GO) | A(SCRUBBED), .is_last = 1)},
};

START_TEST(readers_are_kept_apart_from_writing)
{
	struct gw_engine_actions out = {0};
	struct gw_engine *e;
	uint64_t key = 0;

	ck_assert_int_eq(gw_engine_new(&e, &(struct gw_engine_limits){0}), 0);
	for (int k = 0; stories[_i][k]; k++, out.n = 0) {
		struct story_step s = *stories[_i][k];
		uint64_t seen = 0;

		s.event.key = key;
		if (s.command ? gw_engine_command(e, s.command, 0, &out) : gw_engine_step(e, &s.event, &out))
			seen = REFUSED;
		for (size_t i = 0; i < out.n; i++) {
			seen |= 1ull << out.v[i].kind & ~(A(STATE) | A(TIMER));
			key = out.v[i].key ? out.v[i].key : key;
		}
		ck_assert_msg(seen == s.actions, "step %d has the actions %#llx", k, (unsigned long long)seen);
	}
	gw_engine_free(e);
	free(out.v);
}
END_TEST

TCase *engine_readers_tests(void)
{
	TCase *t = tcase_create("readers");

	tcase_add_loop_test(t, readers_are_kept_apart_from_writing, 0, sizeof stories / sizeof stories[0]);
	return t;
}
