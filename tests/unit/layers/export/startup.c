/* Which differences between start-up files count. tests/e2e/start_files.py has a whole model in two spellings. */
#include <string.h>

#include "export/startup.h"
#include "tests/unit/support/unit.h"

/* Both checkpoints have `common`, if it is named. NULL stands for a missing file, and ' for ". */
static const struct pair {
	int differs;
	const char *file, *a, *b, *common, *common_content;
} pairs[] = {
	{0, "config.json", "{'a': 1e6, 'b': [Infinity, '\\u0041']}", "{'b':[Infinity,'A'],'a':1000000.0}", NULL, NULL},
	{1, "config.json", "{'a': [1, 2]}", "{'a': [2, 1]}", NULL, NULL},
	{1, "config.json", "{'a': 1}", "{'a': '1'}", NULL, NULL},
	{1, "config.json", "{'a': 9007199254740992}", "{'a': 9007199254740993}", NULL, NULL},
	{1, "config.json", "{'sliding_window': null}", "{}", NULL, NULL},
	{0, "config.json", "{'use_sliding_window': false, 'sliding_window': 9}",
	 "{'use_sliding_window': false, 'sliding_window': null, 'layer_types': ['full_attention']}", NULL, NULL},
	{1, "config.json", "{'use_sliding_window': false}",
	 "{'use_sliding_window': false, 'layer_types': ['full_attention', 'linear_attention']}", NULL, NULL},
	{0, "config.json", "{'rope_theta': 1, 'rope_scaling': {'type': 'yarn', 'factor': 4}}",
	 "{'rope_parameters': {'rope_type': 'yarn', 'type': 'yarn', 'factor': 4.0, 'rope_theta': 1}}", NULL, NULL},
	{1, "config.json", "{'rope_theta': 1}", "{'rope_theta': 1, 'rope_parameters': {'rope_theta': 2}}", NULL, NULL},
	{1, "config.json", "{'rope_scaling': null}", "{'rope_scaling': {'type': 'yarn'}}", NULL, NULL},
	{0, "config.json", "{'text_config': {'use_cache': true}}", "{'text_config': {'_name_or_path': 'a'}}", NULL,
	 NULL},
	{1, "config.json", "{'text_config': {'a': 1}}", "{'vision_config': {'a': 1}}", NULL, NULL},
	{1, "config.json", "{'vision_config': {}, 'pad_token_id': 1}", "{'vision_config': {}, 'pad_token_id': 2}", NULL,
	 NULL},
	{1, "config.json", "{'a': 1", "{'a': 2", NULL, NULL},
	{0, "generation_config.json", "{'eos_token_id': [1, 2]}", "{'eos_token_id': [2, 1, 2], 'top_k': null}", NULL,
	 NULL},
	{1, "generation_config.json", "{'eos_token_id': 1}", "{'eos_token_id': [1, 2]}", NULL, NULL},
	{1, "generation_config.json", "{}", NULL, NULL, NULL},
	{1, "tokenizer.json", "{'model': {'merges': ['a b', 'c d']}}", "{'model': {'merges': ['c d', 'a b']}}", NULL,
	 NULL},
	{1, "tokenizer.json", "{'model': {'merges': ['ab c']}}", "{'model': {'merges': [['a', 'bc']]}}", NULL, NULL},
	{1, "tokenizer.json", "{'model': {'vocab': {'a': 0, 'b': 1}}}", "{'model': {'vocab': {'a': 1, 'b': 0}}}", NULL,
	 NULL},
	{1, "tokenizer_config.json", "{'add_bos_token': true}", "{}", NULL, NULL},
	{1, "chat_template.jinja", "b", NULL, "tokenizer_config.json", "{'chat_template': 'a'}"},
	{1, "special_tokens_map.json", "{'eos_token': 'b'}", NULL, "tokenizer_config.json", "{'eos_token': 'a'}"},
	{1, "added_tokens.json", "{'b': 2}", NULL, "tokenizer.json", "{'added_tokens': [{'id': 1, 'content': 'a'}]}"},
	{0, "merges.txt", "a b", NULL, "tokenizer.json", "{}"},
	{1, "merges.txt", "a b", "b a", "tokenizer.json", "{}"},
	{1, "tokenizer.model", "a", NULL, NULL, NULL},
	{1, "preprocessor_config.json", "{'size': 1}", "{'size': 2}", NULL, NULL},
	{1, "hf_quant_config.json", "{}", NULL, NULL, NULL},
	{0, "model.safetensors.index.json", "{}", "{'metadata': {}}", NULL, NULL},
	{0, "table.dat", "a", "b", NULL, NULL},
	{1, "table.dat", "a", "b", "config.json", "{'auto_map': {}}"},
};

static void put(struct gw_startup *s, const char *file, const char *content)
{
	char text[256];
	size_t n = 0;

	for (; content && content[n]; n++)
		text[n] = (char)(content[n] == '\'' ? '"' : content[n]);
	ck_assert_int_eq(content ? gw_startup_put(s, file, text, n) : 0, 0);
}

START_TEST(only_the_meaning_counts)
{
	uint8_t first[GW_STARTUP_DIGEST_BYTES], second[GW_STARTUP_DIGEST_BYTES];
	const struct gw_startup_setting *difference;
	const struct pair *p = &pairs[_i];
	struct gw_startup a = {0}, b = {0};

	put(&a, p->common, p->common_content);
	put(&b, p->common, p->common_content);
	put(&a, p->file, p->a);
	put(&b, p->file, p->b);
	difference = gw_startup_difference(&a, &b);
	ck_assert_str_eq(difference ? difference->file : "", p->differs ? p->file : "");
	ck_assert_int_eq(gw_startup_difference(&b, &a) != NULL, p->differs);
	gw_startup_digest(&a, first);
	gw_startup_digest(&b, second);
	ck_assert(p->differs || !memcmp(first, second, sizeof first));
	gw_startup_free(&a);
	gw_startup_free(&b);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("startup");
	TCase *t = tcase_create("files");

	tcase_add_loop_test(t, only_the_meaning_counts, 0, sizeof pairs / sizeof *pairs);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
