/* How vLLM and SGLang were started, by their command lines; contrib/engines/README says why each flag matters. */
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/publish.h"
#include "tools/cli/doctor/doctor.h"
#include "tools/cli/host/host.h"

static const char reloads[] = "it reloads each version from disk by itself";
static const char needs_disk[] = "it follows versions only if python3 -m godwit_engines.disk runs beside it";

/* An engine is not patched in place with these flags, unless they have a usual value. The rows follow not_in_place()
 * of both adapters, and not_in_step() of SGLang's. */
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
	struct gw_config_gates gates;
	uint8_t has_process[GW_CONFIG_GATES_MAX]; /* An engine was started with the port of that gate's engine. */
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

/* Writes the socket that the engine attaches to, and returns whether its command line names one. */
static int find_socket(const struct engine *e, char path[PATH_MAX])
{
	const char *text = value_of(&e->argv, "--model-loader-extra-config");
	json_t *extra = text ? json_loads(text, 0, NULL) : NULL;
	const char *named = json_string_value(json_object_get(extra, "socket"));
	const int is_named = named != NULL;

	(void)snprintf(path, PATH_MAX, "%s", named ? named : CONTROL_RUN_DEFAULT "/godwitd.sock");
	json_decref(extra);
	return is_named;
}

static int is_our_socket(const struct engine *e, const char *path)
{
	char ours[PATH_MAX];
	struct stat a, b;

	if (!strcmp(path, host_path(ours, e->d->cfg.host_run, "godwitd.sock")))
		return 1;
	return !stat(path, &a) && !stat(ours, &b) && a.st_dev == b.st_dev && a.st_ino == b.st_ino;
}

/* Returns the gate whose engine has the port of this one's command line, or -1. */
static int find_gate(const struct engine *e)
{
	const char *port = value_of(&e->argv, "--port");

	for (uint32_t i = 0; port && i < e->gates.n; i++)
		if (port_of(e->gates.engine[i]) == strtoul(port, NULL, 10))
			return (int)i;
	return -1;
}

/* A machine may have several islands, each with a daemon. An engine behind one of our gates is ours, even if it has
 * been given the socket of another. A daemon without a mesh is no island, and takes every engine for its own. */
static int is_of_another_host(const struct engine *e)
{
	char path[PATH_MAX], *slash;
	struct stat st;

	(void)find_socket(e, path);
	if (e->d->alone || is_our_socket(e, path) || find_gate(e) >= 0)
		return 0;
	if (!stat(path, &st) && S_ISSOCK(st.st_mode))
		return 1;
	slash = strrchr(path, '/');
	if (slash)
		*slash = 0;
	return slash && serve_runs(path, 0); /* Its daemon is down at the moment. */
}

static void check_socket(const struct engine *e)
{
	char path[PATH_MAX];

	if (!find_socket(e, path) && !strcmp(e->kind, "sglang"))
		doctor_found(e->d, FINDING_engine_flag_missing,
			     "sglang (process %s) has no \"socket\" in --model-loader-extra-config", e->pid);
	else if (!is_our_socket(e, path))
		doctor_found(e->d, FINDING_engine_socket,
			     "%s (process %s) is configured with a socket that is not this daemon's",
			     e->kind, e->pid);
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
	int gate;

	if (pid[strspn(pid, "0123456789")])
		return 0;
	e->pid = pid;
	e->argv.n = doctor_system_file(e->d, e->argv.p, sizeof e->argv.p, "proc/%s/cmdline", pid);
	if (!(e->kind = kind_of(&e->argv)) || is_of_another_host(e))
		return 0;
	gate = find_gate(e);
	if (gate >= 0)
		e->has_process[gate] = 1;
	e->env.n = doctor_system_file(e->d, e->env.p, sizeof e->env.p, "proc/%s/environ", pid);
	check_flags(e);
	check_socket(e);
	if (e->d->cfg.gate_listen[0])
		check_gate(e);
	if (json_array_size(e->d->checks) == before)
		doctor_fine(e->d, "%s (process %s) has the right flags", e->kind, pid);
	return 0;
}

/* An engine listens only when it has loaded its model, and `godwit serve` starts it only when there is a version. */
static void report_closed_port(const struct engine *e, uint32_t gate)
{
	const char *address = e->gates.engine[gate];

	if (serve_runs(e->d->cfg.host_run, gate))
		doctor_found(e->d, FINDING_engine_starting, "`godwit serve` is starting the engine at %s", address);
	else if (e->has_process[gate])
		doctor_found(e->d, FINDING_engine_starting, "the engine runs, but is not listening at %s yet", address);
	else
		doctor_found(e->d, FINDING_engine_unreachable, "nothing is listening at %s", address);
}

static void check_servers(const struct engine *e)
{
	struct knock knocks[GW_CONFIG_GATES_MAX] = {0};

	for (uint32_t i = 0; i < e->gates.n; i++)
		memcpy(knocks[i].address, e->gates.engine[i], sizeof e->gates.engine[i]);
	doctor_knock(knocks, e->gates.n, "");
	for (uint32_t i = 0; i < e->gates.n; i++)
		if (!knocks[i].open)
			report_closed_port(e, i);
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
	(void)gw_config_gates(&e.gates, &d->cfg, NULL);
	(void)gw_fs_list(d->a->fs, proc, look_at, &e);
	if (json_array_size(d->checks) == before && serve_runs(d->cfg.host_run, 0))
		doctor_fine(d, "`godwit serve` runs, and sets the engine's flags");
	else if (json_array_size(d->checks) == before)
		doctor_found(d, FINDING_engine_unseen,
			     "found no vLLM or SGLang process of this host, so no engine flags were checked");
	check_servers(&e);
}
