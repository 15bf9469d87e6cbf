/* Adapters as vLLM and SGLang have them: a name is loaded once, from a folder that is read then; unknown names are
 * refused. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "engine.h"

enum { LORAS_MAX = 160, TEXT = 256 };

static struct lora {
	char name[TEXT], path[TEXT]; /* free without a name */
} loras[LORAS_MAX];

static struct lora *find(const char *name)
{
	for (size_t i = 0; i < LORAS_MAX; i++)
		if (!strcmp(loras[i].name, name))
			return &loras[i];
	return NULL;
}

static int member(const char *body, const char *key, char value[TEXT])
{
	const char *at = strstr(body, key);

	return at && sscanf(at + strlen(key), " : \"%255[^\"]", value) == 1;
}

/* Adler-32 of its weights; 0 where there are none. */
static unsigned sum_of(const char *folder)
{
	char path[2 * TEXT];
	unsigned a = 1, b = 0;
	FILE *f;

	(void)snprintf(path, sizeof path, "%s/adapter_model.safetensors", folder);
	if (!(f = fopen(path, "rb")))
		return 0;
	for (int c; (c = getc(f)) != EOF; b = (a + b) % 65521)
		a = (a + (unsigned)c) % 65521;
	(void)fclose(f);
	return b << 16 | a;
}

static int rank_of(const char *folder)
{
	char path[2 * TEXT], text[1024] = "";
	const char *at;
	FILE *f;

	(void)snprintf(path, sizeof path, "%s/adapter_config.json", folder);
	if (!(f = fopen(path, "r")))
		return 0;
	text[fread(text, 1, sizeof text - 1, f)] = 0;
	(void)fclose(f);
	at = strstr(text, "\"r\":");
	return at ? (int)strtol(at + strlen("\"r\":"), NULL, 10) : 0;
}

/* The limit is vLLM's default, unless the variable MAX_LORA_RANK gives another. */
static int refuses_rank(struct engine *e, struct conn *c, const struct lora *l)
{
	const int most = getenv("MAX_LORA_RANK") ? (int)strtol(getenv("MAX_LORA_RANK"), NULL, 10) : 16, rank = rank_of(l->path);
	char text[1024];

	if (rank <= most)
		return 0;
	printf("refused %s\n", l->name);
	if (e->kind == VLLM)
		(void)snprintf(text, sizeof text,
			       "{\"error\":{\"message\":\"Call to add_lora method failed: Worker failed with error 'LoRA rank "
			       "%d is greater than max_lora_rank %d.', please check the stack trace above for the root cause\","
			       "\"type\":\"InternalServerError\",\"param\":null,\"code\":500}}", rank, most);
	else
		(void)snprintf(text, sizeof text,
			       "{\"success\":false,\"error_message\":\"LoRA adapter %s with rank %d and target modules ['q_proj'] is "
			       "incompatible with the current LoRA memory pool configuration (`--max-lora-rank` %d, "
			       "`--lora-target-modules` ['qkv_proj']).\",\"loaded_adapters\":{}}", l->name, rank, most);
	answer(c, e->kind == VLLM ? 500 : 400, "application/json", text);
	return 1;
}

void lora_load(struct engine *e, struct conn *c, const char *body)
{
	struct lora l;
	int good = member(body, "\"lora_name\"", l.name) && member(body, "\"lora_path\"", l.path) && !find(l.name) &&
		   find("") && sum_of(l.path);

	if (good && refuses_rank(e, c, &l))
		return;
	if (good) {
		*find("") = l;
		printf("loaded %s\n", l.name);
	}
	answer(c, good ? 200 : 400, "application/json", good ? "{\"success\":true}" : "{\"success\":false}");
}

void lora_unload(struct engine *e, struct conn *c, const char *body)
{
	char name[TEXT];
	struct lora *l = member(body, "\"lora_name\"", name) ? find(name) : NULL;

	if (l) {
		l->name[0] = 0;
		printf("unloaded %s\n", name);
	}
	answer(c, l ? 200 : e->kind == VLLM ? 404 : 400, "application/json", "{}");
}

void lora_models(struct engine *e, struct conn *c, const char *body)
{
	struct gw_wr w;

	(void)e;
	(void)body;
	gw_wr_init(&w, 1 << 20);
	gw_wr_print(&w, "{\"object\":\"list\",\"data\":[{\"id\":\"fake\",\"object\":\"model\"}");
	for (size_t i = 0; i < LORAS_MAX; i++)
		if (loras[i].name[0])
			gw_wr_print(&w, ",{\"id\":\"%s\",\"root\":\"%s\",\"parent\":\"fake\",\"max_model_len\":null}",
				    loras[i].name, loras[i].path);
	gw_wr_bytes(&w, "]}", 3);
	answer(c, 200, "application/json", (const char *)w.p);
	gw_wr_free(&w);
}

int lora_refuses(struct engine *e, struct conn *c, const char *body)
{
	char text[TEXT] = "";
	const char *name = text;
	const struct lora *l;

	if (!strstr(body, "lora=1"))
		return 0;
	(void)member(body, "\"model\"", text);
	if (e->kind == SGLANG && strchr(text, ':'))
		name = strchr(text, ':') + 1;
	else if (e->kind == SGLANG ? !member(body, "\"lora_path\"", text) : !strcmp(text, "fake"))
		return 0;
	l = find(name);
	if (l) /* read anew, as engines do with one that they had evicted */
		printf("uses %s %u\n", name, sum_of(l->path));
	else
		answer(c, 404, "application/json", "{\"detail\":\"no such adapter\"}");
	return !l;
}
