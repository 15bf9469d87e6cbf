#include "tools/cli/host/engine.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/num.h"
#include "base/stall.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"
#include "tools/cli/keys/records.h"

#define EXTRA "--model-loader-extra-config"
#define LOAD_FORMAT "--load-format"
#define MIXED_EXPERTS "--enable-mixed-moe-lora-format"
#define RUNTIME_LORA "VLLM_ALLOW_RUNTIME_LORA_UPDATING"

enum { POLL_MS = 50, STOP_MS = 30000, NO_ENGINE = 3, NO_PLUGIN = 4, NO_STREAMS = 5, OLD_PLUGIN = 6, NOT_RUN = 127 };

static const struct engine_kind {
	const char *name, *module, *before_model, *plugins, *load_format;
} kinds[] = {
	{"vllm", "vllm.entrypoints.cli.main", "serve", "vllm.general_plugins", "godwit"},
	{"sglang", "sglang.launch_server", "--model-path", "sglang.srt.plugins", NULL},
};

/* It imports neither the engine nor torch, which would take many seconds. */
static const char check_installed[] = "import importlib.metadata as m, importlib.util as u, sys\n"
				      "if not u.find_spec(sys.argv[1]): sys.exit(3)\n"
				      "if not m.entry_points(group=sys.argv[2], name='godwit'): sys.exit(4)\n"
				      "if not u.find_spec('godwit_engines'): sys.exit(5)\n"
				      "if not u.find_spec('godwit_engines.base'): sys.exit(6)";

/* Both engines read the file with PyYAML. It is still passed on, so that their own rules apply to it. */
static const char print_file_options[] = "import json, sys, yaml\n"
					 "sys.tracebacklimit = 0\n"
					 "options = dict(yaml.safe_load(open(sys.argv[1], 'rb')) or {})\n"
					 "text = lambda v: json.dumps(v) if isinstance(v, dict) else str(v)\n"
					 "print(json.dumps({f'--{k}'.replace('_', '-'): text(v) for k, v in "
					 "options.items() if v is not False and v != []}))";

static const char *python(void)
{
	const char *named = getenv("GODWIT_PYTHON");

	return named && named[0] ? named : "python3";
}

/* Returns what follows the name in "--name" or "--name=VALUE", or NULL. vLLM also takes '_' for '-'. */
static const char *after_name(const char *word, const char *name)
{
	for (; *name; name++, word++)
		if (*word != *name && (*word != '_' || *name != '-'))
			return NULL;
	return !*word || *word == '=' ? word : NULL;
}

const char *engine_option(const struct engine *e, const char *name)
{
	const char *found = json_string_value(json_object_get(e->file_options, name));

	for (unsigned i = 1; i < e->a->count; i++) {
		const char *rest = after_name(e->a->pos[i], name);

		if (rest)
			found = *rest ? rest + 1 : i + 1 < e->a->count ? e->a->pos[i + 1] : "";
	}
	return found;
}

static int is_vllm(const struct engine *e)
{
	return !strcmp(e->kind->name, "vllm");
}

static void add(struct engine *e, const char *word)
{
	(void)json_array_append_new(e->words, json_string_nocheck(word));
}

static void add_default(struct engine *e, const char *name, const char *value)
{
	if (!value || engine_option(e, name))
		return;
	add(e, name);
	add(e, value);
}

static void begin(struct engine *e, const char *option, const char *program)
{
	(void)json_array_clear(e->words);
	add(e, python());
	add(e, option);
	add(e, program);
}

static void exec_words(const struct engine *e)
{
	char **argv = calloc(json_array_size(e->words) + 1, sizeof *argv);

	for (size_t i = 0; argv && i < json_array_size(e->words); i++)
		argv[i] = strdup(json_string_value(json_array_get(e->words, i)));
	(void)signal(SIGPIPE, SIG_DFL);
	bypass_proxies();
	if (argv && argv[0])
		(void)execvp(argv[0], argv);
	_exit(NOT_RUN);
}

/* The engine gets a process group of its own, so that all of its workers can be ended with it. */
static int spawn(struct engine *e, int out, int errors, const char *earlier_error)
{
	const pid_t parent = getpid();
	pid_t pid;

	(void)fflush(NULL);
	pid = fork();
	if (pid < 0)
		return gw_diag_set(&e->a->why, GW_ENOMEM, "cannot start a process: %s", strerror(errno));
	(void)setpgid(pid, pid);
	if (!pid) {
		int in = open("/dev/null", O_RDONLY | O_CLOEXEC);

		(void)signal(SIGTERM, SIG_DFL);
		(void)setenv("PYTHONUNBUFFERED", "1", 0);
		if (e->is_streamed) /* Its load includes the download. `godwit serve` notices if that hangs. */
			(void)setenv("VLLM_ENGINE_READY_TIMEOUT_S", "604800", 0);
		if (earlier_error)
			(void)setenv("GODWIT_UNWATCHED", earlier_error, 1);
		if (in < 0 || dup2(in, STDIN_FILENO) < 0 || dup2(out, STDOUT_FILENO) < 0 ||
		    dup2(errors, STDERR_FILENO) < 0)
			_exit(NOT_RUN);
		if (hiding_apply(&e->hiding)) {
			(void)dprintf(STDERR_FILENO, "Error: cannot hide the host's keys from the engine: %s\n",
				      strerror(errno));
			_exit(NOT_RUN);
		}
		if (prctl(PR_SET_PDEATHSIG, SIGTERM) || getppid() != parent)
			_exit(NOT_RUN);
		exec_words(e);
	}
	e->pid = pid;
	return 0;
}

int engine_start(struct engine *e, const char *earlier_error)
{
	int fds[2], err = engine_output_open(&e->output, fds);

	if (err)
		return err;
	err = spawn(e, fds[0], fds[1], earlier_error);
	engine_output_start(&e->output);
	(void)close(fds[0]);
	(void)close(fds[1]);
	return err;
}

int engine_has_ended(struct engine *e, int *status)
{
	siginfo_t info = {0};

	/* The leader is not reaped before the rest is killed, so its id cannot have been given to another group. */
	if (waitid(P_PID, (id_t)e->pid, &info, WEXITED | WNOHANG | WNOWAIT) || !info.si_pid)
		return 0;
	(void)kill(-e->pid, SIGKILL);
	(void)waitpid(e->pid, NULL, 0);
	engine_output_close(&e->output);
	e->pid = 0;
	*status = info.si_code == CLD_EXITED ? info.si_status : 128 + info.si_status;
	return 1;
}

static uint64_t seconds_or(const char *text, uint64_t default_ns)
{
	const double seconds = text ? strtod(text, NULL) : 0;

	return seconds > 0 ? (uint64_t)((seconds < 1e8 ? seconds : 1e8) * 1e9) : default_ns;
}

uint64_t engine_own_limit_ns(const struct engine *e, int is_starting)
{
	const char *step =
		is_vllm(e) ? getenv("VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS") : engine_option(e, "--watchdog-timeout");
	const char *start = getenv(is_vllm(e) ? "VLLM_ENGINE_READY_TIMEOUT_S" : "SGLANG_WARMUP_TIMEOUT");

	return gw_max_u64(seconds_or(step, GW_ENGINE_STEP_NS),
			  is_starting ? seconds_or(start, 2 * GW_ENGINE_STEP_NS) : 0);
}

void engine_kill(struct engine *e)
{
	if (e->pid)
		(void)kill(-e->pid, SIGKILL);
}

void engine_stop(struct engine *e)
{
	int status;

	if (e->pid) {
		(void)kill(e->pid, SIGTERM);
		(void)kill(-e->pid, SIGCONT); /* A stopped process would not act on it. */
	}
	for (int waited = 0; e->pid && !engine_has_ended(e, &status); waited += POLL_MS) {
		if (waited >= STOP_MS || ending_is_urgent())
			engine_kill(e);
		(void)poll(NULL, 0, POLL_MS);
	}
}

/* vLLM would share a port with another vLLM of the same user, and the gate would then reach either. */
int engine_check_port(struct engine *e, const char *address)
{
	if (port_of(address) && !port_is_free(port_of(address)))
		return gw_diag_set(&e->a->why, GW_EEXIST,
				   "another program listens at the engine's port %u; stop it, or give another --port",
				   port_of(address));
	return 0;
}

static int run_words(struct engine *e, int out, int *status)
{
	const int err = spawn(e, out, STDERR_FILENO, NULL);

	while (!err && !engine_has_ended(e, status))
		(void)poll(NULL, 0, POLL_MS);
	return err;
}

static int check_python(struct engine *e)
{
	struct gw_diag *why = &e->a->why;
	int status = 0, err;

	begin(e, "-c", check_installed);
	add(e, e->kind->name);
	add(e, e->kind->plugins);
	err = run_words(e, STDOUT_FILENO, &status);
	e->can_stream = !status;
	if (status == NO_STREAMS) /* Another package has registered the plugin. */
		return err;
	/* Its notices have no codes, so an engine that ignores weights would be started again unwatched, and would
	 * serve. */
	if (status == OLD_PLUGIN)
		return gw_diag_set(
			why, GW_EVERSION,
			"Godwit's plugin for %s is older than 0.6.0; upgrade godwit in that Python's environment",
			python());
	if (status == NO_ENGINE || status == NO_PLUGIN)
		return gw_diag_set(why, GW_ENOENT,
				   "%s is not installed for %s; install %s and godwit in one virtual environment, and "
				   "run its godwit command",
				   status == NO_ENGINE ? e->kind->name : "Godwit's plugin", python(), e->kind->name);
	return status ? gw_diag_set(why, GW_ENOENT,
				    "cannot run %s; set GODWIT_PYTHON to the engine's Python, 3.10 or later", python())
		      : err;
}

/* A file is often shared with runs that do not use Godwit, so a format that cannot read the mesh's files is no error.
 */
static void drop_unfit_load_format(struct engine *e, const char *file)
{
	static const char *const fit[] = {"auto",	    "safetensors",     "hf",	       "godwit",
					  "runai_streamer", "fastsafetensors", "instanttensor"};
	const char *format = json_string_value(json_object_get(e->file_options, LOAD_FORMAT));

	for (size_t i = 0; format && i < sizeof fit / sizeof fit[0]; i++)
		if (!strcasecmp(format, fit[i]))
			return;
	if (e->kind->load_format && !json_object_del(e->file_options, LOAD_FORMAT))
		(void)fprintf(stderr, "godwit: load-format in %s is not used, because the model comes from the mesh\n",
			      file);
}

static int read_file_options(struct engine *e, const char *file)
{
	static const char *const ours[] = {"--model", "--model-path"};
	const int out = memfd_create("options", MFD_CLOEXEC);
	int status = 0;

	if (out < 0)
		return GW_ENOMEM;
	begin(e, "-c", print_file_options);
	add(e, file);
	if (!run_words(e, out, &status) && !status && !lseek(out, 0, SEEK_SET))
		e->file_options = json_loadfd(out, 0, NULL);
	(void)close(out);
	if (!e->file_options)
		return gw_diag_set(&e->a->why, GW_EINVAL, "--config %s: expected a YAML file with the engine's options",
				   file);
	drop_unfit_load_format(e, file);
	for (size_t i = 0; i < sizeof ours / sizeof ours[0]; i++)
		if (!json_object_del(e->file_options, ours[i]))
			(void)fprintf(stderr, "godwit: %s in %s is not used, because the model comes from the mesh\n",
				      ours[i] + 2, file);
	return 0;
}

/* vLLM also takes a member as "--option.KEY VALUE" or "--option.KEY=VALUE". Returns where the key begins, or NULL. */
static const char *extra_key(const char *word)
{
	char name[sizeof EXTRA];

	(void)snprintf(name, sizeof name, "%.*s", (int)strlen(EXTRA), word);
	return after_name(name, EXTRA) && word[strlen(EXTRA)] == '.' ? word + sizeof EXTRA : NULL;
}

static json_t *own_extra(const struct engine *e)
{
	const char *given = engine_option(e, EXTRA);
	json_t *extra = given ? json_loads(given, 0, NULL) : json_object();

	for (unsigned i = 1; i < e->a->count; i++) {
		const char *key = extra_key(e->a->pos[i]), *text;
		char name[64];
		json_t *value;

		if (!key)
			continue;
		(void)snprintf(name, sizeof name, "%.*s", (int)strcspn(key, "="), key);
		text = strchr(key, '=') ? strchr(key, '=') + 1 : i + 1 < e->a->count ? e->a->pos[i + 1] : "";
		value = json_loads(text, JSON_DECODE_ANY, NULL);
		(void)json_object_set_new(extra, name, value ? value : json_string(text));
	}
	return extra;
}

const char *engine_own_loader(const struct engine *e)
{
	static const char *const usual[] = {"auto", "safetensors", "hf", "godwit"};
	const char *format = engine_option(e, LOAD_FORMAT);

	for (size_t i = 0; format && i < sizeof usual / sizeof usual[0]; i++)
		if (!strcasecmp(format, usual[i]))
			return NULL;
	return format;
}

static int check_arguments(const struct engine *e)
{
	const char *port = engine_option(e, "--port");
	struct gw_diag *why = &e->a->why;
	json_t *extra = own_extra(e);
	const int is_object = json_is_object(extra);
	uint64_t number;

	json_decref(extra);
	if ((e->a->count > 1 && e->a->pos[1][0] != '-') || engine_option(e, "--model") ||
	    engine_option(e, "--model-path"))
		return gw_diag_set(why, GW_EINVAL,
				   "do not name a model, because it comes from the mesh; --served-model-name sets its "
				   "name in requests");
	if (engine_own_loader(e) && !strcmp(engine_own_loader(e), "dummy"))
		return gw_diag_set(why, GW_EINVAL, "--load-format dummy loads no weights; leave it out");
	if (port && (port[strspn(port, "0123456789")] || gw_config_number(GW_TYPE_U64, port, &number) || !number ||
		     number > 65535))
		return gw_diag_set(why, GW_EINVAL, "--port %s: expected a number from 1 to 65535", port);
	if (engine_option(e, "--gate") || engine_option(e, "--name") || engine_option(e, "--run"))
		return gw_diag_set(why, GW_EINVAL,
				   "put --gate, --name and --run before \"%s\"; all that follows it goes to the engine",
				   e->kind->name);
	return is_object ? 0 : gw_diag_set(why, GW_EINVAL, EXTRA " must be a JSON object");
}

/* vLLM has short names for some options. Returns 0 if neither name is given. */
static long number_option(const struct engine *e, const char *name, const char *vllm_short_name)
{
	const char *value = engine_option(e, name);

	if (!value && is_vllm(e))
		value = engine_option(e, vllm_short_name);
	return value ? strtol(value, NULL, 10) : 0;
}

/* With these options vLLM runs an HTTP server on every host. */
static int balances_outside(const struct engine *e)
{
	static const char *const names[] = {"--data-parallel-rank",	 "-dpn", "--data-parallel-external-lb", "-dpe",
					    "--data-parallel-hybrid-lb", "-dph"};

	for (size_t i = 0; is_vllm(e) && i < sizeof names / sizeof names[0]; i++)
		if (engine_option(e, names[i]))
			return 1;
	return 0;
}

static void find_place(struct engine *e)
{
	const long replicas = number_option(e, "--data-parallel-size", "-dp"),
		   replicas_here = number_option(e, "--data-parallel-size-local", "-dpl");

	e->is_headless = (is_vllm(e) && engine_option(e, "--headless")) ||
			 (number_option(e, "--node-rank", "-r") > 0 && !balances_outside(e));
	e->spans_hosts = e->is_headless || number_option(e, "--nnodes", "-n") > 1 ||
			 (replicas_here > 0 && replicas_here < replicas);
}

static uint64_t parallel_size(const struct engine *e, const char *const names[3])
{
	for (int i = 0; i < 3; i++) {
		const char *value = names[i] ? engine_option(e, names[i]) : NULL;

		if (value && strtol(value, NULL, 10) > 0)
			return gw_min_u64(strtoul(value, NULL, 10), 1 << 12);
	}
	return 1;
}

/* vLLM's data parallel ranks share their experts, which are nearly all of such a model. Only the option for expert
 * parallelism shows that there are any. In SGLang, such ranks are among those of tensor parallelism. */
struct engine_needs engine_needs(const struct engine *e)
{
	static const char *const tensor[2][3] = {{"--tensor-parallel-size", "--tp-size", "--tp"},
						 {"--tensor-parallel-size", "-tp"}},
				 *const pipeline[2][3] = {{"--pipeline-parallel-size", "--pp-size"},
							  {"--pipeline-parallel-size", "-pp"}},
				 *const data[3] = {"--data-parallel-size", "-dp"};
	const int shares_experts =
		is_vllm(e) && (engine_option(e, "--enable-expert-parallel") || engine_option(e, "-ep"));

	return (struct engine_needs){e->kind->name, parallel_size(e, tensor[is_vllm(e)]) *
							    parallel_size(e, pipeline[is_vllm(e)]) *
							    (shares_experts ? parallel_size(e, data) : 1)};
}

/* NIXL compares the servers' paths, SGLang without mmap reads its files itself, and any option may name CURRENT. */
static int needs_directory(const struct engine *e)
{
	char *file_options = json_dumps(e->file_options, 0);
	int names_current = file_options && strstr(file_options, "/CURRENT");

	free(file_options);
	for (unsigned i = 1; i < e->a->count; i++)
		names_current |= strstr(e->a->pos[i], "/CURRENT") != NULL;
	return names_current || engine_option(e, "--kv-transfer-config") ||
	       engine_option(e, "--weight-loader-disable-mmap");
}

int engine_open(struct engine *e, struct args *a)
{
	int err;

	*e = (struct engine){.a = a, .words = json_array()};
	for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++)
		if (!strcmp(kinds[i].name, a->pos[0]))
			e->kind = &kinds[i];
	if (!e->kind)
		return gw_diag_set(&a->why, GW_EINVAL, "%s: expected vllm or sglang", a->pos[0]);
	err = e->words ? check_arguments(e) : GW_ENOMEM;
	if (!err)
		err = check_python(e);
	if (!err && engine_option(e, "--config"))
		err = read_file_options(e, engine_option(e, "--config"));
	if (!err && e->file_options)
		err = check_arguments(e);
	find_place(e);
	e->can_stream &= !needs_directory(e);
	if (!err && (engine_option(e, "--help") || engine_option(e, "-h"))) {
		begin(e, "-m", e->kind->module);
		if (e->kind->before_model[0] != '-')
			add(e, e->kind->before_model);
		for (unsigned i = 1; i < a->count; i++)
			add(e, a->pos[i]);
		exec_words(e);
	}
	return err;
}

void engine_close(struct engine *e)
{
	engine_stop(e);
	engine_output_close(&e->output);
	hiding_close(&e->hiding);
	json_decref(e->file_options);
	json_decref(e->words);
}

/* vLLM refuses to start with the variable if it has several API servers, as data parallelism has by default. The gate
 * keeps an adapter's last version beside the next, and TRL checks that there is room for both. */
static void allow_vllm_adapters(struct engine *e)
{
	if (number_option(e, "--api-server-count", "-asc") > 1 || number_option(e, "--data-parallel-size", "-dp") > 1) {
		if (!getenv(RUNTIME_LORA) && !e->is_headless)
			(void)fprintf(stderr, "godwit: published adapters need " RUNTIME_LORA
					      "=1, which is not set with data parallelism or several API servers\n");
		return;
	}
	(void)setenv(RUNTIME_LORA, "1", 0);
	if (!engine_option(e, "--max-cpu-loras"))
		add_default(e, "--max-loras", "2");
	/* Most models need this for experts as PEFT saves them. It has no effect on a dense one. */
	if (!engine_option(e, MIXED_EXPERTS) && !engine_option(e, "--no-enable-mixed-moe-lora-format") &&
	    !engine_option(e, "--enable-moe-shared-loras"))
		add(e, MIXED_EXPERTS);
}

/* SGLang itself asks for --max-lora-rank, for which no default can be right. */
static void allow_sglang_adapters(struct engine *e, const struct gw_config *c)
{
	if (!engine_option(e, "--lora-paths"))
		add_default(e, "--lora-target-modules", "all");
	if (!e->is_headless && (!engine_option(e, "--admin-api-key") || !c->gate_engine_key_file[0]))
		(void)fprintf(stderr, "godwit: from release 1.0 on, SGLang loads published adapters only if it has an "
				      "--admin-api-key, and gate.engine_key_file holds that key\n");
}

/* CUDA's first user runs the setuid program nvidia-modprobe, which cannot gain its rights in a confined process. */
static void make_cuda_devices(struct engine *e)
{
	int status;

	if (access("/proc/driver/nvidia", F_OK) || !access("/dev/nvidia-uvm", F_OK))
		return;
	begin(e, "-c",
	      "import contextlib, ctypes\n"
	      "with contextlib.suppress(OSError): ctypes.CDLL('libcuda.so.1').cuInit(0)");
	(void)run_words(e, STDOUT_FILENO, &status);
}

static int is_switched_on(const char *variable)
{
	const char *value = getenv(variable);

	return value && value[0] && strcmp(value, "0") != 0 && strcasecmp(value, "false") != 0;
}

/* The plugin keeps other users from the port (port_guard.py), and the kernel keeps the engine from the keys. */
static void isolate(struct engine *e, const struct gw_config *c, const char *address)
{
	const int is_first = !e->hiding.cfg;
	const int shares_memory = engine_option(e, "--kv-transfer-config") || engine_option(e, "--disaggregation-mode");
	const char *rust_server = is_vllm(e) ? "VLLM_USE_RUST_FRONTEND" : "SGLANG_RUST_SERVER", *exposure;
	char users[48], port[16];

	(void)snprintf(users, sizeof users, "0,%u,%u", geteuid(), e->daemon_user);
	(void)setenv("GODWIT_ENGINE_USERS", users, 1);
	(void)snprintf(port, sizeof port, "%u", port_of(address));
	(void)setenv("GODWIT_ENGINE_PORT", port, 1);
	if (is_first && is_switched_on(rust_server))
		(void)fprintf(stderr, "godwit: with %s, every user of this machine can call the engine's port\n",
			      rust_server);
	hiding_close(&e->hiding);
	make_cuda_devices(e);
	exposure = hiding_plan(&e->hiding, e->a, c, e->daemon_user, shares_memory);
	if (exposure && exposure != e->exposure)
		(void)fprintf(stderr,
			      "godwit: the engine can read this user's keys, because %s; to prevent that, run the "
			      "daemon as a service, and the engine as another user\n",
			      exposure);
	e->exposure = exposure;
}

int engine_prepare(struct engine *e, const struct gw_config *c, const char *checkpoint, const char *address)
{
	char socket[PATH_MAX], host[GW_CONFIG_TEXT_MAX], *text;
	json_t *extra = own_extra(e);

	(void)json_object_set_new(extra, "socket", json_string(host_path(socket, c->host_run, "godwitd.sock")));
	if (strchr(c->gate_engine, ','))
		(void)json_object_set_new(extra, "address", json_string(address));
	/* vLLM takes the plugin as its load format, and the plugin then calls the user's. */
	if (e->kind->load_format && engine_own_loader(e))
		(void)json_object_set_new(extra, "load_format", json_string(engine_own_loader(e)));
	text = json_dumps(extra, JSON_COMPACT);
	json_decref(extra);
	if (!text)
		return GW_ENOMEM;
	isolate(e, c, address);
	begin(e, "-m", e->kind->module);
	add(e, e->kind->before_model);
	add(e, checkpoint);
	add(e, EXTRA);
	add(e, text);
	free(text);
	if (e->kind->load_format) {
		add(e, LOAD_FORMAT);
		add(e, e->kind->load_format);
	}
	add_default(e, "--served-model-name", served_model_name(e->a->fs, c, &(struct declared_precisions){0}));
	if (engine_option(e, "--enable-lora") && is_vllm(e))
		allow_vllm_adapters(e);
	else if (engine_option(e, "--enable-lora"))
		allow_sglang_adapters(e, c);
	if (e->is_headless) {
		if (is_vllm(e) && !engine_option(e, "--headless"))
			add(e, "--headless");
	} else if (!strncmp(address, "unix:", strlen("unix:"))) {
		add_default(e, "--uds", address + strlen("unix:"));
	} else {
		(void)host_of(host, address + (address[0] == '['));
		host[strcspn(host, "]")] = 0;
		add_default(e, "--host", host);
		add_default(e, "--port", strrchr(address, ':') + 1);
	}
	for (unsigned i = 1; i < e->a->count; i++) {
		if (after_name(e->a->pos[i], EXTRA) || extra_key(e->a->pos[i]) ||
		    (e->kind->load_format && after_name(e->a->pos[i], LOAD_FORMAT)))
			i += !strchr(e->a->pos[i], '=');
		else if (!after_name(e->a->pos[i], "--config") || !strchr(e->a->pos[i], '='))
			add(e, e->a->pos[i]);
		else { /* Both engines ignore the file unless it is a word of its own. */
			add(e, "--config");
			add(e, strchr(e->a->pos[i], '=') + 1);
		}
	}
	return 0;
}
