/* Adapters have their names, and not their labels, in replies and in the list of models. */
#include <stdlib.h>
#include <string.h>

#include "gate.h"
#include "gate/model_list.h"
#include "gate/reply_name.h"
#include "tests/unit/support/unit.h"

#define LABEL "math-1a2b3c4d@7.0123abcd"

static struct gw_bytes bytes_of(const char *text)
{
	return (struct gw_bytes){(const uint8_t *)text, strlen(text)};
}

static void expect_text(struct gw_wr *w, const char *text)
{
	gw_wr_u8(w, 0);
	ck_assert_int_eq(w->err, 0);
	ck_assert_str_eq((const char *)w->p, text);
	gw_wr_free(w);
}

/* A reply without a second text must stay as it is. */
static const char *const replies[][2] = {
	{"{\"id\":\"x\",\"model\":\"" LABEL "\",\"n\":1}", "{\"id\":\"x\",\"model\":\"team/math\",\"n\":1}"},
	{"data: {\"model\": \"/a/rather/long/path/to/the/base/model:" LABEL "\"}\n\ndata: {\"model\":\"" LABEL
	 "\"}\n\n",
	 "data: {\"model\": \"/a/rather/long/path/to/the/base/model:team/math\"}\n\ndata: "
	 "{\"model\":\"team/math\"}\n\n"},
	{"{\"a\":\"model\",\"\":\"\",\"model\":\"" LABEL "\"}", "{\"a\":\"model\",\"\":\"\",\"model\":\"team/math\"}"},
	{"{\"text\":\"" LABEL "\",\"more\":\"\\\"model\\\":\\\"" LABEL "\\\"\"}"},
	{"{\"model\":\"x" LABEL "\",\"model\":\"" LABEL "x\",\"model\":\"\",\"model\":null,\"a\":\"" LABEL "\"}"},
	{"{\"model\":\"" LABEL},
};

START_TEST(replies_get_the_name_in_whatever_pieces)
{
	const struct gw_bytes reply = bytes_of(replies[_i][0]);

	for (size_t size = 1; size <= reply.n; size++) {
		struct gw_reply_name *r = gw_reply_name_new(LABEL, bytes_of("team/math"));
		struct gw_wr sent, room;

		gw_wr_init(&sent, SIZE_MAX);
		for (size_t at = 0; at < reply.n + size; at += size) {
			const size_t from = at < reply.n ? at : reply.n,
				     n = reply.n - from < size ? reply.n - from : size;
			struct gw_bytes out;

			gw_wr_init(&room, SIZE_MAX);
			out = gw_reply_name_pass(r, (struct gw_bytes){reply.p + from, n}, !n, &room);
			gw_wr_bytes(&sent, out.p, out.n);
			gw_wr_free(&room);
		}
		expect_text(&sent, replies[_i][replies[_i][1] != NULL]);
		free(r);
	}
}
END_TEST

#define BASE "{\"id\": \"tiny\", \"root\": \"/m\", \"max_model_len\": 9, \"parent\": null}"
#define THEIRS "{\"id\":\"theirs@3\",\"root\":\"/theirs\",\"parent\":\"tiny\"}"
#define CARD(id, root) "{\"id\":\"" id "\",\"root\":\"" root "\",\"parent\":\"tiny\",\"max_model_len\": 9}"

START_TEST(a_list_has_the_names_in_place_of_labels)
{
	static const char engine[] = "{\"data\": [" BASE ", {\"id\":\"" LABEL "\"}, " THEIRS "], \"object\": \"list\"}";
	static const char gate[] = "{\"data\": [" BASE "," THEIRS "," CARD("old", "old@1") "], \"object\": \"list\"}";
	static const char pool[] =
		"{\"data\": [" BASE "," THEIRS "," CARD("team/math", "math@7") "], \"object\": \"list\"}";
	struct gw_wr w;

	gw_wr_init(&w, SIZE_MAX);
	gw_model_list_edit(&w, bytes_of(engine), &(struct gw_model_card){.is = {.name = "old", .version = 1}}, 1);
	expect_text(&w, gate);
	gw_wr_init(&w, SIZE_MAX);
	gw_model_list_edit(&w, bytes_of(gate), &(struct gw_model_card){"team/math", {.name = "math", .version = 7}}, 1);
	expect_text(&w, pool);
}
END_TEST

static const char *const odd_lists[] = {"",
					"text",
					"[]",
					"{}",
					"{\"data\":7}",
					"{\"data\":[]}",
					"{\"data\":[1]}",
					"{\"data\":[" BASE ",{}]}",
					"{\"data\":[" BASE};

START_TEST(a_list_of_another_form_stays)
{
	struct gw_wr w;

	gw_wr_init(&w, SIZE_MAX);
	gw_model_list_edit(&w, bytes_of(odd_lists[_i]), &(struct gw_model_card){.is = {.name = "math"}}, 1);
	expect_text(&w, odd_lists[_i]);
}
END_TEST

TCase *gate_names_tests(void)
{
	TCase *t = tcase_create("names");

	tcase_add_loop_test(t, replies_get_the_name_in_whatever_pieces, 0, sizeof replies / sizeof *replies);
	tcase_add_test(t, a_list_has_the_names_in_place_of_labels);
	tcase_add_loop_test(t, a_list_of_another_form_stays, 0, sizeof odd_lists / sizeof *odd_lists);
	return t;
}
