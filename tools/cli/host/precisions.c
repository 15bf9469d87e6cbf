/* The trainer's host declares its precisions in the root record (proto/TRUST.md). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/cli/host/host.h"
#include "tools/cli/keys/members.h"

extern const struct cmd cmd_mesh_spread;

static int add_entry(struct gw_root *root, struct gw_root_release entry, const char *model, const char *name)
{
	if (snprintf(entry.policy, sizeof entry.policy, "%s.%s", model, name) > GW_POLICY_NAME_MAX)
		return GW_ELIMIT;
	for (uint32_t i = 0; i < root->release_count; i++)
		if (!strcmp(root->releases[i].policy, entry.policy) && !memcmp(root->releases[i].pk, entry.pk, 32))
			return 0;
	if (root->release_count == GW_ROOT_RELEASES_MAX)
		return GW_ELIMIT;
	root->releases[root->release_count++] = entry;
	return 0;
}

/* ModelOpt names its algorithm, and compressed-tensors describes the activations of each group of layers. */
static int config_quantises_activations(const json_t *config)
{
	const char *algorithm = json_string_value(json_object_get(config, "quant_algo"));
	json_t *groups = json_object_get(config, "config_groups");

	if (algorithm)
		return !strcmp(algorithm, "NVFP4");
	for (void *at = json_object_iter(groups); at; at = json_object_iter_next(groups, at))
		if (json_is_object(json_object_get(json_object_iter_value(at), "input_activations")))
			return 1;
	return 0;
}

/* Godwit does not calibrate activations, so only a precision of four bits with such a checkpoint quantises them. */
static int quantises_activations(const struct gw_precision *p)
{
	char path[PATH_MAX];
	json_t *model, *modelopt;
	int does;

	if (!p->reference[0] || !strstr(p->format, "fp4"))
		return 0;
	model = json_load_file(host_path(path, p->reference, "config.json"), 0, NULL);
	modelopt = json_load_file(host_path(path, p->reference, "hf_quant_config.json"), 0, NULL);
	does = config_quantises_activations(json_object_get(model, "quantization_config")) ||
	       config_quantises_activations(
		       json_object_get(json_object_get(model, "text_config"), "quantization_config")) ||
	       config_quantises_activations(json_object_get(modelopt, "quantization"));
	json_decref(model);
	json_decref(modelopt);
	return does;
}

/* This only guides the islands' choice, so a name that leaves no room for it is no error. */
static void declare_activations(struct gw_root *root, const char *model, const struct gw_precision *p)
{
	char name[sizeof p->name + sizeof ACTIVATIONS_SUFFIX];

	(void)snprintf(name, sizeof name, "%.*s" ACTIVATIONS_SUFFIX, (int)sizeof p->name, p->name);
	if (quantises_activations(p))
		(void)add_entry(root, (struct gw_root_release){.until_ns = ACTIVATIONS_UNTIL_NS}, model, name);
}

/* The keys of a precision that is dropped stay, because its signed versions may still be stored. */
static int draft_root(struct host *h, const struct gw_root *old, struct gw_root *next)
{
	const char *model = h->cfg.publish_policy;
	struct gw_precision all[GW_PRECISIONS_MAX];
	const unsigned n = h->cfg.publish_precisions[0] ? gw_config_precisions(all, &h->cfg, model) : 0;
	struct gw_root_release key = {0};
	int err = 0;

	*next = *old;
	next->version++;
	next->epoch++;
	next->release_count = 0;
	for (const struct gw_root_release *r = old->releases; r < old->releases + old->release_count; r++) {
		if (r->until_ns != DECLARATION_UNTIL_NS && r->until_ns != ACTIVATIONS_UNTIL_NS)
			next->releases[next->release_count++] = *r;
		if (!strcmp(r->policy, model) && r->until_ns > key.until_ns)
			key = *r;
	}
	for (unsigned i = 0; !err && i < n; i++) {
		err = add_entry(next, (struct gw_root_release){.until_ns = DECLARATION_UNTIL_NS}, model, all[i].name);
		if (!err && i)
			err = add_entry(next, key, model, all[i].name);
	}
	for (unsigned i = 0; !err && i < n; i++)
		declare_activations(next, model, &all[i]);
	return err ? gw_diag_set(&h->a->why, err, "the policy's name is too long, or the root record is full") : 0;
}

/* A plain `godwit up` must not need the root keys because a checkpoint has been moved or Godwit has been upgraded, so
 * what is said of activations changes only with --precisions. */
static int declare_the_same(const struct host *h, const struct gw_root *a, const struct gw_root *b)
{
	struct declared_precisions of_a, of_b;

	record_precisions(&of_a, a);
	record_precisions(&of_b, b);
	if (!arg_value(h->a, "precisions"))
		memcpy(of_a.quantises_activations, of_b.quantises_activations, sizeof of_a.quantises_activations);
	return !memcmp(&of_a, &of_b, sizeof of_a);
}

static void warn_of_dropped(const struct gw_root *before, const struct gw_root *after)
{
	struct declared_precisions old, kept;

	record_precisions(&old, before);
	record_precisions(&kept, after);
	for (unsigned i = 1; i < old.n; i++) { /* The first one is the model's own policy, which stays. */
		int is_kept = 0;

		for (unsigned k = 0; k < kept.n; k++)
			is_kept |= !strcmp(old.policy[i], kept.policy[k]);
		if (!is_kept)
			(void)fprintf(
				stderr,
				"Warning: %s gets no further versions. On each island that serves it, run `godwit up "
				"--precision auto`.\n",
				old.policy[i]);
	}
}

static int take_root(struct host *h, const char *path)
{
	struct args spread = {.cmd = &cmd_mesh_spread, .fs = h->a->fs};
	char run[PATH_MAX];
	uint8_t *p;
	size_t n;
	int err = record_read(h->a, path, GW_ROOT_MAX, &p, &n);

	if (err)
		return err;
	if (!gw_home_linked_run(h->name, run) && daemon_pid(run) >= 0 && arg_set(&spread, "run", run)) {
		err = members_tell(&spread, p, n);
		h->a->why = spread.why;
	} else {
		err = host_store_notice(h, (struct gw_bytes){p, n});
	}
	free(p);
	return err;
}

int precisions_declare(struct host *h)
{
	struct gw_root current, newest, next;
	char path[PATH_MAX], name[32];
	int err;

	if (!h->cfg.publish_policy[0] || access(host_path(path, h->keys, "root.v1"), F_OK) ||
	    host_current_root(h->a->fs, &h->cfg, &current))
		return 0;
	err = gw_config_check(&h->cfg, &h->a->why);
	if (!err)
		err = draft_root(h, &current, &next);
	if (err || declare_the_same(h, &current, &next))
		return err;
	(void)snprintf(name, sizeof name, "root.v%llu", (unsigned long long)next.version);
	(void)host_path(path, h->keys, name);
	err = daemon_check_elsewhere(h);
	if (!err)
		err = record_newest_root(h->a, h->keys, &newest);
	if (!err && newest.version == current.version)
		err = record_sign_root(h->a, h->keys, &current, &next, path);
	else if (!err && (newest.version != next.version || !declare_the_same(h, &newest, &next)))
		err = gw_diag_set(
			&h->a->why, GW_ESTATE,
			"the newest root record in %s is not the mesh's; run `godwit mesh spread` with it first",
			h->keys);
	if (!err)
		err = take_root(h, path);
	if (!err)
		warn_of_dropped(&current, &next);
	return err ? gw_diag_wrap(&h->a->why, err, "cannot declare the precisions") : 0;
}
