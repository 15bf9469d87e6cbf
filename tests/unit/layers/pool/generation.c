/* Generations that are interrupted and continued. In the JSON here, ' stands for a quote and | ends an event. */
#include "pool/generation.h"

#include <sodium.h>
#include <stdio.h>
#include <string.h>

#include "gate/splice.h"
#include "pool/reply_fields.h"
#include "pool/routed_experts.h"
#include "tests/unit/support/unit.h"

#define RUN "1f000000000000000000000000000000"
#define STAMP(start, end) ": policy-version run=" RUN " start=" #start " end=" #end "|"
#define AT_LEAST(version) "'weight_version':{'run':'" RUN "','min_version':" #version ",'single':false},"
#define FIRST(text, ids)                                                                                               \
	"data: {'id':'cmpl-a','choices':[{'text':'" text "','prompt_token_ids':[1],'token_ids':[" ids "]}]}|"
#define EVENT(text, ids)                                                                                               \
	"data: {'id':'cmpl-a','choices':[{'text':'" text "','prompt_token_ids':null,'token_ids':[" ids "]}]}|"
#define SGLANG(text, ids, n)                                                                                           \
	"data: {'text':'" text "','output_ids':[" ids "],'meta_info':{'completion_tokens':" #n "}}|"
#define WHOLE(text, ids, finish)                                                                                       \
	"{'choices':[{'text':'" text "','token_ids':[" ids "],'finish_reason':'" finish                                \
	"'}],'usage':{'prompt_tokens':1},"                                                                             \
	"'weight_version_start':3,'weight_version_end':3}"

enum { PASS = GW_GENERATION_PASS, AGAIN = GW_GENERATION_AGAIN, FAILED = GW_GENERATION_FAILED };

static char original[4096];
static struct gw_generation_news news;
static struct gw_generation *g;
static enum gw_engine_kind kind;
static struct gw_want want;
static struct gw_wr out;
static const char *defaults; /* what the next engine reports, or "" if it has no plugin */

static struct gw_bytes json(const char *text)
{
	static uint8_t bytes[4096];
	size_t n = 0;

	for (; *text; text++) {
		bytes[n++] = *text == '\'' ? '"' : *text == '|' ? '\n' : (uint8_t)*text;
		if (*text == '|')
			bytes[n++] = '\n';
	}
	bytes[n] = 0;
	return (struct gw_bytes){bytes, n};
}

static void setup(void)
{
	g = NULL;
	defaults = "{}";
	gw_want_any(&want);
	gw_wr_init(&out, 1 << 20);
}

static void teardown(void)
{
	gw_generation_free(g);
	gw_wr_free(&out);
}

/* What has been written since the last call. */
static const char *written(void)
{
	gw_wr_u8(&out, 0);
	out.n = 0;
	return (const char *)out.p;
}

#define assert_written(text) ck_assert_str_eq(written(), (const char *)json(text).p)

static void attempt(uint64_t version, const char *island)
{
	gw_generation_attempt(g, kind, json(original), &out);
	gw_generation_begin(g,
			    &(struct gw_generation_origin){
				    .run = {0x1f}, .version = version, .island = island, .defaults = json(defaults)});
	news = (struct gw_generation_news){.highest_version = version, .held_max_bytes = 1000};
}

static void ask(enum gw_generation_route route, const char *body)
{
	gw_generation_free(g);
	g = gw_generation_new(route, json(body), &want);
	(void)snprintf(original, sizeof original, "%s", body);
	kind = route == GW_GENERATION_SGLANG ? GW_KIND_SGLANG : GW_KIND_VLLM;
	out.n = 0;
	attempt(3, "a");
}

static void go_on(uint64_t version)
{
	ck_assert_pstr_eq(gw_generation_interrupt(g), NULL);
	out.n = 0;
	attempt(version, "b");
}

/* Byte by byte, because a tunnel may cut a stream anywhere. */
static int events(const char *text)
{
	const struct gw_bytes all = json(text);
	int verdict = PASS;

	for (size_t i = 0; i < all.n && verdict == PASS; i++)
		verdict = gw_generation_events(g, (struct gw_bytes){all.p + i, 1}, &news, &out);
	return verdict;
}

static int whole(const char *text)
{
	out.n = 0;
	return gw_generation_whole(g, json(text), &news, &out);
}

START_TEST(an_uninterrupted_stream_is_as_the_client_asked_for_it)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt': 'x', 'return_token_ids': false}");
	assert_written("{'prompt': 'x','return_token_ids':true}");
	ck_assert_int_eq(events(": ping|" FIRST("a", "7")), PASS);
	assert_written(
		": ping|data: {'id':'cmpl-a','choices':[{'text':'a','prompt_token_ids':null,'token_ids':null}]}|");
	ck_assert_int_eq(events(STAMP(3, 4) "data: [DONE]|rest"), PASS);
	ck_assert_int_eq(gw_generation_end(g, &out), PASS);
	assert_written(STAMP(3, 4) "data: [DONE]|rest");
}
END_TEST

START_TEST(limits_usage_and_stamps_count_the_whole)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':'x','min_tokens':5,'top_p':0.9,'return_token_ids':true}");
	assert_written("");
	events(FIRST("a", "7"));
	news.highest_version = 4;
	events(EVENT("b", "8") "data: {'id':'cm");
	news.highest_version = 5;
	events("pl-a'");
	go_on(6);
	assert_written("{'top_p':0.9,'return_token_ids':true," AT_LEAST(4) "'request_id':'a','prompt':[1,7,8],"
									   "'max_tokens':14,'min_tokens':3}");
	events(FIRST("c", "9") "data: {'id':'b','choices':[],'usage':{'prompt_tokens':3,'completion_tokens':1,"
			       "'prompt_tokens_details':{'cached_tokens':2}}}|" STAMP(6, 7));
	assert_written(
		EVENT("c", "9") "data: {'id':'cmpl-a','choices':[],'usage':{'prompt_tokens':1,'completion_tokens':3,"
				"'prompt_tokens_details':{'cached_tokens':1}}}|: policy-version-parts "
				"[{'tokens':2,'start':3,'end':4,"
				"'island':'a'},{'tokens':1,'start':6,'end':7,'island':'b'}]|" STAMP(3, 7));
}
END_TEST

START_TEST(a_single_version_stays_single_and_a_seed_stays)
{
	struct gw_want next;

	want.single = 1;
	want.lag = 2;
	ask(GW_GENERATION_TOKENS, "{'token_ids':[1],'sampling_params':{'seed':123456789012}}");
	news.highest_version = 4;
	events("data: {'choices':[{'token_ids':[7,8]}]}|");
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), "\"min_version\":3,\"single\":true,\"max_version\":3,\"max_lag\":2}"));
	ck_assert_ptr_nonnull(strstr((const char *)out.p, "[1,7,8],\"sampling_params\":{\"seed\":123456789012}"));
	ck_assert_int_eq(gw_generation_needs(g, &next), GW_KIND_VLLM);
	ck_assert(next.single && next.min == 3 && next.max == 3 && next.run_digits == 32 && next.run[0] == 0x1f);
}
END_TEST

START_TEST(no_seam_is_within_a_character)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'return_token_ids':true}");
	events(FIRST("a", "7") EVENT("", "8"));
	ck_assert_uint_eq(gw_generation_kept_tokens(g), 1);
	events(EVENT("\\u221a", "9") EVENT("b", "7,8") EVENT(" \xc3\xa9", "9,8"));
	ck_assert_uint_eq(gw_generation_kept_tokens(g), 3);
	events(EVENT("\xc3\xa9", "9,7") EVENT("c", "7,7"));
	ck_assert_uint_eq(gw_generation_kept_tokens(g), 9);
	for (int i = 0; i < 40; i++)
		events(EVENT("", "8"));
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), "part of a character"));
}
END_TEST

/* The tokens are "ab", "c\n", "<", "e", "f" and "gh", and the text lags by two characters. */
START_TEST(no_seam_is_within_a_stop_string_and_held_text_is_not_lost)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'return_token_ids':true,'stop':['<e>','!']}");
	events(FIRST("", "2") EVENT("ab", "3") EVENT("c", "4") EVENT("\\n", "5") EVENT("<", "6") EVENT("e", "7"));
	assert_written(FIRST("", "2") EVENT("ab", "3"));
	go_on(3);
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), "[1,2,3]"));
	events(FIRST("x", "8") EVENT("yz", "9"));
	assert_written(EVENT("c\\u000ax", "8"));
}
END_TEST

START_TEST(sglang_is_asked_for_the_prompt_and_its_mode_is_learnt)
{
	ask(GW_GENERATION_SGLANG, "{'text':'x','stream':true,'logprob_start_len':0}");
	events(SGLANG("a", "7", 1));
	go_on(3);
	assert_written(
		"{'text':'x'," AT_LEAST(3) "'return_prompt_token_ids':true,'sampling_params':{'max_new_tokens':0}}");
	ck_assert_int_eq(whole("{'text':'','prompt_token_ids':[1,2]}"), AGAIN);
	go_on(3);
	assert_written("{'stream':true," AT_LEAST(3) "'input_ids':[1,2,7],'sampling_params':{'max_new_tokens':127}}");
	events(SGLANG("b", "8", 1));
	assert_written("");
	events(_i ? SGLANG("bc", "8,9", 2) : SGLANG("c", "9", 2));
	assert_written(_i ? SGLANG("ab", "7,8", 2) SGLANG("abc", "7,8,9", 3) : SGLANG("b", "8", 2) SGLANG("c", "9", 3));
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), "[1,2,7,8,9]"));
	ck_assert_int_eq(events(SGLANG("d", "5", 1)), PASS);
	ck_assert_int_eq(events(_i ? SGLANG("e", "6", 2) : SGLANG("de", "5,6", 2)), AGAIN);
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), "incremental"));
}
END_TEST

START_TEST(an_aborted_reply_is_joined_only_if_its_island_is_leaving)
{
	static const char aborted[] =
		"{'choices':[{'token_ids':[7],'finish_reason':'abort','weight_versions':[{'version':'3','start':0,'end'"
		":1}]}],"
		"'prompt_logprobs':[null],'usage':{'prompt_tokens':1},'weight_version_start':3,'weight_version_end':4}";

	ask(GW_GENERATION_TOKENS, "{'token_ids':[1],'sampling_params':{'prompt_logprobs':0}}");
	ck_assert_int_eq(whole(aborted), PASS);
	assert_written("");
	news.is_leaving = 1;
	ck_assert_int_eq(whole(aborted), AGAIN);
	go_on(5);
	assert_written("{" AT_LEAST(4) "'token_ids':[1,7],'sampling_params':{}}");
	ck_assert_int_eq(whole("{'choices':[{'token_ids':[8],'weight_versions':[{'version':'5','start':0,'end':1}]}],"
			       "'prompt_logprobs':null,'weight_version_start':5,'weight_version_end':5}"),
			 PASS);
	assert_written(
		"{'choices':[{'token_ids':[7,8],'weight_versions':[{'version':'3','start':0,'end':1},{'version':'5',"
		"'start':1,'end':2}]}],'prompt_logprobs':[null],'weight_version_start':3,'weight_version_end':5, "
		"'weight_version_parts': [{'tokens':1,'start':3,'end':4,'island':'a'},{'tokens':1,'start':5,'end':5,"
		"'island':'b'}]}");
}
END_TEST

START_TEST(a_whole_reply_without_a_seam_starts_again)
{
	static const char *const stories[][2] = {
		{WHOLE("a<", "7", "abort"), NULL},
		{WHOLE("a", "7,7,7,7", "abort"), NULL},
		{WHOLE("a", "7", "abort"), WHOLE("prompt a \xe2\x88\x9a", "8", "length")},
		{WHOLE("a", "7", "abort"), "{'choices':[{'token_ids':[8],'routed_experts':'AA'}]}"},
		{WHOLE("a", "7", "abort"), "{'choices':[{'token_ids':[8],'entropies':[0.5]}]}"},
	};

	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'max_tokens':4,'stop':'<e>'}");
	news.is_leaving = 1;
	ck_assert_int_eq(whole(stories[_i][0]), AGAIN);
	go_on(3);
	if (stories[_i][1]) {
		ck_assert_uint_eq(gw_generation_kept_tokens(g), 1);
		ck_assert_int_eq(whole(stories[_i][1]), AGAIN);
		go_on(3);
	}
	ck_assert_uint_eq(gw_generation_kept_tokens(g), 0);
}
END_TEST

static const struct {
	enum gw_generation_route route;
	const char *body, *reason;
} refused[] = {
	{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'frequency_penalty':0.1}", "frequency_penalty"},
	{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'n':2}", "sets n"},
	{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'echo':true}", "echo"},
	{GW_GENERATION_COMPLETIONS, "{'prompt':['a','b']}", "one prompt"},
	{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'a_new_feature':0}", "a_new_feature"},
	{GW_GENERATION_TOKENS, "{'token_ids':[1],'sampling_params':{'structured_outputs':{'regex':'a'}}}",
	 "structured"},
	{GW_GENERATION_TOKENS, "{'token_ids':[1],'sampling_params':{'stop':['ab']}}", "no text"},
	{GW_GENERATION_SGLANG, "{'input_ids':[1],'sampling_params':{'repetition_penalty':1.1}}", "repetition_penalty"},
	{GW_GENERATION_SGLANG, "{'input_ids':[[1]]}", "one prompt"},
	{GW_GENERATION_OTHER, "{'messages':[]}", "route"},
};

START_TEST(other_requests_start_again_or_fail_with_the_reason)
{
	ask(refused[_i].route, refused[_i].body);
	news.is_leaving = 1;
	ck_assert_int_eq(events("data: {'choices':[{'finish_reason': 'abort'}]}|"), AGAIN);
	go_on(3);
	assert_written("");
	events("data: {'choices':[{'token_ids':[7]}]}|");
	assert_written("data: {'choices':[{'token_ids':[7]}]}|");
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), refused[_i].reason));
}
END_TEST

START_TEST(only_the_failure_of_an_engine_is_hidden)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'return_token_ids':true}");
	ck_assert_int_eq(events(FIRST("a", "7") "data: {'error': {'code': 500}}|"), FAILED);
	assert_written(FIRST("a", "7"));
	go_on(3);
	written();
	ck_assert_int_eq(
		events(_i ? "data: {'id':'cm|data: {'error': {'code': 502}}|" : "|data: {'error': {'code': 502}}|"),
		FAILED);
	assert_written("");
	go_on(3);
	written();
	news.is_leaving = _i;
	ck_assert_int_eq(events("data: {'error': {'type': 'WeightVersionEnded', 'code': 503}}|"), PASS);
	ck_assert_ptr_nonnull(strstr(written(), "WeightVersionEnded"));
	ck_assert_ptr_nonnull(gw_generation_interrupt(g));
}
END_TEST

START_TEST(a_stream_that_was_aborted_in_the_queue_is_handed_over)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'n':2}");
	news.is_leaving = 1;
	ck_assert_int_eq(events(_i ? STAMP(3, 3) : "data: {'choices':[],'usage':{'completion_tokens':0}}|"), AGAIN);
	go_on(3);
	news.is_leaving = 1;
	ck_assert_int_eq(events(EVENT("a", "7") "data: {'choices':[]}|" STAMP(3, 3)), PASS);
}
END_TEST

START_TEST(another_adapter_is_not_joined)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1]}");
	events(FIRST("a", "7"));
	go_on(3);
	gw_generation_begin(g, &(struct gw_generation_origin){.island = "b", .adapter = {"x@2", 3}});
	ck_assert_int_eq(events(FIRST("b", "8")), AGAIN);
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), "adapter"));
}
END_TEST

START_TEST(a_null_limit_is_the_default_only_for_completions)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'max_tokens':null}");
	events(FIRST("a", "7"));
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), "\"max_tokens\":15}"));
	ask(GW_GENERATION_SGLANG, "{'input_ids':[1],'sampling_params':{'max_new_tokens':null}}");
	events(SGLANG("a", "7", 1));
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), "\"max_new_tokens\":null}"));
}
END_TEST

START_TEST(sglang_reports_about_the_prompt_of_the_client)
{
	ask(GW_GENERATION_SGLANG, "{'input_ids':[1,2,3],'return_routed_experts':true,'routed_experts_start_len':-1}");
	events(SGLANG("a", "7", 1) SGLANG("b", "8", 2));
	go_on(4);
	ck_assert_ptr_nonnull(strstr(written(), "\"routed_experts_start_len\":2,"));
	events("data: "
	       "{'output_ids':[9],'meta_info':{'prompt_tokens':5,'prefill_weight_versions':"
	       "[{'version':'3','start':0,'end':4},{'version':'4','start':4,'end':5}]}}|");
	assert_written("data: {'output_ids':[9],'meta_info':{'prompt_tokens':3,"
		       "'prefill_weight_versions':[{'version':'3','start':0,'end':3}]}}|");
}
END_TEST

#define TOKEN(id) "data: {'choices':[{'token_ids':[" #id "]}]}|"

START_TEST(the_engines_limit_counts_the_whole)
{
	static const struct {
		enum gw_generation_route route;
		const char *body, *defaults, *event, *rest;
	} cases[] = {
		{GW_GENERATION_TOKENS, "{'token_ids':[1]}", "{'limit':50}", TOKEN(7), "{'max_tokens':49}"},
		{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'max_tokens':99}", "{'limit':50}", FIRST("a", "7"),
		 "'max_tokens':49}"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "{'limit':500}", SGLANG("a", "7", 1),
		 "'max_new_tokens':499}"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "{'limit':'none'}", SGLANG("a", "7", 1),
		 "'max_new_tokens':null}"},
	};

	defaults = cases[_i].defaults;
	ask(cases[_i].route, cases[_i].body);
	events(cases[_i].event);
	go_on(3);
	ck_assert_ptr_nonnull(strstr(written(), (const char *)json(cases[_i].rest).p));
	ck_assert(gw_generation_can_continue(g));
}
END_TEST

START_TEST(defaults_that_depend_on_the_start_are_not_continued)
{
	static const struct {
		enum gw_generation_route route;
		const char *body, *defaults, *reason;
	} cases[] = {
		{GW_GENERATION_COMPLETIONS, "{'prompt':[1]}", "{'sampling':{'presence_penalty':1.5}}", "presence"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "{'sampling':{'repetition_penalty':1.1}}", "repetition"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "{'sampling':{'min_new_tokens':5}}", "min_new_tokens"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "{'sampling':{'stop':'5e1f'}}", "stop"},
		{GW_GENERATION_SGLANG, "{'input_ids':[1]}", "", "no token limit"},
		{GW_GENERATION_TOKENS, "{'token_ids':[1],'sampling_params':{'max_tokens':null}}", "", "no token limit"},
		{GW_GENERATION_COMPLETIONS, "{'prompt':[1],'seed':7}", "", "seed"},
	};

	defaults = cases[_i].defaults;
	ask(cases[_i].route, cases[_i].body);
	events(FIRST("a", "7"));
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), cases[_i].reason));
}
END_TEST

START_TEST(an_engine_with_other_defaults_is_not_joined)
{
	static const char *const next[][2] = {
		{"{'limit':15,'sampling':{'frequency_penalty':0.0,'top_k':20}}", NULL},
		{"{'limit':14,'sampling':{'frequency_penalty':0.0,'top_k':20}}", "lower token limit"},
		{"{'limit':15,'sampling':{'frequency_penalty':0.0,'top_k':21}}", "other sampling defaults"},
	};

	defaults = "{'limit':16,'sampling':{'frequency_penalty':0.0,'top_k':20}}";
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1]}");
	events(FIRST("a", "7"));
	defaults = next[_i][0];
	go_on(3);
	ck_assert_int_eq(events(FIRST("b", "8")), next[_i][1] ? AGAIN : PASS);
	if (next[_i][1])
		ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), next[_i][1]));
}
END_TEST

/* The second token is U+4E2D and, for all that the pool can tell, the first byte of another character. */
START_TEST(only_the_plugin_makes_a_chinese_character_of_sglang_a_seam)
{
	defaults = _i ? "{}" : "";
	ask(GW_GENERATION_SGLANG, "{'input_ids':[1],'sampling_params':{'max_new_tokens':9}}");
	events(SGLANG("a", "7", 1) SGLANG("\\u4e2d", "8", 2));
	ck_assert_uint_eq(gw_generation_kept_tokens(g), _i ? 2 : 1);
	events(SGLANG("\\u6587", "9", 3) SGLANG(".", "5", 4));
	ck_assert_uint_eq(gw_generation_kept_tokens(g), 4);
}
END_TEST

START_TEST(a_continued_stream_never_has_the_experts_of_a_prefill)
{
	ask(GW_GENERATION_TOKENS, "{'token_ids':[1]}");
	events(TOKEN(7));
	go_on(4);
	written();
	ck_assert_int_eq(events("data: {'choices':[{'token_ids':[8],'routed_experts':'AQID'}]}|"), AGAIN);
	assert_written("");
	ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), "routed experts"));
}
END_TEST

#define DELTA(id, text) "data: {'id':'" id "','choices':[{'delta':{'content':'" text "'}}]}|"
#define BEGINS(start) ": resume {'start':" #start "}|"
#define STEP(start, ids) ": resume {'start':" #start ",'token_ids':[" ids "]}|"

START_TEST(a_chat_stream_goes_on_after_its_last_whole_step)
{
	ask(GW_GENERATION_CHAT, "{'messages':[],'frequency_penalty':1,'max_tokens':9,'weight_version':null}");
	assert_written("");
	events(BEGINS(0) DELTA("a", ""));
	assert_written("");
	events(DELTA("a", "x") STEP(0, "7") STEP(1, "8,9") DELTA("a", "lost"));
	assert_written(DELTA("a", "") DELTA("a", "x"));
	go_on(4);
	assert_written("{'messages':[],'frequency_penalty':1,'max_tokens':9," AT_LEAST(
		3) "'godwit_resume':[{'start':0,'token_ids':[7]}|,{'characters':0,'token_ids':[8,9]}]}");
	events(BEGINS(3) DELTA("b", "y") STEP(
		3, "5") "data: {'choices':[{'finish_reason':'stop','token_ids':[6],'weight_versions':"
			"[{'version':'4','start':0,'end':5}]}],'usage':{'prompt_tokens':2,'completion_tokens':5}}|"
			": resume {'start':4,'token_ids':[6],'is_last':true}|" STAMP(4, 4));
	assert_written(DELTA("a", "y") "data: {'choices':[{'finish_reason':'stop','token_ids':[6],'weight_versions':"
				       "[{'version':'3','start':0,'end':3},{'version':'4','start':3,'end':5}]}],"
				       "'usage':{'prompt_tokens':2,'completion_tokens':5}}|: policy-version-parts "
				       "[{'tokens':3,'start':3,'end':3,'island':'a'},"
				       "{'tokens':2,'start':4,'end':4,'island':'b'}]|" STAMP(3, 4));
}
END_TEST

START_TEST(the_last_event_starts_at_the_kept_cache_of_the_first_part)
{
	ask(GW_GENERATION_CHAT, "{'messages':[]}");
	gw_generation_begin(g,
			    &(struct gw_generation_origin){.run = {0x1f}, .version = 1, .cache_age = 2, .island = "a"});
	events(BEGINS(0) DELTA("a", "x") STEP(0, "7"));
	go_on(4);
	(void)written();
	events(BEGINS(
		1) "data: {'choices':[{'finish_reason':'stop','weight_versions':[{'version':'4','start':0,'end':2}]}],"
		   "'weight_version_start':4,'weight_version_end':4}|" STAMP(4, 4));
	assert_written("data: {'choices':[{'finish_reason':'stop','weight_versions':[{'version':'3','start':0,'end':1},"
		       "{'version':'4','start':1,'end':2}]}],'weight_version_start':1,'weight_version_end':4}|"
		       ": policy-version-parts [{'tokens':1,'start':1,'end':3,'island':'a'},"
		       "{'tokens':0,'start':4,'end':4,'island':'b'}]|" STAMP(1, 4));
}
END_TEST

START_TEST(a_chat_that_starts_afresh_is_not_joined)
{
	ask(GW_GENERATION_CHAT, "{'messages':[]}");
	if (_i & 2)
		gw_generation_hold(g);
	events(BEGINS(0) DELTA("a", "x") STEP(0, "7"));
	go_on(3);
	written();
	ck_assert_int_eq(events(_i & 1 ? BEGINS(0) : DELTA("b", "x")), AGAIN);
	assert_written("");
	if (_i & 2) {
		go_on(5);
		assert_written("");
		events(BEGINS(0) DELTA("c", "z") STEP(0, "7") STAMP(5, 5));
		gw_generation_end(g, &out);
		assert_written(DELTA("c", "z") STAMP(5, 5));
	} else {
		ck_assert_ptr_nonnull(strstr(gw_generation_interrupt(g), "has not resumed"));
	}
}
END_TEST

START_TEST(a_whole_chat_joins_log_probabilities_and_experts)
{
	ask(GW_GENERATION_CHAT, "{}");
	news.is_leaving = 1;
	whole("{'id':'a','choices':[{'message':{'content':'x'},'logprobs':{'content':[1]},'finish_reason':'abort',"
	      "'routed_experts':'AQI='}],'usage':{'prompt_tokens':2},'godwit_resume':{'start':0,'token_ids':[7]},"
	      "'weight_version_end':3}");
	go_on(3);
	news.is_leaving = 1;
	ck_assert_int_eq(whole("{'choices':[{'token_ids':[],'finish_reason':'abort'}]}"), AGAIN);
	go_on(3);
	ck_assert_int_eq(whole("{'id':'b','choices':[{'message':{'content':'xy'},'logprobs':{'content':[2]},"
			       "'token_ids':[7,8],'routed_experts':'AAADBA=='}],'usage':{'completion_tokens':2},"
			       "'godwit_resume':{'start':1,'token_ids':[8]}}"),
			 PASS);
	assert_written("{'id':'a','choices':[{'message':{'content':'xy'},'logprobs':{'content':[1,2]},"
		       "'token_ids':[7,8],'routed_experts':'AQIDBA=='}],'usage':{'completion_tokens':2},"
		       "'godwit_resume':null, 'weight_version_parts': [{'tokens':1,'start':3,'end':3,'island':'a'},"
		       "{'tokens':1,'start':3,'end':3,'island':'b'}]}");
}
END_TEST

START_TEST(a_chat_that_its_client_has_aborted_does_not_show_its_step)
{
	ask(GW_GENERATION_CHAT, "{}");
	ck_assert_int_eq(whole("{'choices':[{'token_ids':[7],'finish_reason':'abort'}],'godwit_resume':{'start':0}}"),
			 PASS);
	assert_written("{'choices':[{'token_ids':[7],'finish_reason':'abort'}],'godwit_resume':null}");
}
END_TEST

START_TEST(a_held_stream_starts_again_until_it_is_too_large)
{
	ask(GW_GENERATION_OTHER, "{}");
	gw_generation_hold(g);
	ck_assert_int_eq(events(DELTA("a", "x") "data: {'error': {'code': 500}}|"), FAILED);
	assert_written("");
	go_on(3);
	while (!out.n)
		events(DELTA("b", "y"));
	ck_assert_uint_gt(out.n, news.held_max_bytes);
	ck_assert_uint_lt(out.n, news.held_max_bytes + 100);
	ck_assert_ptr_null(strchr(written(), 'x'));
	ck_assert_ptr_nonnull(gw_generation_interrupt(g));
}
END_TEST

/* The pool would otherwise add a second error, which blames the engine. */
START_TEST(an_error_after_the_last_event_counts_as_told)
{
	ask(GW_GENERATION_OTHER, "{}");
	events(DELTA("a", "x") "data: [DONE]|");
	ck_assert_uint_eq(gw_generation_error(g).n, 0);
	ck_assert_int_eq(events("|data: {'error': {'type': 'WeightVersionEnded', 'code': 503}}|"), PASS);
	ck_assert_ptr_nonnull(strstr(written(), "WeightVersionEnded"));
	ck_assert_uint_gt(gw_generation_error(g).n, 0);
}
END_TEST

START_TEST(a_held_stream_starts_again_if_its_engine_fails_after_the_last_event)
{
	ask(GW_GENERATION_OTHER, "{}");
	gw_generation_hold(g);
	events(DELTA("a", "x") "data: [DONE]|data: {'error': {'code': 502}}|");
	assert_written("");
	ck_assert_ptr_null(gw_generation_interrupt(g));
}
END_TEST

START_TEST(a_held_stream_that_its_gate_has_ended_does_not_start_again)
{
	ask(GW_GENERATION_OTHER, "{}");
	gw_generation_hold(g);
	events(DELTA("a", "x") "data: {'error': {'type': 'WeightVersionEnded', 'code': 503}}|");
	assert_written(DELTA("a", "x") "data: {'error': {'type': 'WeightVersionEnded', 'code': 503}}|");
	ck_assert_ptr_nonnull(gw_generation_interrupt(g));
}
END_TEST

#define assert_holds(text) ck_assert_msg(strstr(written(), (const char *)json(text).p), "%s", (const char *)out.p)
#define SPAN(version, start, end) "{'version':'" #version "','start':" #start ",'end':" #end "}"
#define LISTS(reason, spans)                                                                                           \
	"data: {'choices':[{'token_ids':[9],'finish_reason':'" reason "','weight_versions':[" spans "]}]}|"
#define LABELLED(version, n)                                                                                           \
	"data: {'output_ids':[7],'meta_info':{'completion_tokens':" #n ",'weight_version':'" #version "'}}|"

/* The versions come from the event of an abort, from the comments of vLLM's plugin, or from SGLang's labels. */
START_TEST(every_token_has_its_version_after_an_update)
{
	static const char *const first_parts[] = {
		FIRST("a", "7") EVENT("", "7") EVENT("c", "7") EVENT("", "8")
			LISTS("abort", SPAN(3, 0, 2) "," SPAN(4, 2, 5)),
		": versions [{'version':'3','start':0}]|" FIRST("a", "7")
			EVENT("", "7") ": versions "
				       "[{'version':'3','start':0},{'version':'4','start':2},{'version':'5','start':3}]"
				       "|" EVENT("c", "7"),
		LABELLED(3, 1) LABELLED(3, 2) LABELLED(4, 3),
	};

	ask(_i < 2 ? GW_GENERATION_COMPLETIONS : GW_GENERATION_SGLANG, _i < 2 ? "{'prompt':[1]}" : "{'input_ids':[1]}");
	news = (struct gw_generation_news){.highest_version = 5, .is_leaving = 1};
	events(first_parts[_i]);
	ck_assert_ptr_null(strstr(written(), ": versions"));
	go_on(6);
	events(_i < 2 ? FIRST("d", "7") : LABELLED(6, 1));
	go_on(7);
	events(LISTS("stop", SPAN(7, 0, 1)) STAMP(7, 7));
	assert_holds("[" SPAN(3, 0, 2) "," SPAN(4, 2, 3) "," SPAN(6, 3, 4) "," SPAN(7, 4, 5) "]");
}
END_TEST

START_TEST(a_head_that_has_left_with_a_keepalive_stays_true)
{
	struct gw_want next;

	ask(GW_GENERATION_TOKENS, "{'token_ids':[1],'weight_version':{'min_version':1}}");
	events(": versions []|");
	go_on(3);
	assert_written("");
	events(": keep-alive|");
	go_on(5);
	assert_written("{'token_ids':[1],'weight_version':{'run':'" RUN "','min_version':3,'single':false}}");
	gw_generation_needs(g, &next);
	ck_assert(next.min == 3 && next.run_digits == 32 && next.run[0] == 0x1f);
	if (_i)
		gw_generation_begin(g, &(struct gw_generation_origin){.island = "b", .adapter = {"x@2", 3}});
	ck_assert_int_eq(events("data: {'prompt_token_ids':[1],'weight_version_start':5}|" STAMP(5, 6)),
			 _i ? AGAIN : PASS);
	assert_written(_i ? "" : "data: {'prompt_token_ids':[1],'weight_version_start':3}|" STAMP(3, 6));
}
END_TEST

START_TEST(booleans_and_numbers_may_be_spelled_as_the_engines_allow)
{
	static const char *const spellings[][5] = {
		{"1", "0", "20.0", "0e0", "true"},
		{"1.0", "-0.0", "2e1", "-0.00", "1.00"},
		{"'YES'", "'off'", "' +20.0 '", "'0'", "'1'"},
		{"'t'", "'False'", "'2_0'", "false", "1e0"},
	};
	const char *const *s = spellings[_i];
	struct gw_splice splice;
	char body[256];

	for (int is_off = 0; is_off < 2; is_off++) {
		(void)snprintf(body, sizeof body,
			       "{'prompt':[1],'stream':%s,'return_token_ids':%s,'echo':%s,'max_tokens':%s,'presence_"
			       "penalty':%s,'n':%s}",
			       s[is_off], s[is_off], s[1], s[2], s[3], s[4]);
		ck_assert_int_eq(gw_splice_scan(&splice, json(body).p, strlen(body), NULL, NULL), 0);
		ck_assert_int_eq(splice.stream, !is_off);
		ask(GW_GENERATION_COMPLETIONS, body);
		events(FIRST("a", "7"));
		assert_holds(is_off ? "'token_ids':null" : "'token_ids':[7]");
		go_on(3);
		assert_holds("'max_tokens':19}");
	}
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1],'return_token_ids':2}");
	assert_written("");
}
END_TEST

#define LENGTH(n, stop)                                                                                                \
	"data: {'meta_info':{'finish_reason':{'type':'length','length':" #n ",'ignored_stop':" stop "}}}|"

START_TEST(an_ignored_stop_counts_from_the_first_token)
{
	ask(GW_GENERATION_SGLANG, "{'input_ids':[1],'sampling_params':{'ignore_eos':true}}");
	events(SGLANG("a", "7", 1) SGLANG("b", "8", 2));
	go_on(3);
	assert_holds("'custom_params':{'godwit_output_in_prompt':2}");
	events(LENGTH(5, "null") LENGTH(5, "{'position':3}") LENGTH(5, "{'position':-1}") STAMP(3, 3));
	assert_holds(LENGTH(7, "null") LENGTH(7, "{'position':5}") LENGTH(7, "{'position':1}"));
}
END_TEST

#define META(reason, scores, spans, step)                                                                              \
	"{'id':'chat-a','choices':[{'finish_reason':'" reason "','prompt_token_ids':[1,2],'meta_info':{'id':'a',"      \
	"'finish_reason':{'length':2},'prompt_tokens':2,'output_token_logprobs':[" scores                              \
	"],'weight_versions':[" spans "]}}],'usage':{'prompt_tokens':2},'metadata':{'weight_versions':[" spans         \
	"],'godwit_resume':" step "},'weight_version_end':3"

START_TEST(a_chat_with_meta_info_is_joined_in_both_places)
{
	ask(GW_GENERATION_CHAT, "{}");
	news.is_leaving = 1;
	whole(META("abort", "[-1,7]", SPAN(3, 0, 1), "{'start':0,'token_ids':[7]}") "}");
	go_on(4);
	ck_assert_int_eq(whole(META("length", "[-2,8]", SPAN(4, 0, 2), "{'start':1,'token_ids':[8]}") "}"), PASS);
	assert_holds(META("length", "[-1,7],[-2,8]", SPAN(3, 0, 1) "," SPAN(4, 1, 2), "null"));
}
END_TEST

START_TEST(an_event_reads_the_same_after_any_other)
{
	static const char *const objects[] = {
		"{'id':1,'logprobs':null,'text':'a','x':1}", "{'id':12,'logprobs':null,'text':'\\'}]\\\\','x':1}",
		"{'id': 1,'logprobs':null,'text':['\\']',{}],'x':1}",
		"{'id':1,'logprobs':{'tokens':[]},'text':'a','x':1}", "{'id':1,'logprobs':null,'text':'a','x':[1]}",
		"{'id':1,'id':2}", "{'id':1,'id':34}",
		/* These are malformed. */
		"{'id':,'id':2}", "{'id':1,'id':2", "{'id':1,'logprobs':null,'text':'a\\", "{'id':1,}"};
	const size_t n = sizeof objects / sizeof objects[0];
	struct gw_fields alone, next;

	for (size_t i = 0; i < n * n; i++) {
		out.n = 0;
		gw_append(&out, json(objects[i / n]));
		gw_fields_read(&next, gw_written(&out));
		ck_assert_int_eq(gw_fields_read_next(&next, json(objects[i % n])), i % n < 7);
		gw_fields_read(&alone, json(objects[i % n]));
		ck_assert_mem_eq(alone.value, next.value, sizeof next.value);
		ck_assert_uint_eq(alone.unjoinable.n, next.unjoinable.n);
	}
}
END_TEST

enum { LONG_PROMPT = 45000, LONG_OUTPUT = 1000 };

/* In the pattern, @ stands for the ids of a long prompt and # for the number. */
static struct gw_bytes expand(struct gw_wr *w, const char *pattern, int number)
{
	w->n = 0;
	for (const uint8_t *c = json(pattern).p; *c; c++) {
		for (int i = 0; *c == '@' && i < LONG_PROMPT; i++)
			gw_wr_print(w, "%s%d", i ? "," : "", 3 * i);
		if (*c == '#')
			gw_wr_print(w, "%d", number);
		else if (*c != '@')
			gw_wr_u8(w, *c);
	}
	return gw_written(w);
}

#define ECHO "data: {'id':'a','prompt_token_ids':[@],'choices':[{'text':'a','token_ids':[7]}]}|"
#define WORD EVENT(" word", "150000")

START_TEST(a_long_prompt_is_not_kept_again)
{
	static const struct {
		enum gw_generation_route route;
		const char *body, *first, *next, *continuation;
		uint64_t bytes_for_a_prompt_id;
	} cases[] = {
		{GW_GENERATION_COMPLETIONS, "{'prompt':[@],'max_tokens':9999}", ECHO, WORD, "[@,7,150000,", 0},
		{GW_GENERATION_COMPLETIONS, "{'prompt':[[@]],'max_tokens':9999,'stop':'<e>','return_token_ids':true}",
		 ECHO, WORD, "[@,7,150000,", 0},
		{GW_GENERATION_COMPLETIONS, "{'prompt':'@','max_tokens':9999}", ECHO, WORD, "[@,7,150000,", 3},
		{GW_GENERATION_TOKENS, "{'token_ids':[@],'return_token_ids':true}", ECHO, WORD, "[@,7,150000,", 0},
		{GW_GENERATION_SGLANG, "{'input_ids':[@],'sampling_params':{'max_new_tokens':null}}",
		 "data: {'text':'a','output_ids':[7],'prompt_token_ids':[@]}|", SGLANG(" word", "150000", 9999),
		 "[@,7,150000,", 0},
		{GW_GENERATION_CHAT, "{'messages':'@'}", BEGINS(0) ECHO STEP(0, "7"),
		 DELTA("a", " word") ": resume {'start':#,'token_ids':[150000],'characters':5}|",
		 ",{'characters':5,'token_ids':[150000]}]", 0},
		{GW_GENERATION_OTHER, "{'input':'@'}", ECHO, WORD, NULL, 0},
	};
	const uint64_t fixed = 5000 + cases[_i].bytes_for_a_prompt_id * LONG_PROMPT;
	struct gw_wr body, text;

	gw_wr_init(&body, 1 << 20);
	gw_wr_init(&text, 1 << 20);
	kind = cases[_i].route == GW_GENERATION_SGLANG ? GW_KIND_SGLANG : GW_KIND_VLLM;
	news = (struct gw_generation_news){0};
	g = gw_generation_new(cases[_i].route, expand(&body, cases[_i].body, 0), &want);
	gw_generation_attempt(g, kind, gw_written(&body), &out);
	expand(&text, cases[_i].first, 0);
	gw_generation_events(g, (struct gw_bytes){text.p, 100000}, &news, &out);
	ck_assert_uint_gt(gw_generation_bytes(g), 100000);
	gw_generation_events(g, (struct gw_bytes){text.p + 100000, text.n - 100000}, &news, &out);
	for (int i = 1; i < LONG_OUTPUT; i++) {
		gw_generation_events(g, expand(&text, cases[_i].next, i), &news, &out);
		ck_assert_uint_le(gw_generation_bytes(g),
				  fixed + (cases[_i].route == GW_GENERATION_CHAT ? 10 : 6) * (uint64_t)i);
	}
	if (cases[_i].continuation) {
		ck_assert_pstr_eq(gw_generation_interrupt(g), NULL);
		out.n = 0;
		gw_generation_attempt(g, kind, gw_written(&body), &out);
		expand(&text, cases[_i].continuation, 0);
		ck_assert_ptr_nonnull(memmem(out.p, out.n, text.p, text.n));
		ck_assert_uint_le(gw_generation_bytes(g), fixed + 9000);
	}
	gw_wr_free(&body);
	gw_wr_free(&text);
}
END_TEST

START_TEST(a_large_event_passes_unchanged)
{
	struct gw_wr text;

	gw_wr_init(&text, 1 << 20);
	ask(GW_GENERATION_TOKENS, "{'token_ids':[1]}");
	if (_i & 2)
		gw_generation_hold(g);
	expand(&text, _i & 1 ? "data: {'routed_experts':'@'}|rest" : "data: {'routed_experts':'@'}|" STAMP(3, 3), 0);
	gw_generation_events(g, (struct gw_bytes){text.p, 1000}, &news, &out);
	gw_generation_events(g, (struct gw_bytes){text.p + 1000, text.n - 1000}, &news, &out);
	ck_assert_int_eq(gw_generation_end(g, &out), PASS);
	ck_assert(out.n == text.n && !memcmp(out.p, text.p, text.n));
	ck_assert_uint_lt(gw_generation_bytes(g), 5000);
	gw_wr_free(&text);
}
END_TEST

START_TEST(a_whole_reply_has_the_prompt_of_the_client)
{
	ask(GW_GENERATION_COMPLETIONS, "{'prompt':[1,22],'return_token_ids':true}");
	news.is_leaving = 1;
	whole(WHOLE("a", "7,88", "abort"));
	go_on(3);
	whole("{'choices':[{'prompt_token_ids':[1, 22, 7, 88],'token_ids':[9]}]}");
	assert_holds("'prompt_token_ids':[1, 22],'token_ids':[7,88,9]");
}
END_TEST

static struct gw_bytes base64_of(char text[128], const uint8_t *p, size_t n)
{
	return (struct gw_bytes){(uint8_t *)text,
				 strlen(sodium_bin2base64(text, 128, p, n, sodium_base64_VARIANT_ORIGINAL))};
}

/* With a header of each length modulo 3, and without one. */
START_TEST(experts_are_joined_at_every_bit_of_a_digit)
{
	const size_t header = _i ? 10 + (size_t)_i : 0;
	uint8_t earlier[40], later[40], joined[40];
	char texts[3][128];

	for (size_t i = 0; i < sizeof later; i++)
		later[i] = (uint8_t) ~(earlier[i] = (uint8_t)(i * 89 + 41));
	if (header) {
		memcpy(earlier, (uint8_t[]){0x93, 'N', 'U', 'M', 'P', 'Y', 1, 0, (uint8_t)_i, 0}, 10);
		memcpy(later, earlier, 10);
	}
	for (size_t n = header + !header; n < 30; n++) {
		for (size_t all = n + 1; all < n + 5; all++) {
			memcpy(joined, later, all);
			memcpy(joined + header, earlier + header, n - header);
			gw_experts_join(base64_of(texts[0], earlier, n), base64_of(texts[1], later, all), &out);
			ck_assert_str_eq(written(), (const char *)base64_of(texts[2], joined, all).p);
		}
		ck_assert(!gw_experts_fit(base64_of(texts[0], earlier, n), base64_of(texts[1], later, n)));
	}
}
END_TEST

static Suite *generation_suite(void)
{
	Suite *s = suite_create("generation");
	TCase *t = tcase_create("generation");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_test(t, an_uninterrupted_stream_is_as_the_client_asked_for_it);
	tcase_add_test(t, limits_usage_and_stamps_count_the_whole);
	tcase_add_test(t, a_single_version_stays_single_and_a_seed_stays);
	tcase_add_test(t, no_seam_is_within_a_character);
	tcase_add_test(t, no_seam_is_within_a_stop_string_and_held_text_is_not_lost);
	tcase_add_loop_test(t, sglang_is_asked_for_the_prompt_and_its_mode_is_learnt, 0, 2);
	tcase_add_test(t, an_aborted_reply_is_joined_only_if_its_island_is_leaving);
	tcase_add_loop_test(t, a_whole_reply_without_a_seam_starts_again, 0, 5);
	tcase_add_loop_test(t, other_requests_start_again_or_fail_with_the_reason, 0,
			    sizeof refused / sizeof refused[0]);
	tcase_add_loop_test(t, only_the_failure_of_an_engine_is_hidden, 0, 2);
	tcase_add_loop_test(t, a_stream_that_was_aborted_in_the_queue_is_handed_over, 0, 2);
	tcase_add_test(t, another_adapter_is_not_joined);
	tcase_add_loop_test(t, the_engines_limit_counts_the_whole, 0, 4);
	tcase_add_loop_test(t, defaults_that_depend_on_the_start_are_not_continued, 0, 7);
	tcase_add_loop_test(t, an_engine_with_other_defaults_is_not_joined, 0, 3);
	tcase_add_loop_test(t, only_the_plugin_makes_a_chinese_character_of_sglang_a_seam, 0, 2);
	tcase_add_test(t, a_continued_stream_never_has_the_experts_of_a_prefill);
	tcase_add_test(t, a_null_limit_is_the_default_only_for_completions);
	tcase_add_test(t, sglang_reports_about_the_prompt_of_the_client);
	tcase_add_test(t, a_chat_stream_goes_on_after_its_last_whole_step);
	tcase_add_test(t, the_last_event_starts_at_the_kept_cache_of_the_first_part);
	tcase_add_loop_test(t, a_chat_that_starts_afresh_is_not_joined, 0, 4);
	tcase_add_test(t, a_whole_chat_joins_log_probabilities_and_experts);
	tcase_add_test(t, a_chat_that_its_client_has_aborted_does_not_show_its_step);
	tcase_add_test(t, a_held_stream_starts_again_until_it_is_too_large);
	tcase_add_test(t, an_error_after_the_last_event_counts_as_told);
	tcase_add_test(t, a_held_stream_starts_again_if_its_engine_fails_after_the_last_event);
	tcase_add_test(t, a_held_stream_that_its_gate_has_ended_does_not_start_again);
	tcase_add_loop_test(t, experts_are_joined_at_every_bit_of_a_digit, 0, 4);
	tcase_add_loop_test(t, every_token_has_its_version_after_an_update, 0, 3);
	tcase_add_loop_test(t, a_head_that_has_left_with_a_keepalive_stays_true, 0, 2);
	tcase_add_loop_test(t, booleans_and_numbers_may_be_spelled_as_the_engines_allow, 0, 4);
	tcase_add_test(t, an_ignored_stop_counts_from_the_first_token);
	tcase_add_test(t, a_chat_with_meta_info_is_joined_in_both_places);
	tcase_add_test(t, an_event_reads_the_same_after_any_other);
	tcase_add_loop_test(t, a_long_prompt_is_not_kept_again, 0, 7);
	tcase_add_test(t, a_whole_reply_has_the_prompt_of_the_client);
	tcase_add_loop_test(t, a_large_event_passes_unchanged, 0, 4);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(generation_suite)
