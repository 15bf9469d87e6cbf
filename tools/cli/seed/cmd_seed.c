/* `godwit seed publish`: hands a checkpoint to this host's daemon, which encodes, signs and seeds it. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/publish.h"
#include "config/s3.h"
#include "io/os/files/claim.h"
#include "io/os/sockets/seqpacket.h"
#include "tools/cli/seed/seed.h"
#include "tools/cli/status/follow.h"
#include "trust/manifest.h"
#include "trust/name.h"
#include "wire/script_name.h"

/* The daemon has another working directory. The folder need not be there yet. */
/* A new run waits until what is made for the old one has stopped. */
enum { NEW_RUN_TRIES = 600, NEW_RUN_PAUSE_US = 100000 };
enum { REDRAW_MS = 200 };
#define NOT_ASKED (UINT64_MAX - 1) /* All ones stands for a policy without versions. */

static int mirror(struct args *a, struct gw_m_ctl_publish *p, char **path)
{
	const char *given = arg_value(a, "mirror");
	char *here = given && given[0] != '/' ? getcwd(NULL, 0) : strdup("");

	if (!given) {
		free(here);
		return 0;
	}
	*path = gw_s3_is_url(given) ? strdup(given) : here ? gw_path_join(here, given) : NULL;
	free(here);
	if (gw_s3_is_url(given) && gw_s3_check_url("--mirror", given, &a->why))
		return GW_EINVAL;
	if (!*path)
		return GW_ENOMEM;
	if (strlen(*path) > 1024)
		return gw_diag_set(&a->why, GW_EINVAL, "%s: the path is too long", *path);
	p->mirror = seed_text(*path);
	return 0;
}

static int request(struct args *a, const char *folder, struct gw_m_ctl_publish *p, char **path, char **mirror_path)
{
	p->policy = seed_text(arg_value(a, "policy"));
	if (p->is_rollback)
		return 0;
	p->run_name = seed_text(arg_value(a, "run-name"));
	if (p->run_name.n > 64)
		return gw_diag_set(&a->why, GW_EINVAL, "--run-name is longer than 64 characters");
	p->keep = seed_text(arg_value(a, "keep"));
	if (p->keep.n > 1024)
		return gw_diag_set(&a->why, GW_EINVAL, "the patterns of --keep are longer than 1024 characters");
	if (p->keep.n && (p->as_is || p->adapter.n))
		return gw_diag_set(&a->why, GW_EINVAL, "--keep cannot be combined with --as-is or --adapter");
	/* The daemon has another working directory. */
	*path = realpath(folder, NULL);
	if (!*path && errno == EACCES)
		return gw_diag_set(&a->why, GW_EACCESS, "%s: %s", folder, gw_err_text(GW_EACCESS));
	if (!*path)
		return gw_diag_set(&a->why, GW_ENOENT, "%s: no such checkpoint", folder);
	if (strlen(*path) > 1024)
		return gw_diag_set(&a->why, GW_EINVAL, "%s: the path is too long", *path);
	p->path = seed_text(*path);
	return mirror(a, p, mirror_path);
}

static int is_range(const char *text, uint64_t *from, uint64_t *to)
{
	char *end;

	*from = *to = strtoull(text, &end, 10);
	if (!strcmp(end, "-")) {
		*to = INT64_MAX;
		end++;
	} else if (*end == '-') {
		*to = strtoull(end + 1, &end, 10);
	}
	return text[0] >= '0' && text[0] <= '9' && !*end && *from <= *to && *to <= INT64_MAX;
}

int seed_adapter(struct args *a, struct gw_m_ctl_publish *how)
{
	const char *job = getenv("GODWIT_JOB");

	how->adapter = seed_text(arg_value(a, "adapter"));
	if (job)
		how->job = (struct gw_text){job, strnlen(job, 255)};
	how->has_bases = (uint8_t)arg_flag(a, "bases");
	if (arg_flag(a, "adapter") && !gw_name_ok(how->adapter.p, how->adapter.n, GW_ADAPTER_NAME_MAX))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--adapter: a name consists of up to %d letters, digits, '.', '_' and '-'",
				   GW_ADAPTER_NAME_MAX);
	if (how->has_bases && (!how->adapter.n || !is_range(arg_value(a, "bases"), &how->base_from, &how->base_to)))
		return gw_diag_set(&a->why, GW_EINVAL,
				   "--bases needs --adapter and a version range such as 7, 7-12 or 7-");
	return 0;
}

static int show_json(struct args *a, const struct gw_m_ctl_published *p)
{
	char run[33], manifest[65];

	return print_json(
		json_pack("{s:s%, s:s, s:o, s:o, s:b, s:b, s:s, s:o, s:o, s:o, s:o, s:o, s:f, s:I, s:f}", "policy", p->policy.p,
			  p->policy.n, "run", gw_hex(run, p->run, sizeof p->run), "from", json_u64(p->from), "version",
			  json_u64(p->version), "anchor", p->anchor, "already", p->already, "manifest",
			  gw_hex(manifest, p->manifest, sizeof p->manifest), "patch_bytes", json_u64(p->patch_bytes),
			  "object_bytes", json_u64(p->object_bytes), "full_bytes", json_u64(p->full_bytes), "changed",
			  json_u64(p->changed), "elements", json_u64(p->elements), "bits_per_change",
			  p->changed ? 8.0 * (double)p->patch_bytes / (double)p->changed : 0.0, "pieces", (json_int_t)p->pieces,
			  "took_s", (double)p->took_ns / 1e9),
		&a->why);
}

static void show(const struct gw_m_ctl_published *p)
{
	char patch[32], full[32];

	if (p->already) {
		(void)printf("version %llu of %.*s already has exactly this content; nothing was published\n",
			     (unsigned long long)p->version, (int)p->policy.n, p->policy.p);
		return;
	}
	(void)printf("published version %llu of %.*s: ", (unsigned long long)p->version, (int)p->policy.n, p->policy.p);
	(void)human_bytes(patch, p->patch_bytes);
	(void)human_bytes(full, p->full_bytes);
	if (p->anchor)
		(void)printf("an anchor, %s for %s of weights", patch, full);
	else
		(void)printf("%llu of %llu elements changed, a patch of %s", (unsigned long long)p->changed,
			     (unsigned long long)p->elements, patch);
	if (!p->anchor && p->patch_bytes && p->patch_bytes <= p->full_bytes / 2)
		(void)printf(" (1/%.0f of %s)", (double)p->full_bytes / (double)p->patch_bytes, full);
	if (!p->anchor && p->changed)
		(void)printf(", %.2f bits per change", 8.0 * (double)p->patch_bytes / (double)p->changed);
	(void)printf("; %u piece%s, %.2f s\n", p->pieces, plural(p->pieces), (double)p->took_ns / 1e9);
}

static void show_rollback(const struct gw_m_ctl_published *p)
{
	char bytes[32];

	if (p->already)
		(void)printf("version %llu of %.*s is the newest already; nothing was published\n",
			     (unsigned long long)p->version, (int)p->policy.n, p->policy.p);
	else
		(void)printf("rolled %.*s back to version %llu: %s, %.2f s\n"
			     "The islands serve it until the next version is published, so stop a trainer that must go back too.\n",
			     (int)p->policy.n, p->policy.p, (unsigned long long)p->version,
			     human_bytes(bytes, p->object_bytes), (double)p->took_ns / 1e9);
}

static void show_adapter(const struct gw_m_ctl_published *p, const char *name)
{
	char bytes[32];

	if (p->already)
		(void)printf("version %llu of adapter %s already has exactly this content; nothing was published\n",
			     (unsigned long long)p->version, name);
	else
		(void)printf("published version %llu of adapter %s: %s, %.2f s\n", (unsigned long long)p->version, name,
			     human_bytes(bytes, p->patch_bytes), (double)p->took_ns / 1e9);
}

static int ask_publish(struct args *a, struct control *c, const struct gw_msg *request, struct gw_msg *answer)
{
	int err = control_send(c, request, &a->why);

	while (!err && isatty(STDERR_FILENO) && gw_seq_wait(c->fd, 0, REDRAW_MS) == GW_ETIMEOUT)
		follow_publication(arg_value(a, "run"), arg_value(a, "policy"));
	progress_end();
	return err ? err : control_next(c, GW_MSG_ctl_published, -1, answer, &a->why);
}

/* Publishing the same directory again changes nothing, except that an anchor always gets a new version. So a repeated
 * request asks for one only if the newest version is still `*newest`, which the first request notes. */
static int publish_once(struct args *a, struct control *c, struct gw_msg *q, struct gw_msg *r, uint64_t *newest)
{
	struct gw_m_ctl_publish *p = &q->u.ctl_publish;
	int err = 0;

	if (p->anchor && !p->has_version && !(err = seed_state(a, c, r))) {
		p->anchor = *newest == NOT_ASKED || r->u.ctl_seed_state.newest == *newest;
		*newest = r->u.ctl_seed_state.newest;
	}
	if (!err)
		err = ask_publish(a, c, q, r);
	for (int i = 0; err == GW_EAGAIN && (p->run_name.n || p->rewind) && i < NEW_RUN_TRIES; i++) {
		(void)usleep(NEW_RUN_PAUSE_US);
		a->why.text[0] = 0;
		err = ask_publish(a, c, q, r);
	}
	return err;
}

int seed_publish(struct args *a, const char *folder, const struct gw_m_ctl_publish *how)
{
	struct gw_msg q = {.type = GW_MSG_ctl_publish, .u.ctl_publish = *how}, r;
	struct control c;
	char *path = NULL, *mirror_path = NULL;
	int err = request(a, folder, &q.u.ctl_publish, &path, &mirror_path), is_open = 0;
	uint64_t newest = NOT_ASKED;
	unsigned deaths = 0;

	for (int again = !err; again;
	     again = control_await_restart(arg_value(a, "run"), err, &deaths, SEED_RESTART_MS, &a->why)) {
		if (is_open)
			control_close(&c);
		is_open = !(err = control_open(&c, arg_value(a, "run"), &a->why));
		if (is_open)
			err = publish_once(a, &c, &q, &r, &newest);
	}
	if (!err && r.u.ctl_published.note.n)
		(void)fprintf(stderr, "godwit %s: %.*s\n", a->cmd->verb, (int)r.u.ctl_published.note.n, r.u.ctl_published.note.p);
	if (!err && arg_flag(a, "json"))
		err = show_json(a, &r.u.ctl_published);
	else if (!err && how->is_rollback)
		show_rollback(&r.u.ctl_published);
	else if (!err && how->adapter.n)
		show_adapter(&r.u.ctl_published, how->adapter.p);
	else if (!err)
		show(&r.u.ctl_published);
	if (is_open)
		control_close(&c);
	free(path);
	free(mirror_path);
	return err;
}

int seed_recognise(struct args *a, const char *folder, const struct gw_m_ctl_publish *how, enum gw_source_match *match)
{
	struct gw_m_ctl_publish named = *how;
	char *path = NULL, *mirror_path = NULL;
	struct control c;
	struct gw_msg q = {.type = GW_MSG_ctl_recognise}, r;
	int err = request(a, folder, &named, &path, &mirror_path);

	*match = GW_SOURCE_UNKNOWN;
	q.u.ctl_recognise = (struct gw_m_ctl_recognise){named.policy, named.path, named.step, named.adapter, named.version};
	if (!err)
		err = control_open(&c, arg_value(a, "run"), &a->why);
	if (!err) {
		err = control_ask(&c, &q, GW_MSG_ctl_recognised, -1, &r, &a->why);
		if (!err)
			*match = r.u.ctl_recognised.match;
		if (!err && r.u.ctl_recognised.text.n)
			err = gw_diag_set(&a->why, GW_EBASE, "%.*s", (int)r.u.ctl_recognised.text.n, r.u.ctl_recognised.text.p);
		control_close(&c);
	}
	free(path);
	free(mirror_path);
	return err;
}

static int run_publish(struct args *a)
{
	struct gw_m_ctl_publish how = {
		.anchor = (uint8_t)arg_flag(a, "anchor"),
		.has_version = (uint8_t)arg_flag(a, "version"),
		.is_export = (uint8_t)arg_flag(a, "export"),
		.as_is = (uint8_t)arg_flag(a, "as-is"),
		.rewind = (uint8_t)arg_flag(a, "rewind"),
	};
	int err = arg_u64(a, "version", 0, INT64_MAX, &how.version);
	char script[64];

	if (!err)
		err = seed_adapter(a, &how);
	/* A command that was typed leads the foreground job of its terminal. Any other is taken for a script's. */
	if (!how.job.n && !how.adapter.n && tcgetpgrp(STDIN_FILENO) != getpid()) {
		(void)snprintf(script, sizeof script, GW_SCRIPT_NAME_PREFIX "%d-%llu", getppid(),
			       (unsigned long long)gw_process_stat(getppid(), GW_PROCESS_START_TICKS));
		how.job = seed_text(script);
	}
	if (how.rewind && !how.has_version)
		return gw_diag_set(&a->why, GW_EINVAL, "--rewind needs --version, the step from which the trainer resumes");
	if (how.is_export && how.as_is)
		return gw_diag_set(&a->why, GW_EINVAL, "--export and --as-is cannot be combined");
	if (!err)
		err = checkpoint_arguments(a, 0);
	return err ? err : seed_publish(a, a->pos[0], &how);
}

static const struct opt publish_opts[] = {
	SEED_OPTION_POLICY,
	{"version", "N", "version number (default: the next number, or the number stored in a delta directory)"},
	{"run-name", "NAME", "run name; a different name starts a new run"},
	{"rewind", NULL, "the trainer resumes from this --version, so abandon the run's later versions"},
	{"anchor", NULL, "publish the full checkpoint as an anchor, from which new hosts can start"},
	{"export", NULL, "take only the tensors from DIR, and keep the previous version's other files; see `godwit help folders`"},
	{"as-is", NULL, "publish every file unchanged, without converting the tensors or checking them against the previous version"},
	SEED_OPTION_KEEP,
	SEED_OPTION_ADAPTER,
	SEED_OPTION_BASES,
	{"mirror", "DIR", "also write the version to this mirror directory or s3://bucket/prefix; see `godwit help mirror`"},
	{"json", NULL, "print the result as JSON"},
	CONTROL_OPTION_RUN,
	{NULL, NULL, NULL},
};

const struct cmd cmd_seed_publish = {
	"seed publish", "DIR", "publish a checkpoint as the next version of a policy", 1, 1, publish_opts, run_publish,
};
