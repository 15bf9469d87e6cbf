/* How vLLM and SGLang were started, by their command lines; contrib/engines/README says why each flag matters. */
#include <string.h>

#include "base/publish.h"
#include "tools/cli/doctor/doctor.h"

static const char reloads[] = "it reloads each version from disk by itself";
static const char needs_disk[] = "it follows versions only if python3 -m godwit_engines.disk runs beside it";

/* An engine is not patched in place with these flags, unless they have a usual value. The rows follow refuse_unknown()
 * of both adapters, and _IN_STEP of SGLang's. */
static const struct setting {
	const char *kind, *flag, *usual[2], *consequence;
} settings[] = {
	{"vllm", "--enable-sleep-mode", {NULL}, reloads},
	{"vllm", "--enable-eplb", {NULL}, reloads},
	{"vllm", "--enable-elastic-ep", {NULL}, reloads},
	{"vllm", "--offload-backend", {"auto", "none"}, reloads},
	{"vllm", "--cpu-offload-gb", {"0"}, reloads},
	{"vllm", "--offload-group-size", {"0"}, reloads},
	{"sglang", "--enable-memory-saver", {NULL}, reloads},
	{"sglang", "--enable-eplb", {NULL}, reloads},
	{"sglang", "--elastic-ep-backend", {NULL}, reloads},
	{"sglang", "--init-expert-location", {"trivial"}, reloads},
	{"sglang", "--ep-num-redundant-experts", {"0"}, reloads},
	{"sglang", "--cpu-offload-gb", {"0"}, reloads},
	{"sglang", "--offload-group-size", {"-1"}, reloads},
	{"sglang", "--weight-cache-mode", {"off"}, reloads},
	{"sglang", "--enable-dp-attention-local-control-broadcast", {NULL}, needs_disk},
};

/* Each ends with a NUL. */
struct words {
	char p[128 << 10];
	size_t n;
};

struct engine {
	struct doctor *d;
	const char *kind, *pid;
	struct words argv, env;
};

/* Of "NAME=VALUE" or "NAME VALUE", the last; NULL where NAME is not there. Flags may be spelled with '_'. */
static const char *value_of(const struct words *w, const char *name)
{
	const char *found = NULL;

	for (const char *p = w->p; p < w->p + w->n; p += strlen(p) + 1) {
		size_t i = 0;

		while (name[i] && (p[i] == name[i] || (p[i] == '_' && name[i] == '-')))
			i++;
		if (!name[i] && (!p[i] || p[i] == '='))
			found = p + i < w->p + w->n ? p + i + 1 : "";
	}
	return found;
}

static const char *kind_of(const struct words *w)
{
	const char *before = "";

	for (const char *p = w->p; p < w->p + w->n; before = gw_path_base(p), p += strlen(p) + 1) {
		int module = !strcmp(before, "-m"), serve = !strcmp(p, "serve");

		if ((serve && !strcmp(before, "vllm")) || (module && !strncmp(p, "vllm.entrypoints.", 17)))
			return "vllm";
		if ((serve && !strcmp(before, "sglang")) || (module && !strcmp(p, "sglang.launch_server")))
			return "sglang";
	}
	return NULL;
}

static void check_load_format(const struct engine *e)
{
	const char *format = value_of(&e->argv, "--load-format");

	if (!format || strcmp(format, "godwit"))
		doctor_found(e->d, FINDING_engine_flag_missing,
			     "vllm (process %s) was started without --load-format=godwit", e->pid);
}

static void check_socket(const struct engine *e)
{
	const char *text = value_of(&e->argv, "--model-loader-extra-config");
	json_t *extra = text ? json_loads(text, 0, NULL) : NULL;
	const char *named = json_string_value(json_object_get(extra, "socket"));
	char ours[PATH_MAX];

	(void)snprintf(ours, sizeof ours, "%s/godwitd.sock", e->d->cfg.host_run);
	if (!named && !strcmp(e->kind, "sglang"))
		doctor_found(e->d, FINDING_engine_flag_missing,
			     "sglang (process %s) has no \"socket\" in --model-loader-extra-config", e->pid);
	else if (strcmp(named ? named : CONTROL_RUN_DEFAULT "/godwitd.sock", ours))
		doctor_found(e->d, FINDING_engine_socket,
			     "%s (process %s) is configured with a socket that is not this daemon's",
			     e->kind, e->pid);
	json_decref(extra);
}

static int is_usual(const struct setting *s, const char *value)
{
	return (s->usual[0] && !strcmp(value, s->usual[0])) || (s->usual[1] && !strcmp(value, s->usual[1]));
}

static void check_flags(const struct engine *e)
{
	if (!strcmp(e->kind, "vllm"))
		check_load_format(e);
	for (size_t i = 0; i < sizeof settings / sizeof settings[0]; i++) {
		const struct setting *s = &settings[i];
		const char *value = strcmp(s->kind, e->kind) ? NULL : value_of(&e->argv, s->flag);

		if (value && !is_usual(s, value))
			doctor_found(e->d, FINDING_engine_flag_refused,
				     "%s (process %s) cannot be patched in place because of %s, so %s", e->kind, e->pid, s->flag,
				     s->consequence);
	}
}

static void check_gate(const struct engine *e)
{
	if (strcmp(e->d->cfg.gate_kind, e->kind))
		doctor_found(e->d, FINDING_engine_kind, "process %s is %s, but gate.kind is %s", e->pid, e->kind,
			     e->d->cfg.gate_kind);
	if (!e->d->cfg.gate_engine_key_file[0] &&
	    (value_of(&e->argv, "--api-key") || value_of(&e->argv, "--admin-api-key") || value_of(&e->env, "VLLM_API_KEY")))
		doctor_found(e->d, FINDING_engine_key, "%s (process %s) requires an API key", e->kind, e->pid);
}

static int look_at(void *ctx, const char *pid)
{
	struct engine *e = ctx;
	size_t before = json_array_size(e->d->checks);

	if (pid[strspn(pid, "0123456789")])
		return 0;
	e->pid = pid;
	e->argv.n = doctor_system_file(e->d, e->argv.p, sizeof e->argv.p, "proc/%s/cmdline", pid);
	if (!(e->kind = kind_of(&e->argv)))
		return 0;
	e->env.n = doctor_system_file(e->d, e->env.p, sizeof e->env.p, "proc/%s/environ", pid);
	check_flags(e);
	check_socket(e);
	if (e->d->cfg.gate_listen[0])
		check_gate(e);
	if (json_array_size(e->d->checks) == before)
		doctor_fine(e->d, "%s (process %s) has the right flags", e->kind, pid);
	return 0;
}

static void check_servers(struct doctor *d)
{
	struct knock knocks[GW_CONFIG_GATES_MAX] = {0};
	struct gw_config_gates gates;

	(void)gw_config_gates(&gates, &d->cfg, NULL);
	for (uint32_t i = 0; i < gates.n; i++)
		memcpy(knocks[i].address, gates.engine[i], sizeof gates.engine[i]);
	doctor_knock(knocks, gates.n, "");
	for (uint32_t i = 0; i < gates.n; i++)
		if (!knocks[i].open)
			doctor_found(d, FINDING_engine_unreachable, "nothing is listening at %s", gates.engine[i]);
}

void doctor_engines(struct doctor *d)
{
	size_t before = json_array_size(d->checks);
	struct engine e = {.d = d};
	char proc[PATH_MAX];

	if (!d->cfg.serve_policy[0] && !d->alone) {
		doctor_fine(d, "this host serves no policy");
		return;
	}
	(void)snprintf(proc, sizeof proc, "%s/proc", arg_flag(d->a, "system") ? arg_value(d->a, "system") : "");
	(void)gw_fs_list(d->a->fs, proc, look_at, &e);
	if (json_array_size(d->checks) == before)
		doctor_found(d, FINDING_engine_unseen,
			     "found no vLLM or SGLang process, so no engine flags were checked");
	check_servers(d);
}
