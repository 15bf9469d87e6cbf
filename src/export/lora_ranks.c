/*
 * Checks the ranks of an adapter's factors against adapter_config.json, from which engines compute each module's scale.
 *
 * A module's rank is that of the first key of `rank_pattern` that matches it, and otherwise `r` (PEFT 0.22,
 * get_pattern_key). Neither `alpha_pattern` nor rsLoRA changes a shape.
 */
#include <regex.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "export/lora.h"
#include "export/startup_inside.h"

enum { NAME_BYTES = 256 };

struct module {
	char name[NAME_BYTES]; /* as `rank_pattern` knows it */
	uint64_t ranks[2];     /* of its two factors */
	uint64_t experts;      /* whose factors lie side by side in those ranks; 0 if their number is not known */
	int is_settled;
};

static int remove_suffix(char *name, const char *suffix)
{
	const size_t n = strlen(name), length = strlen(suffix);

	if (n < length || strcmp(name + n - length, suffix) != 0)
		return 0;
	name[n - length] = 0;
	return 1;
}

/* Returns 0 unless the tensor is the first factor of a module. `outer` is the parameter of the experts' outer wrapper.
 */
static int read_module(struct module *m, const struct gw_checkpoint *c, const struct gw_tensor *a, uint64_t experts,
		       const char *outer)
{
	static const char prefix[] = "base_model.model.";
	const char *start = strstr(a->name, prefix), *mark = strstr(a->name, ".lora_A"), *parameter = "";
	char name[GW_SAFETENSORS_NAME_MAX + 1];
	const struct gw_tensor *b;
	int is_stack;

	if (!mark && !(mark = strstr(a->name, ".lora_embedding_A")))
		return 0;
	(void)snprintf(name, sizeof name, "%s", a->name);
	*strchr(name + (mark - a->name), 'A') = 'B';
	b = gw_checkpoint_find(c, name);
	if (!b || a->rank < 2 || b->rank < 2)
		return 0;

	/* PEFT saves the factors of stacked experts under the name of its wrappers, but matches that of the parameter.
	 */
	name[mark - a->name] = 0;
	is_stack = strstr(a->name, "experts.") && a->rank == 3 && b->rank == 3;
	if (remove_suffix(name, ".experts.base_layer"))
		parameter = ".experts.gate_up_proj";
	else if (remove_suffix(name, ".experts"))
		parameter = outer;
	*m = (struct module){.ranks = {a->shape[is_stack], b->shape[1 + is_stack]},
			     .experts = parameter[0] && !is_stack ? experts : 1};
	start = start && start < mark ? name + (start - a->name) + strlen(prefix) : name;
	(void)snprintf(m->name, sizeof m->name, "%.200s%s", start, parameter);
	return 1;
}

/* One factor is enough, because the other may be block diagonal, or hold the factors of several fused modules. */
static int has_rank(const struct module *m, uint64_t rank)
{
	for (size_t i = 0; rank && i < 2; i++)
		if (m->ranks[i] % rank == 0 && (!m->experts || m->ranks[i] / rank == m->experts))
			return 1;
	return 0;
}

static int settle(struct module *m, uint64_t rank, const char *setting, struct gw_diag *why)
{
	m->is_settled = 1;
	if (has_rank(m, rank))
		return 0;
	return gw_diag_set(
		why, GW_EMALFORMED,
		"%s in adapter_config.json gives %.200s the rank %llu, but its factors have the rank %llu, so "
		"engines would scale it wrongly; save the adapter with the configuration that it was trained with",
		setting, m->name, (unsigned long long)rank,
		(unsigned long long)(m->ranks[0] / (m->experts ? m->experts : 1)));
}

/* Some adapters have a key for each module, and regexec would take seconds for those. */
static int matches_plain_key(const char *name, const char *key)
{
	size_t n = strlen(name), k = strlen(key);

	while (n && k && (key[k - 1] == name[n - 1] || key[k - 1] == '.')) {
		n--;
		k--;
	}
	return !k && (!n || name[n - 1] == '.');
}

/* regcomp takes exponential time and memory for nested repetitions, so only single characters may be repeated. */
static int may_follow(char before, char quantifier)
{
	return !strchr("(|^$*+?", before) && (before != ')' || quantifier == '?');
}

/* Returns 0 for a key with syntax that Python and POSIX read differently, or that could be slow to compile. */
static int compile_key(regex_t *out, const char *key)
{
	char pattern[5 * NAME_BYTES] = "(^|\\.)(";
	size_t n = strlen(pattern);
	int is_in_set = 0;

	if (strchr(key, '{') || strstr(key, "[:"))
		return 0;
	for (const char *at = key; *at; at++) {
		const int is_quantifier = !is_in_set && strchr("*+?", *at);

		if (is_quantifier && !may_follow(pattern[n - 1], *at))
			return 0;
		if (!is_in_set && ((*at == '^' && at > key) || (*at == '$' && at[1])))
			return 0;
		is_in_set = *at == '[' || (is_in_set && *at != ']');
		if (*at != '\\')
			pattern[n++] = *at;
		else if (!is_in_set && (at[1] == 'd' || at[1] == '.'))
			n += (size_t)snprintf(pattern + n, sizeof pattern - n, "%s", *++at == 'd' ? "[0-9]" : "\\.");
		else
			return 0;
	}
	(void)snprintf(pattern + n, sizeof pattern - n, ")$");
	return !regcomp(out, pattern, REG_EXTENDED | REG_NOSUB);
}

/* A key that cannot be evaluated is taken to match the modules that have its rank. */
static int apply_key(struct module *modules, size_t count, const char *key, uint64_t rank, struct gw_diag *why)
{
	const int is_plain = key[0] && !strpbrk(key, "\\^$*+?()[]{}|");
	regex_t regex;
	const int is_compiled = key[0] && !is_plain && compile_key(&regex, key);
	int err = 0;

	for (struct module *m = modules; !err && m < modules + count; m++) {
		if (m->is_settled)
			continue;
		if (!is_plain && !is_compiled)
			m->is_settled = has_rank(m, rank);
		else if (is_plain ? matches_plain_key(m->name, key) : !regexec(&regex, m->name, 0, NULL, 0))
			err = settle(m, rank, "rank_pattern", why);
	}
	if (is_compiled)
		regfree(&regex);
	return err;
}

/* Returns 0 for anything but a plain integer. */
static uint64_t read_rank(struct gw_json value)
{
	return gw_json_u64(&value);
}

static int apply_config(struct module *modules, size_t count, const struct gw_other_file *file, struct gw_diag *why)
{
	struct gw_json config, j;
	char key[NAME_BYTES];
	uint64_t rank;
	int err = 0;

	gw_json_init(&config, file->p, file->bytes);
	rank = gw_json_member(&config, "r", &j) ? read_rank(j) : 0;
	if (!rank) /* Engines refuse such an adapter themselves. */
		return 0;
	if (gw_json_member(&config, "rank_pattern", &j)) {
		gw_json_open(&j, '{');
		while (!err && gw_json_more(&j, '}')) {
			gw_json_short_key(&j, key, sizeof key);
			err = apply_key(modules, count, key, read_rank(j), why);
			gw_json_skip(&j);
		}
	}
	for (struct module *m = modules; !err && m < modules + count; m++)
		err = m->is_settled ? 0 : settle(m, rank, "r", why);
	return err;
}

static int check_as(struct module *modules, const struct gw_checkpoint *c, uint64_t experts, const char *outer,
		    struct gw_diag *why)
{
	size_t count = 0;

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		count += (size_t)read_module(&modules[count], c, gw_checkpoint_tensor(c, i), experts, outer);
	return apply_config(modules, count, gw_checkpoint_find_other(c, "adapter_config.json"), why);
}

int gw_lora_check_ranks(const struct gw_checkpoint *c, uint64_t experts, struct gw_diag *why)
{
	struct module *modules = calloc(gw_checkpoint_tensors(c), sizeof *modules);
	int err, has_two_wrappers = 0;

	if (!modules)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		has_two_wrappers |= strstr(gw_checkpoint_tensor(c, i)->name, ".experts.base_layer.") != NULL;
	err = check_as(modules, c, experts, ".experts.down_proj", why);
	if (err && !has_two_wrappers && !check_as(modules, c, experts, ".experts.gate_up_proj", &(struct gw_diag){""}))
		err = 0; /* A single wrapper may be that of either parameter. */
	free(modules);
	return err;
}
