/* The trainer's host declares its precisions in the root record, and an island chooses one of them (proto/TRUST.md). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "gpu/verify/survey.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/members.h"

extern const struct cmd cmd_mesh_spread;

/* --- the trainer's host --- */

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
		if (r->until_ns != DECLARATION_UNTIL_NS)
			next->releases[next->release_count++] = *r;
		if (!strcmp(r->policy, model) && r->until_ns > key.until_ns)
			key = *r;
	}
	for (unsigned i = 0; !err && i < n; i++) {
		err = add_entry(next, (struct gw_root_release){.until_ns = DECLARATION_UNTIL_NS}, model, all[i].name);
		if (!err && i)
			err = add_entry(next, key, model, all[i].name);
	}
	return err ? gw_diag_set(&h->a->why, err, "the policy's name is too long, or the root record is full") : 0;
}

static int declare_the_same(const struct gw_root *a, const struct gw_root *b)
{
	struct declared_precisions of_a, of_b;

	record_precisions(&of_a, a);
	record_precisions(&of_b, b);
	return !memcmp(&of_a, &of_b, sizeof of_a);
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
	if (err || declare_the_same(&current, &next))
		return err;
	(void)snprintf(name, sizeof name, "root.v%llu", (unsigned long long)next.version);
	(void)host_path(path, h->keys, name);
	err = daemon_check_elsewhere(h);
	if (!err)
		err = record_newest_root(h->a, h->keys, &newest);
	if (!err && newest.version == current.version)
		err = record_sign_root(h->a, h->keys, &current, &next, path);
	else if (!err && (newest.version != next.version || !declare_the_same(&newest, &next)))
		err = gw_diag_set(
			&h->a->why, GW_ESTATE,
			"the newest root record in %s is not the mesh's; run `godwit mesh spread` with it first",
			h->keys);
	if (!err)
		err = take_root(h, path);
	return err ? gw_diag_wrap(&h->a->why, err, "cannot declare the precisions") : 0;
}

/* --- an island --- */

/* The first row that a GPU satisfies is best. These are the capabilities from which both vLLM 0.32 and SGLang 1.0 use a
 * format's own kernels (get_min_capability() of their quantisation schemes). Older GPUs only emulate fp8 and fp4. */
static const struct {
	const char *family;
	int capability;
} preferences[] = {{"nvfp4", 100}, {"mxfp4", 100}, {"fp8", 89}, {"int4", 80}, {"bf16", 80}};

/* "fp8" also finds "fp8-channel". Returns the index, or -1. */
static int find(const struct declared_precisions *all, const char *name)
{
	int found = -1;

	for (int i = (int)all->n - 1; i >= 0; i--) {
		if (!strcmp(all->name[i], name))
			return i;
		if (!strncmp(all->name[i], name, strlen(name)) && all->name[i][strlen(name)] == '-')
			found = i;
	}
	return found;
}

static int capability_of(const struct gw_survey_gpu *gpu)
{
	return 10 * gpu->major + gpu->minor;
}

static int find_best(const struct declared_precisions *all, struct gw_diag *reason)
{
	struct gw_diag missing = {""};
	struct gw_gpu_survey s;
	const struct gw_survey_gpu *oldest = s.gpus;
	int found;

	(void)gw_cuda_survey(&s, &missing);
	for (int i = 1; i < s.n; i++)
		oldest = capability_of(&s.gpus[i]) < capability_of(oldest) ? &s.gpus[i] : oldest;
	for (size_t i = 0; i < sizeof preferences / sizeof preferences[0]; i++) {
		found = find(all, preferences[i].family);
		if (found < 0 || capability_of(oldest) < preferences[i].capability)
			continue;
		(void)gw_diag_set(reason, GW_EUNSUP, "the best that %s runs natively, with compute capability %d.%d",
				  oldest->name, oldest->major, oldest->minor);
		return found;
	}
	(void)gw_diag_set(reason, GW_EUNSUP, "the widest, because %s",
			  s.n	   ? "this GPU runs none of them natively"
			  : s.cuda ? missing.text
				   : "this host has no NVIDIA GPU");
	return 0; /* The others are made from the first. */
}

int precisions_pick(struct host *h, const struct declared_precisions *all, const char **policy)
{
	const char *given = arg_value(h->a, "precision");
	struct gw_diag reason = {""};
	char names[GW_PRECISIONS_MAX * (sizeof all->name[0] + 2)] = "";
	const int chosen = given && strcmp(given, "auto") != 0 ? find(all, given) : find_best(all, &reason);

	for (unsigned i = 0; i < all->n; i++)
		(void)snprintf(names + strlen(names), sizeof names - strlen(names), "%s%s", i ? ", " : "",
			       all->name[i]);
	if (chosen < 0)
		return gw_diag_set(&h->a->why, GW_EINVAL,
				   "--precision %s: the mesh has %s; `godwit up --precisions LIST` on the trainer's "
				   "host changes that",
				   given, all->n ? names : "no declared precisions");
	(void)fprintf(stderr, "godwit: of the precisions %s, this host takes %s: %s\n", names, all->name[chosen],
		      reason.text[0] ? reason.text : "--precision asks for it");
	*policy = all->policy[chosen];
	return 0;
}
