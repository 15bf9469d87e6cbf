#include "gate/adapter_refusal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "gate/pick.h"
#include "weights/json.h"

#define MERGE "publish merged weights instead"

enum { MESSAGE_BYTES = 4096 };

/* Refusals that depend only on the adapter and on how the engine was started. The words are those of vLLM 0.36 and
 * SGLang 1.0. vLLM answers all of them with the status 500, as it does a passing failure. */
static const struct final_refusal {
	const char *words, *cure;
} final_refusals[] = {
	{"LoRA is not enabled", "start the engine with --enable-lora"},
	{"incompatible with the current LoRA memory pool",
	 "start the engine with the adapter's rank as --max-lora-rank, and --lora-target-modules all"},
	{"Restart with --admin-api-key",
	 "start the engine with --enable-lora and --admin-api-key, and put that key in gate.engine_key_file"},
	{"would ignore the adapter's embeddings", "start the engine with --enable-lora-embedding-modules"},
	{"would ignore the adapter's", MERGE},
	{"contains fused 3D MoE weights",
	 "start the engine with --enable-mixed-moe-lora-format, and adapt both gate_up_proj and down_proj"},
	{"DoRA", MERGE},
	{"vLLM does not support", MERGE},
	{"vLLM only supports modules_to_save", MERGE},
	{"Adapter bias is not supported", MERGE},
	{"adapters that add tokens", MERGE},
};

/* vLLM has error.message, SGLang error_message, and their web framework detail. */
static void read_message(char out[MESSAGE_BYTES], unsigned status, struct gw_bytes body)
{
	const struct gw_bytes error = gw_pick(body, "error");
	const struct gw_bytes places[] = {gw_pick(error, "message"), gw_pick(body, "error_message"),
					  gw_pick(body, "message"), gw_pick(body, "detail"), error};

	memset(out, 0, MESSAGE_BYTES);
	for (size_t i = 0; !out[0] && i < sizeof places / sizeof places[0]; i++) {
		struct gw_json j;

		gw_json_init(&j, places[i].p, places[i].n);
		if (places[i].n && gw_json_peek(&j) == '"')
			(void)gw_json_string(&j, out, MESSAGE_BYTES - 1);
	}
	if (!status)
		(void)snprintf(out, MESSAGE_BYTES, "it did not answer");
	else if (!out[0])
		(void)snprintf(out, MESSAGE_BYTES, "status %u%s%.*s", status, body.n ? ", " : "",
			       (int)gw_min_u64(body.n, MESSAGE_BYTES / 2), body.n ? (const char *)body.p : "");
}

/* vLLM wraps a worker's error in so many words that it would be cut off. */
static void unwrap(char *message)
{
	static const char before[] = "Worker failed with error '";
	char *start = strstr(message, before), *end = start ? strstr(start, "', please check the stack trace") : NULL;

	if (!end || end < start + strlen(before))
		return;
	*end = 0;
	memmove(message, start + strlen(before), (size_t)(end - start) - strlen(before) + 1);
}

/* Returns the least value that vLLM's --max-lora-rank takes and that is enough, or 0 if the rank is not the problem. */
static unsigned long long needed_rank(const char *message)
{
	static const unsigned allowed[] = {8, 16, 32, 64, 128, 256, 320, 512};
	const char *at = strstr(message, "LoRA rank ");
	unsigned long long rank;

	if (!at || !strstr(at, "is greater than max_lora_rank"))
		return 0;
	rank = strtoull(at + strlen("LoRA rank "), NULL, 10);
	for (size_t i = 0; i < sizeof allowed / sizeof allowed[0]; i++)
		if (rank <= allowed[i])
			return allowed[i];
	return rank;
}

static const char *find_final_cure(const char *message)
{
	for (size_t i = 0; i < sizeof final_refusals / sizeof final_refusals[0]; i++)
		if (strstr(message, final_refusals[i].words))
			return final_refusals[i].cure;
	return "";
}

/* These answers come from the web server, or from a proxy before it, and may change while the engine runs. Without the
 * variable, vLLM does not have the route at all. */
static const char *find_likely_cure(enum gw_engine_kind kind, unsigned status, const char *message)
{
	if (kind != GW_KIND_SGLANG && status == 404 && !strcmp(message, "Not Found"))
		return "start the engine with --enable-lora and VLLM_ALLOW_RUNTIME_LORA_UPDATING=1, and with one API "
		       "server";
	return status == 401 ? "put the engine's key in gate.engine_key_file" : "";
}

void gw_adapter_refusal_read(struct gw_adapter_refusal *out, enum gw_engine_kind kind, unsigned status,
			     struct gw_bytes body)
{
	char message[MESSAGE_BYTES];

	*out = (struct gw_adapter_refusal){0};
	read_message(message, status, body);
	unwrap(message);
	(void)gw_utf8_clean(out->reason, sizeof out->reason, message);
	(void)snprintf(out->cure, sizeof out->cure, "%s", find_final_cure(message));
	if (!out->cure[0] && needed_rank(message))
		(void)snprintf(out->cure, sizeof out->cure, "start the engine with --max-lora-rank %llu",
			       needed_rank(message));
	out->is_final = out->cure[0] != 0;
	if (!out->is_final)
		(void)snprintf(out->cure, sizeof out->cure, "%s", find_likely_cure(kind, status, message));
}

void gw_adapter_refusal_describe(const struct gw_adapter_refusal *r, const char *label, char *out, size_t cap)
{
	static const char format[] = "adapter %s was refused by the engine: %s%s%s";
	const size_t others = sizeof format + strlen(label) + strlen(r->cure);
	char reason[sizeof r->reason];
	size_t n = gw_utf8_clean(reason, gw_min_u64(sizeof reason, cap > others ? cap - others : 1), r->reason);

	if (n && reason[n - 1] == '.')
		reason[n - 1] = 0;
	(void)snprintf(out, cap, format, label, reason, r->cure[0] ? "; " : "", r->cure);
}
