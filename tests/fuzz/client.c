/*
 * The engine side's machine, for one rank of two. Whatever the daemon says and does to the page, in whatever order:
 * memory is written only while the engine does not compute, and only where the list says; each list is given back once,
 * and not used after that; and a rank that settles by itself goes on with the version that its memory holds.
 *
 * The input is events, a byte each: five bits say which, three how. Every list leads from OLD to NEW, and its one place
 * holds the version's number.
 */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "engine/client.h"

const char fuzz_name[] = "client";

enum { OLD = 1, NEW = 2, RANKS = 2, PLACE = 3, LIST_BYTES = 1 << 16, PATIENCE_NS = 4, EVENTS_MAX = 200 };

static const uint8_t run[16];
static uint8_t memory[8];
static struct gw_client *client;
static struct pair {
	void *list;
	struct gw_commit_page *page;
} held, offered;
static int computes, meddled; /* meddled: with memory or version, since the rank began to settle */
static uint64_t now;

static void give_back(struct pair *p)
{
	free(p->list);
	free(p->page);
	*p = (struct pair){0};
}

/* 1 where the connection is to be closed. */
static int act(const struct gw_client_action *a, int by_itself)
{
	struct pair *p = a->list == held.list ? &held : &offered;

	if (a->kind == GW_CA_DROP_LIST) {
		assert(a->list && a->list == p->list && a->page == p->page);
		give_back(p);
	} else if (a->kind == GW_CA_RESUME) {
		assert(!by_itself || meddled || memory[PLACE] == a->version);
		computes = 1;
	} else if (a->kind == GW_CA_POISONED || a->kind == GW_CA_RELOAD) {
		assert(memchr(a->text, 0, sizeof a->text));
		computes = 0;
	}
	return a->kind == GW_CA_CLOSE;
}

static void check_words(void)
{
	struct gw_attempt attempt;
	uint64_t to;

	assert(computes || gw_client_version(client) == GW_VERSION_NONE);
	assert(!computes || gw_client_claim(client) == gw_client_version(client));
	assert(!gw_client_in_doubt(client, &attempt, &to) || (!computes && to == NEW));
	assert(!memcmp(gw_client_run(client), run, sizeof run));
}

static void step(struct gw_client_event ev)
{
	static struct gw_client_actions out;
	int by_itself = !computes && (!ev.msg || ev.msg->type == GW_MSG_eng_settle), closes = 0;
	uint8_t before = memory[PLACE];

	meddled &= gw_client_state(client) == GW_CLIENT_SETTLING;
	ev.now_ns = now;
	gw_client_step(client, &ev, &out);
	assert(!computes || memory[PLACE] == before);
	for (size_t i = 0; i < sizeof memory; i++)
		assert(i == PLACE || !memory[i]);
	for (size_t i = 0; i < out.n; i++)
		closes |= act(&out.v[i], by_itself);
	if (offered.list) {
		assert(!held.list);
		held = offered;
		offered = (struct pair){0};
	}
	check_words();
	if (closes)
		step((struct gw_client_event){.kind = GW_CE_LOST});
}

/* --- what the daemon says --- */

static void *grow(void *ctx, size_t n)
{
	return n <= LIST_BYTES ? ctx : NULL;
}

static const struct gw_list_header *the_list(void)
{
	static uint64_t room[LIST_BYTES / 8];
	static const struct gw_list_header *h;
	struct gw_list_build *b;

	if (h)
		return h;
	assert(!gw_list_build_new(&b, (struct gw_list_mem){room, grow}, run, OLD, NEW, LIST_BYTES));
	assert(!gw_list_add(b, 0, 1, &(uint64_t){PLACE}, &(uint8_t){OLD}, &(uint8_t){NEW}, 1));
	assert(!gw_list_finish(b, &h, NULL));
	gw_list_build_free(b);
	return h;
}

/* how: 1 to 5 are one fault each. */
static void stage(uint8_t how)
{
	struct gw_msg m = {.type = GW_MSG_eng_stage, .u.eng_stage = {.from = OLD, .to = NEW, .records = how != 1}};
	size_t n = the_list()->bytes - (how == 2);

	m.u.eng_stage.plan[0] = how == 3;
	if (how != 4) {
		offered = (struct pair){malloc(n), malloc(GW_COMMIT_PAGE_BYTES)};
		assert(offered.list && offered.page &&
		       !gw_commit_init(offered.page, run, OLD, NEW, how == 5 ? 1 : RANKS));
		memcpy(offered.list, the_list(), n);
	}
	step((struct gw_client_event){.kind = GW_CE_MSG,
				      .msg = &m,
				      .list = offered.list,
				      .list_n = n,
				      .page = offered.page,
				      .page_n = GW_COMMIT_PAGE_BYTES});
}

static void say(uint8_t which, uint8_t how)
{
	const struct gw_text text = {"some words", 7u - how};
	const uint64_t version = how & 4 ? OLD : NEW;
	const struct gw_msg all[] = {
		{.type = GW_MSG_eng_attach_ok, .u.eng_attach_ok.version = version},
		{.type = GW_MSG_eng_pause, .u.eng_pause.to = version},
		{.type = GW_MSG_eng_apply, .u.eng_apply = {.to = version, .op = how ? how & 3 : 1, .swaps = !how}},
		{.type = GW_MSG_eng_resume, .u.eng_resume.version = version},
		{.type = GW_MSG_eng_settle, .u.eng_settle = {.to = version, .decision = how & 3}},
		{.type = GW_MSG_eng_unstage},
		{.type = GW_MSG_eng_refused, .u.eng_refused = {.err = how ? GW_EBASE : GW_EAGAIN, .text = text}},
		{.type = GW_MSG_eng_poison, .u.eng_poison.text = text},
		{.type = GW_MSG_eng_reload, .u.eng_reload = {.version = version, .path = text}},
		{.type = how & 1 ? GW_MSG_eng_ping : GW_MSG_eng_pong},
		{.type = how & 1 ? GW_MSG_eng_bye : GW_MSG_block},
	};
	const struct gw_msg *m = &all[which % (sizeof all / sizeof all[0])];

	meddled |= m->type == GW_MSG_eng_attach_ok; /* a proof is the daemon's word */
	step((struct gw_client_event){.kind = GW_CE_MSG, .msg = m});
}

/* --- what else happens --- */

enum { STAGE, LOST, PAUSED, RESUMED, RELOADED, TICK, PAGE, WRITE, SAY };

static void change_page(uint8_t how)
{
	enum gw_decision d = how & 4 ? GW_DECISION_OLD : GW_DECISION_NEW;

	if (how % 4 == 0)
		gw_commit_settle(held.page, 1);
	else if (how % 4 == 1)
		(void)gw_commit_report(held.page, &(struct gw_attempt){.number = 1});
	else
		(void)(how % 4 == 2 ? gw_commit_decide : gw_commit_adopt)(held.page, d);
}

static void happen(uint8_t what, uint8_t how)
{
	static const enum gw_client_event_kind kinds[] = {
		[LOST] = GW_CE_LOST,	     [PAUSED] = GW_CE_PAUSED, [RESUMED] = GW_CE_RESUMED,
		[RELOADED] = GW_CE_RELOADED, [TICK] = GW_CE_TICK,
	};

	if (what == PAUSED && gw_client_state(client) == GW_CLIENT_PAUSING)
		computes = 0;
	if (what == STAGE) {
		stage(how);
	} else if (what <= TICK) {
		now += how;
		step((struct gw_client_event){.kind = kinds[what], .err = how ? GW_EIO : 0});
	} else if (what == PAGE && held.page) {
		change_page(how);
	} else if (what == WRITE) {
		memory[PLACE] = how;
		meddled = 1;
	} else if (what >= SAY) {
		say((uint8_t)(what - SAY), how);
	}
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	const struct gw_dev_mem mem = {(uintptr_t)memory, sizeof memory};
	const struct gw_client_config cfg = {.ranks = RANKS,
					     .dev = gw_device_cpu(),
					     .mem = &mem,
					     .segments = 1,
					     .settle_ns = PATIENCE_NS,
					     .doubt_ns = PATIENCE_NS};

	memory[PLACE] = OLD;
	computes = 1;
	now = 0;
	assert(!gw_client_new(&client, &cfg));
	for (size_t i = 0; i < n && i < EVENTS_MAX; i++)
		happen(p[i] & 31, p[i] >> 5);
	gw_client_free(client);
	give_back(&held);
	return 0;
}
