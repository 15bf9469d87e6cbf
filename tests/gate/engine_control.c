/*
 * What vLLM and SGLang let their operators do over HTTP, traps included: a version label that aborts all requests
 * unless it is told not to, caches that are not dropped while requests run and say so in an answer of status 200 or not
 * at all.
 */
#include <stdio.h>
#include <string.h>

#include "engine.h"

void answer(struct conn *c, unsigned status, const char *type, const char *body)
{
	put(c, "HTTP/1.1 %u %s\r\nserver: uvicorn\r\ncontent-type: %s\r\ncontent-length: %zu\r\n\r\n", status,
	    status == 200 ? "OK" : "Refused", type, strlen(body));
	gw_wr_bytes(&c->out, body, strlen(body));
	c->job = (struct job){.stage = ENDING};
}

static void json(struct conn *c, unsigned status, const char *body)
{
	answer(c, status, "application/json", body);
}

static uint64_t busy(const struct engine *e)
{
	uint64_t n = 0;

	for (uint32_t i = 0; i < e->conn_n; i++)
		n += e->conns[i] && (e->conns[i]->job.stage == RUNNING || e->conns[i]->job.stage == QUEUED);
	return n;
}

static void metrics(struct engine *e, struct conn *c, const char *body)
{
	char text[256];

	(void)body;
	(void)snprintf(text, sizeof text,
		       "vllm:num_requests_running %llu\nvllm:num_requests_waiting %llu\nvllm:generation_tokens_total %llu\n",
		       (unsigned long long)e->running, (unsigned long long)(busy(e) - e->running),
		       (unsigned long long)e->tokens);
	if (e->has_metrics)
		answer(c, 200, "text/plain", text);
	else
		json(c, 404, "{\"detail\":\"Not Found\"}");
}

static void abort_all(struct engine *e, const struct conn *but)
{
	for (uint32_t i = 0; i < e->conn_n; i++)
		if (e->conns[i] && e->conns[i] != but)
			job_abort(e, e->conns[i]);
}

static void label(struct engine *e, struct conn *c, const char *body)
{
	const char *at = strstr(body, "\"new_version\"");

	if (!at || sscanf(at + 13, " : \"%63[^\"]", e->label) != 1) {
		json(c, 422, "{\"detail\":\"new_version is missing\"}");
		return;
	}
	printf("label %s\n", e->label);
	if (e->kind == SGLANG && !strstr(body, "\"abort_all_requests\":false") &&
	    !strstr(body, "\"abort_all_requests\": false"))
		abort_all(e, c);
	json(c, 200, "{\"success\":true}");
}

static void is_paused(struct engine *e, struct conn *c, const char *body)
{
	(void)body;
	json(c, 200, e->paused ? "{\"is_paused\":true}" : "{\"is_paused\":false}");
}

static void do_pause(struct engine *e, struct conn *c, const char *body)
{
	(void)body;
	set_paused(e, 1);
	json(c, 200, "{\"status\":\"paused\"}");
}

static void do_resume(struct engine *e, struct conn *c, const char *body)
{
	(void)body;
	puts("resumed");
	set_paused(e, 0);
	json(c, 200, "{\"status\":\"resumed\"}");
}

static void health(struct engine *e, struct conn *c, const char *body)
{
	(void)e;
	(void)body;
	answer(c, 200, "text/plain", "");
}

static int odd(struct engine *e, struct conn *c, const char *path);

/* It does not wait in the queue, but fails or hangs if generating does. */
static void health_generate(struct engine *e, struct conn *c, const char *body)
{
	if (!odd(e, c, "/generate"))
		health(e, c, body);
}

/* vLLM: success, or not, both with status 200. SGLang: refused while anything runs. */
static void flush(struct engine *e, struct conn *c, const char *body)
{
	int idle = busy(e) == 0;

	(void)body;
	printf("flush %s\n", idle ? "done" : "refused");
	if (e->kind == VLLM)
		json(c, 200, idle ? "{\"success\":true}" : "{\"success\":false}");
	else
		answer(c, idle ? 200 : 400, "text/plain", idle ? "Cache flushed.\n" : "Flush cache failed.\n");
}

static void flush_media(struct engine *e, struct conn *c, const char *body)
{
	(void)e;
	(void)body;
	puts("flush media");
	answer(c, 200, "text/plain", "");
}

static void model_info(struct engine *e, struct conn *c, const char *body)
{
	char text[256];

	(void)body;
	(void)snprintf(text, sizeof text, "{\"model_path\":\"fake\",\"weight_version\":\"%s\"}", e->label);
	json(c, 200, text);
}

static void server_info(struct engine *e, struct conn *c, const char *body)
{
	(void)e;
	(void)body;
	json(c, 200,
	     "{\"host\":\"0.0.0.0\",\"port\":30000,\"enable_memory_saver\":false,\"nnodes\":1,\"node_rank\":0,"
	     "\"gpu_id_step\":1,\"base_gpu_id\":0,\"tp_size\":1,\"dp_size\":1,\"pp_size\":1,\"ep_size\":1,"
	     "\"disaggregation_mode\":\"null\",\"internal_states\":[{\"world_size\":1}]}");
}

/* It aborts every request, whichever the body names. */
static void do_abort(struct engine *e, struct conn *c, const char *body)
{
	(void)body;
	abort_all(e, c);
	json(c, 200, "{}");
}

static const struct {
	unsigned kinds; /* 1 << enum kind */
	const char *method, *path;
	void (*answer)(struct engine *e, struct conn *c, const char *body);
} routes[] = {
	{7, "GET", "/health", health},
	{1 << VLLM, "GET", "/metrics", metrics},
	{7, "GET", "/v1/models", lora_models},
	{1 << VLLM, "POST", "/v1/load_lora_adapter", lora_load},
	{1 << VLLM, "POST", "/v1/unload_lora_adapter", lora_unload},
	{1 << SGLANG, "POST", "/load_lora_adapter", lora_load},
	{1 << SGLANG, "POST", "/unload_lora_adapter", lora_unload},
	{1 << VLLM, "GET", "/is_paused", is_paused},
	{1 << VLLM, "POST", "/pause", do_pause},
	{1 << VLLM, "POST", "/resume", do_resume},
	{1 << VLLM, "POST", "/reset_prefix_cache", flush},
	{1 << VLLM, "POST", "/reset_mm_cache", flush_media},
	{1 << VLLM, "POST", "/reset_encoder_cache", flush_media},
	{1 << VLLM, "GET", "/weight_info", model_info},
	{1 << SGLANG, "POST", "/pause_generation", do_pause},
	{1 << SGLANG, "POST", "/continue_generation", do_resume},
	{1 << SGLANG, "POST", "/flush_cache", flush},
	{1 << SGLANG, "GET", "/model_info", model_info},
	{1 << SGLANG, "GET", "/server_info", server_info},
	{1 << SGLANG, "GET", "/get_server_info", server_info},
	{1 << SGLANG, "GET", "/health_generate", health_generate},
	{1 << SGLANG, "POST", "/abort_request", do_abort},
	{1 << VLLM, "POST", "/abort_requests", do_abort},
	{1 << VLLM | 1 << SGLANG, "POST", "/update_weight_version", label},
};

/* A route that standard input has changed. */
static int odd(struct engine *e, struct conn *c, const char *path)
{
	for (int i = 0; i < ROUTES_MAX; i++) {
		unsigned status = e->odd[i].status;

		if (!e->odd[i].path[0] || strcmp(e->odd[i].path, path) != 0 || status == 200)
			continue;
		if (status == 1) {
			put(c, "\x16\x03\x01 this is no HTTP\n\n\r\n\r\n");
			c->job = (struct job){.stage = ENDING};
		} else if (status == 0) {
			c->job = (struct job){.stage = SILENT};
		} else {
			answer(c, status, "text/plain", status == 404 ? "{\"detail\":\"Not Found\"}" : "odd");
		}
		return 1;
	}
	return 0;
}

int control(struct engine *e, struct conn *c, const char *method, const char *target, const char *body)
{
	char path[256];

	(void)snprintf(path, sizeof path, "%.*s", (int)strcspn(target, "?"), target);
	if (odd(e, c, path))
		return 1;
	for (size_t i = 0; i < sizeof routes / sizeof routes[0]; i++)
		if (routes[i].kinds >> e->kind & 1 && strcmp(routes[i].path, path) == 0 &&
		    strcmp(routes[i].method, method) == 0) {
			routes[i].answer(e, c, body);
			return 1;
		}
	if (strcmp(method, "POST") == 0 && !strstr(path, "pause") && !strstr(path, "cache") && !strstr(path, "weight") &&
	    !strstr(path, "lora"))
		return lora_refuses(e, c, body);
	answer(c, 404, "application/json", "{\"detail\":\"Not Found\"}");
	return 1;
}
