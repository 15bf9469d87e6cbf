#include "gate/info.h"

#include <stdio.h>
#include <string.h>

#include "base/err.h"
#include "weights/json.h"

enum { PATH_BYTES = 160 };

/* What trainers and routers read. The elements of a list have the list's own path. */
static const char *const named[] = {
	/* SGLang */
	".architectures",
	".attention_backend",
	".device",
	".disaggregation_mode",
	".dtype",
	".internal_states",
	".kv_cache_dtype",
	".load_balance_method",
	".model_id",
	".model_path",
	".model_type",
	".quantization",
	".reasoning_parser",
	".served_model_name",
	".speculative_algorithm",
	".status",
	".tokenizer_path",
	".tool_call_parser",
	".version",
	/* vLLM */
	".vllm_config",
	".vllm_config.cache_config",
	".vllm_config.lora_config",
	".vllm_config.model_config",
	".vllm_config.model_config.dtype",
	".vllm_config.model_config.logprobs_mode",
	".vllm_config.model_config.served_model_name",
	".vllm_config.model_config.sleep_preserve_parameter_names",
	".vllm_config.parallel_config",
	".vllm_config.scheduler_config",
	".vllm_config.weight_transfer_config",
	".vllm_config.weight_transfer_config.backend",
};

static int is_kept(const char *path, int first_byte, int is_replaced)
{
	if (!strcmp(path, ".host") || !strcmp(path, ".port") || !strcmp(path, ".weight_version"))
		return !is_replaced && first_byte != '{' && first_byte != '[';
	for (size_t i = 0; i < sizeof named / sizeof named[0]; i++)
		if (!strcmp(named[i], path))
			return 1;
	return first_byte != '"' && first_byte != '{' && first_byte != '[';
}

static void copy_value(struct gw_wr *w, struct gw_json *j, const char *path, int in_list);

/* After the opening brace. The depth is bounded by the longest path of the table. */
static void copy_members(struct gw_wr *w, struct gw_json *j, const char *path,
			 int is_replaced) // NOLINT(misc-no-recursion)
{
	char key[PATH_BYTES / 2], inner[PATH_BYTES + sizeof key];
	const char *comma = is_replaced ? ", " : "";

	while (gw_json_more(j, '}')) {
		const size_t n = gw_json_key(j, key, sizeof key);
		const int is_plain = n < sizeof key && !j->control && !memchr(key, '.', n);

		(void)snprintf(inner, sizeof inner, "%.*s.%.*s", PATH_BYTES - 2, path, is_plain ? (int)n : 0, key);
		if (!is_plain || !is_kept(inner, gw_json_peek(j), is_replaced)) {
			gw_json_skip(j);
			continue;
		}
		gw_wr_print(w, "%s", comma);
		gw_json_write_string(w, key, n);
		gw_wr_print(w, ": ");
		copy_value(w, j, inner, 0);
		comma = ", ";
	}
	gw_wr_u8(w, '}');
}

static void copy_value(struct gw_wr *w, struct gw_json *j, const char *path, int in_list) // NOLINT(misc-no-recursion)
{
	const int first_byte = gw_json_peek(j);
	const size_t from = j->at;

	if (first_byte == '{') {
		gw_json_open(j, '{');
		gw_wr_u8(w, '{');
		copy_members(w, j, path, 0);
	} else if (first_byte == '[' && !in_list) {
		gw_json_open(j, '[');
		gw_wr_u8(w, '[');
		for (const char *comma = ""; gw_json_more(j, ']'); comma = ", ") {
			gw_wr_print(w, "%s", comma);
			copy_value(w, j, path, 1);
		}
		gw_wr_u8(w, ']');
	} else {
		gw_json_skip(j);
		if (first_byte == '[')
			gw_wr_print(w, "null");
		else
			gw_wr_bytes(w, j->p + from, j->at - from);
	}
}

int gw_info_filter(struct gw_wr *w, struct gw_bytes json, const char *first)
{
	struct gw_json j;

	gw_json_init(&j, json.n ? (const void *)json.p : "", json.n);
	j.python = 1;
	gw_json_open(&j, '{');
	gw_wr_print(w, "{%s", first ? first : "");
	copy_members(w, &j, "", first != NULL);
	return j.err ? GW_EMALFORMED : w->err;
}
