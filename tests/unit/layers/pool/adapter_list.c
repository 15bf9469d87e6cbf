/* Which version of an adapter a gate may answer with, after rewinds, withdrawals and waits; and why an engine refuses
 * one. */
#include "pool/adapter_list.h"

#include <stdio.h>
#include <string.h>

#include "tests/unit/support/unit.h"

static struct gw_adapter_list list;

/* The version's ID begins with three zero bytes and `id`. */
static void publish(uint64_t version, uint8_t id)
{
	static const uint8_t run[GW_RUN_BYTES];
	const struct gw_head_adapters listed = {1, {{.manifest = {{0, 0, 0, id}}, .version = version, .name = "math"}}};

	gw_adapter_list_follow(&list, run, &listed);
}

static enum gw_adapter_verdict judge(const char *request, const char *label)
{
	struct gw_adapter_entry entry = {.standing = GW_ADAPTER_SERVED};
	struct gw_adapter_name wanted;

	ck_assert(gw_adapter_name_parse(&entry.is, label, strlen(label)));
	ck_assert(gw_adapter_name_parse(&wanted, request, strlen(request)));
	return gw_adapter_list_judge(&list, &(struct gw_adapter_report){&entry, 1}, &wanted, 0, NULL);
}

START_TEST(an_earlier_version_stands_in_until_a_wait_returns)
{
	publish(1, 1);
	publish(2, 2);
	ck_assert_int_eq(judge("math", "math@1.00000001"), GW_VERDICT_SERVED);
	gw_adapter_list_confirm(&list, "math", 2);
	ck_assert_int_eq(judge("math", "math@1.00000001"), GW_VERDICT_LOADING);
	ck_assert_int_eq(judge("math@1", "math@1.00000001"), GW_VERDICT_SERVED);
	ck_assert_int_eq(judge("math@1", "math@2.00000002"), GW_VERDICT_NEVER);
	ck_assert_int_eq(judge("math@3", "math@2.00000002"), GW_VERDICT_UNPUBLISHED);
	ck_assert_int_eq(judge("mat", "math@2.00000002"), GW_VERDICT_UNLISTED);
}
END_TEST

START_TEST(an_abandoned_version_never_stands_in)
{
	publish(6, 1);
	publish(5, 2);
	publish(6, 3);
	publish(7, 4);
	ck_assert_int_eq(judge("math", "math@6.00000001"), GW_VERDICT_LOADING);
	ck_assert_int_eq(judge("math@6", "math@6.00000001"), GW_VERDICT_NEVER);
	ck_assert_int_eq(judge("math", "math@6.00000003"), GW_VERDICT_SERVED);
	publish(7, 5);
	ck_assert_int_eq(judge("math@7", "math@7.00000004"), GW_VERDICT_LOADING);
}
END_TEST

START_TEST(a_long_history_forgets_its_beginning)
{
	for (unsigned version = 0; version <= GW_ADAPTER_HISTORY_MAX; version++)
		publish(version, (uint8_t)version);
	ck_assert_int_eq(judge("math", "math@0.00000000"), GW_VERDICT_LOADING);
	ck_assert_int_eq(judge("math", "math@1.00000001"), GW_VERDICT_SERVED);
}
END_TEST

/* The words are those of SGLang 1.0.1 and vLLM 0.36. */
static const struct answer {
	enum gw_engine_kind kind;
	unsigned status;
	const char *body, *said;
	int is_final;
} answers[] = {
	{GW_KIND_SGLANG, 400,
	 "{\"success\":false,\"error_message\":\"LoRA adapter a with rank 32 and target modules ['q_proj', 'k_proj', "
	 "'v_proj', 'o_proj', 'gate_proj', 'up_proj', 'down_proj'] is incompatible with the current LoRA memory pool "
	 "configuration\"}",
	 "--lora-target-modules all", 1},
	{GW_KIND_SGLANG, 403,
	 "{\"error\":\"This endpoint requires admin API key, but this server was started without one (admin-api-key). "
	 "Restart with --admin-api-key to enable.\"}",
	 "gate.engine_key_file", 1},
	{GW_KIND_SGLANG, 401, "{\"error\":\"Unauthorized\"}", "gate.engine_key_file", 0},
	{GW_KIND_VLLM, 500, "{\"error\":{\"message\":\"LoRA rank 300 is greater than max_lora_rank 16.\"}}",
	 "16; start the engine with --max-lora-rank 320", 1},
	{GW_KIND_VLLM, 500, "{\"error\":{\"message\":\"CUDA out of memory.\\nTried\"}}", "CUDA out of memory", 0},
	{GW_KIND_VLLM, 404, "{\"error\":{\"message\":\"Loading lora a failed: No adapter found for /a\"}}",
	 "No adapter found", 0},
	{GW_KIND_VLLM, 0, "", "did not answer", 0},
};

START_TEST(a_short_description_keeps_the_cure)
{
	const struct answer *a = &answers[_i];
	struct gw_adapter_refusal refusal;
	char text[256];

	gw_adapter_refusal_read(&refusal, a->kind, a->status,
				(struct gw_bytes){(const uint8_t *)a->body, strlen(a->body)});
	gw_adapter_refusal_describe(&refusal, "trl-policy-v100@0.01234567", text, sizeof text);
	ck_assert_msg(strstr(text, a->said), "%s", text);
	ck_assert_int_eq(refusal.is_final, a->is_final);
}
END_TEST

static void forget(void)
{
	list.n = 0;
}

static Suite *adapter_list_suite(void)
{
	Suite *s = suite_create("adapter_list");
	TCase *t = tcase_create("adapter_list");

	tcase_add_checked_fixture(t, forget, NULL);
	tcase_add_test(t, an_earlier_version_stands_in_until_a_wait_returns);
	tcase_add_test(t, an_abandoned_version_never_stands_in);
	tcase_add_test(t, a_long_history_forgets_its_beginning);
	tcase_add_loop_test(t, a_short_description_keeps_the_cure, 0, sizeof answers / sizeof answers[0]);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(adapter_list_suite)
