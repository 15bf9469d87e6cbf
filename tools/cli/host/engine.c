#include "tools/cli/host/engine.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tools/cli/host/ending.h"
#include "tools/cli/host/host.h"

#define EXTRA "--model-loader-extra-config"

enum { POLL_MS = 50, STOP_MS = 30000, NO_ENGINE = 3, NO_PLUGIN = 4, NOT_RUN = 127 };

static const struct engine_kind {
	const char *name, *module, *before_model, *plugins, *load_format;
} kinds[] = {
	{"vllm", "vllm.entrypoints.cli.main", "serve", "vllm.general_plugins", "godwit"},
	{"sglang", "sglang.launch_server", "--model-path", "sglang.srt.plugins", NULL},
};

/* It imports neither package, which would take many seconds. */
static const char check_installed[] =
	"import importlib.metadata as m, importlib.util as u, sys\n"
	"sys.exit(3 if not u.find_spec(sys.argv[1]) else 0 if m.entry_points(group=sys.argv[2], name='godwit') else 4)";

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
	const char *found = NULL;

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
int engine_start(struct engine *e)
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
		if (in < 0 || dup2(in, STDIN_FILENO) < 0 || prctl(PR_SET_PDEATHSIG, SIGTERM) || getppid() != parent)
			_exit(NOT_RUN);
		exec_words(e);
	}
	e->pid = pid;
	return 0;
}

int engine_has_ended(struct engine *e, int *status)
{
	siginfo_t info = {0};

	/* The leader is not reaped before the rest is killed, so its id cannot have been given to another group. */
	if (waitid(P_PID, (id_t)e->pid, &info, WEXITED | WNOHANG | WNOWAIT) || !info.si_pid)
		return 0;
	(void)kill(-e->pid, SIGKILL);
	(void)waitpid(e->pid, NULL, 0);
	e->pid = 0;
	*status = info.si_code == CLD_EXITED ? info.si_status : 128 + info.si_status;
	return 1;
}

/* proc_pid_stat(5) numbers the fields. The second is the name, which may contain spaces. */
uint64_t engine_ticks(const struct engine *e)
{
	enum { GROUP = 5, USER_TIME = 14, SYSTEM_TIME = 15 };
	DIR *all = opendir("/proc");
	uint64_t ticks = 0;

	for (const struct dirent *entry; all && (entry = readdir(all));) {
		char text[PROCESS_STAT_BYTES], *at = process_stat((pid_t)strtol(entry->d_name, NULL, 10), text);
		uint64_t fields[SYSTEM_TIME + 1] = {0};

		for (int i = 4; at && i <= SYSTEM_TIME; i++)
			fields[i] = strtoull(at + 1, &at, 10);
		ticks += fields[GROUP] == (uint64_t)e->pid ? fields[USER_TIME] + fields[SYSTEM_TIME] : 0;
	}
	if (all)
		(void)closedir(all);
	return ticks;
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

static int check_python(struct engine *e)
{
	struct gw_diag *why = &e->a->why;
	int status = 0, err;

	begin(e, "-c", check_installed);
	add(e, e->kind->name);
	add(e, e->kind->plugins);
	err = engine_start(e);
	while (!err && !engine_has_ended(e, &status))
		(void)poll(NULL, 0, POLL_MS);
	if (status == NO_ENGINE || status == NO_PLUGIN)
		return gw_diag_set(why, GW_ENOENT,
				   "%s is not installed for %s; install %s and godwit in one virtual environment, and "
				   "run its godwit command",
				   status == NO_ENGINE ? e->kind->name : "Godwit's plugin", python(), e->kind->name);
	return status ? gw_diag_set(why, GW_ENOENT,
				    "cannot run %s; set GODWIT_PYTHON to the engine's Python, 3.10 or later", python())
		      : err;
}

static json_t *own_extra(const struct engine *e)
{
	const char *given = engine_option(e, EXTRA);

	return given ? json_loads(given, 0, NULL) : json_object();
}

static int check_arguments(const struct engine *e)
{
	const char *format = engine_option(e, "--load-format"), *port = engine_option(e, "--port");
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
	if (format && e->kind->load_format && strcmp(format, e->kind->load_format) != 0)
		return gw_diag_set(why, GW_EINVAL, "leave out --load-format, because Godwit's plugin loads the model");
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

int engine_open(struct engine *e, struct args *a)
{
	int err;

	*e = (struct engine){.a = a, .words = json_array()};
	for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++)
		if (!strcmp(kinds[i].name, a->pos[0]))
			e->kind = &kinds[i];
	if (!e->kind)
		return gw_diag_set(&a->why, GW_EINVAL, "%s: expected vllm or sglang", a->pos[0]);
	find_place(e);
	err = e->words ? check_arguments(e) : GW_ENOMEM;
	if (!err)
		err = check_python(e);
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
	json_decref(e->words);
}

int engine_prepare(struct engine *e, const struct gw_config *c, const char *checkpoint, const char *address)
{
	char socket[PATH_MAX], host[GW_CONFIG_TEXT_MAX], *text;
	json_t *extra = own_extra(e);

	(void)json_object_set_new(extra, "socket", json_string(host_path(socket, c->host_run, "godwitd.sock")));
	if (strchr(c->gate_engine, ','))
		(void)json_object_set_new(extra, "address", json_string(address));
	text = json_dumps(extra, JSON_COMPACT);
	json_decref(extra);
	if (!text)
		return GW_ENOMEM;
	begin(e, "-m", e->kind->module);
	add(e, e->kind->before_model);
	add(e, checkpoint);
	add(e, EXTRA);
	add(e, text);
	free(text);
	add_default(e, "--load-format", e->kind->load_format);
	add_default(e, "--served-model-name", c->serve_policy);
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
		const char *rest = after_name(e->a->pos[i], EXTRA);

		if (rest)
			i += !*rest;
		else
			add(e, e->a->pos[i]);
	}
	return 0;
}
