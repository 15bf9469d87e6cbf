#include "gate/abort.h"

#include <string.h>

#include "gate/pick.h"
#include "gate/refuse.h"
#include "gate/route.h"
#include "weights/json.h"

/* vLLM puts one of these before the id that the client has chosen. */
static int is_id(const char *given, const char *id)
{
	static const char *const prefixes[] = {"", "cmpl-", "chatcmpl-"};

	for (size_t i = 0; i < sizeof prefixes / sizeof prefixes[0]; i++)
		if (!strncmp(given, prefixes[i], strlen(prefixes[i])) && !strcmp(given + strlen(prefixes[i]), id))
			return 1;
	return 0;
}

/* Returns how many ids the list has, or -1 if it is no list of strings. */
static int count_ids(struct gw_bytes ids, const char *id, int *has_id)
{
	char given[2 * GW_REQUEST_ID_BYTES];
	struct gw_json j;
	int count = 0;

	*has_id = 0;
	if (!ids.n)
		return 0;
	gw_json_init(&j, ids.p, ids.n);
	gw_json_open(&j, '[');
	for (; gw_json_more(&j, ']'); count++) {
		const size_t n = gw_json_string(&j, given, sizeof given);

		given[n < sizeof given ? n : 0] = 0;
		*has_id |= id[0] && is_id(given, id);
	}
	return j.err ? -1 : count;
}

int gw_abort_read(struct gw_abort *a, int is_vllm, struct gw_bytes body)
{
	int count, has_id;

	*a = (struct gw_abort){.is_vllm = is_vllm};
	if (!body.n || !gw_pick_is_object(body))
		return GW_EMALFORMED;
	if (!is_vllm) {
		a->all = gw_pick_is_true(gw_pick(body, "abort_all"));
		a->prefix = gw_pick(body, "rid");
		return a->prefix.n && a->prefix.p[0] != '"' ? GW_EMALFORMED : 0;
	}
	a->ids = gw_pick(body, "request_ids");
	count = count_ids(a->ids, "", &has_id);
	a->all = !count;
	return count < 0 ? GW_EMALFORMED : 0;
}

int gw_abort_means(const struct gw_abort *a, const char *id)
{
	char prefix[GW_REQUEST_ID_BYTES];
	int has_id;

	if (a->all)
		return 1;
	if (gw_pick_text(a->prefix, prefix, sizeof prefix))
		return prefix[0] && !strncmp(id, prefix, strlen(prefix));
	return count_ids(a->ids, id, &has_id) > 0 && has_id;
}

enum gw_abort_form gw_abort_form_of(struct gw_http_text target)
{
	if (gw_route_is(target, "/generate"))
		return GW_ABORTED_GENERATE;
	if (gw_route_is(target, "/v1/chat/completions"))
		return GW_ABORTED_CHAT;
	return gw_route_is(target, "/v1/completions") || gw_route_is(target, "/inference/v1/generate")
		       ? GW_ABORTED_COMPLETION
		       : GW_ABORTED_ERROR;
}

int gw_route_reports_abort(struct gw_http_text target)
{
	return gw_abort_form_of(target) != GW_ABORTED_ERROR || gw_route_is(target, "/v1/chat/completions/batch");
}

static void write_object(struct gw_wr *w, enum gw_abort_form form, const char *id, int stream)
{
	static const char usage[] = "\"prompt_tokens\": 0, \"completion_tokens\": 0";

	gw_wr_print(w, "%s\"id\": ",
		    form == GW_ABORTED_GENERATE ? "{\"text\": \"\", \"output_ids\": [], \"meta_info\": {" : "{");
	gw_json_write_string(w, id, strlen(id));
	if (form == GW_ABORTED_GENERATE) {
		gw_wr_print(w,
			    ", \"finish_reason\": {\"type\": \"abort\", \"message\": \"Abort before prefill\"}, %s, "
			    "\"output_token_logprobs\": []}}",
			    usage);
		return;
	}
	if (form == GW_ABORTED_CHAT)
		gw_wr_print(w,
			    ", \"object\": \"chat.completion%s\", \"choices\": [{\"%s\": {\"role\": \"assistant\", "
			    "\"content\": \"\"}, \"logprobs\": {\"content\": []}",
			    stream ? ".chunk" : "", stream ? "delta" : "message");
	else
		gw_wr_print(w, ", \"object\": \"text_completion\", \"choices\": [{\"text\": \"\", \"logprobs\": "
			       "{\"tokens\": [], \"token_logprobs\": []}");
	gw_wr_print(w,
		    ", \"index\": 0, \"token_ids\": [], \"finish_reason\": \"abort\"}], \"usage\": {%s, "
		    "\"total_tokens\": 0}}",
		    usage);
}

void gw_aborted_write(struct gw_wr *w, enum gw_abort_form form, const char *id, int stream, int close)
{
	struct gw_wr body;

	if (form == GW_ABORTED_ERROR) {
		(void)gw_answer_write(w, GW_ANSWER_ABORTED, NULL, close);
		return;
	}
	gw_wr_init(&body, 4096);
	gw_wr_print(&body, "%s", stream ? "data: " : "");
	write_object(&body, form, id, stream);
	gw_wr_print(&body, "%s", stream ? "\n\ndata: [DONE]\n\n" : "");
	gw_reply_write(w, 200, stream ? "text/event-stream" : "application/json", &body, close);
	gw_wr_free(&body);
}
