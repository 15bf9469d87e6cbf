/* What the Python package does for the commands: it runs some of them, and finds Hugging Face models. */
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tools/cli/host/host.h"
#include "weights/checkpoint.h"

enum { NOT_RUN = 127 };

/*
 * This does what `python -m MODULE` does, with two differences. It does not search the current directory, where
 * anything named godwit would hide the package, and it says what to do if the package is missing.
 */
static const char start_module[] =
	"import importlib, sys\n"
	"sys.path[:] = filter(None, sys.path)\n"
	"verb, package = sys.argv.pop(1), sys.argv.pop(1)\n"
	"try:\n"
	"    main = importlib.import_module(f'{package}.__main__').main\n"
	"except KeyboardInterrupt:\n"
	"    sys.exit(130)\n"
	"except ImportError as error:\n"
	"    sys.exit('godwit %s: %s cannot import the Python package godwit (%s); install it with '\n"
	"             '`pip install ./contrib/python` in the source directory of Godwit, or set GODWIT_PYTHON to a '\n"
	"             'Python that has it' % (verb, sys.executable, error))\n"
	"sys.exit(main())\n";

/* The result is valid only until the environment changes. */
static const char *lookup_python(void)
{
	const char *chosen = getenv("GODWIT_PYTHON");

	return chosen && chosen[0] ? chosen : "python3";
}

int python_take_over(struct args *a, const char *package, const char *option)
{
	char self[PATH_MAX] = "";
	const char *python = lookup_python();
	const char *first[] = {python, "-B", "-c", start_module, a->cmd->verb, package, self, option}, **argv;
	const size_t n = sizeof first / sizeof first[0];
	int err;

	if (readlink("/proc/self/exe", self, sizeof self - 1) < 0)
		return gw_diag_set(&a->why, GW_EIO,
				   "cannot read /proc/self/exe: %s; this command needs /proc to be mounted",
				   strerror(errno));
	argv = calloc(n + a->count + 1, sizeof *argv);
	if (!argv)
		return GW_ENOMEM;
	memcpy(argv, first, sizeof first);
	memcpy(argv + n, a->pos, a->count * sizeof *argv);
	(void)execvp(python, (char *const *)argv);
	err = gw_diag_set(&a->why, GW_EIO,
			  "cannot run %s: %s; set GODWIT_PYTHON to a Python that has the package godwit", python,
			  strerror(errno));
	free(argv);
	return err;
}

/* It prints the directory, or else the reason. The current directory might hide the package. */
static const char resolve_name[] =
	"import os, sys\n"
	"sys.path[:] = filter(None, sys.path)\n"
	"answer = os.fdopen(os.dup(1), 'w', errors='surrogateescape')\n"
	"os.dup2(2, 1)\n"
	"try:\n"
	"    from godwit.hub import resolve\n"
	"    print(resolve(sys.argv[1]), end='', file=answer, flush=True)\n"
	"except KeyboardInterrupt:\n"
	"    sys.exit(130)\n"
	"except Exception as error:\n"
	"    hint = '%s is not a checkpoint directory, and Hugging Face models cannot be looked up: %s; '\\\n"
	"           'set GODWIT_PYTHON to a Python that has it' % (sys.argv[1], error)\n"
	"    print(hint if isinstance(error, ImportError) else error, end='', file=answer, flush=True)\n"
	"    sys.exit(1)\n";

static int ask_python(struct args *a, const char *given, int is_offline, char out[PATH_MAX])
{
	int ends[2], status = 0;
	size_t n = 0;
	ssize_t got;
	pid_t pid;

	if (pipe2(ends, O_CLOEXEC))
		return gw_diag_set(&a->why, GW_EIO, "cannot start a process: %s", strerror(errno));
	(void)fflush(NULL);
	pid = fork();
	if (!pid) {
		if (dup2(ends[1], STDOUT_FILENO) >= 0 && (!is_offline || !setenv("HF_HUB_OFFLINE", "1", 1)))
			(void)execlp(lookup_python(), lookup_python(), "-B", "-c", resolve_name, given, (char *)NULL);
		_exit(NOT_RUN);
	}
	(void)close(ends[1]);
	while ((got = read(ends[0], out + n, PATH_MAX - 1 - n)) > 0)
		n += (size_t)got;
	out[n] = 0;
	(void)close(ends[0]);
	if (pid > 0 && waitpid(pid, &status, 0) == pid && !status)
		return 0;
	if (n)
		return gw_diag_set(&a->why, GW_ENOENT, "%s", out);
	return gw_diag_set(&a->why, GW_ENOENT,
			   "%s is not a checkpoint directory, and %s, which looks for Hugging Face models, %s", given,
			   lookup_python(),
			   WIFEXITED(status) && WEXITSTATUS(status) == NOT_RUN ? "cannot be run; set GODWIT_PYTHON"
									       : "has failed");
}

static int is_model_in_cache(struct args *a, const char *path)
{
	char snapshots[PATH_MAX];
	struct gw_checkpoint *c;

	if (access(host_path(snapshots, path, "snapshots"), F_OK))
		return 0;
	if (gw_checkpoint_open_model(&c, a->fs, path, &(struct gw_diag){""}))
		return 1;
	gw_checkpoint_close(c);
	return 0;
}

int checkpoint_find(struct args *a, const char **path, int is_surely_model)
{
	static struct gw_arena found = {.max = SIZE_MAX};
	const char *given = *path;
	const size_t owner = strcspn(given, "/@");
	const char *rest = given + owner + (given[owner] == '/');
	const int is_name = (isalnum((unsigned char)given[0]) || given[0] == '_') && rest[strcspn(rest, "/@")] != '/' &&
			    access(given, F_OK) && errno == ENOENT;
	char text[PATH_MAX];
	int may_be_typo, err;

	if (!is_name && !is_model_in_cache(a, given))
		return 0;
	(void)snprintf(text, sizeof text, "%.*s", (int)owner, given);
	may_be_typo = is_name && !is_surely_model && !strchr(given, '@') && (!rest[0] || !access(text, F_OK));
	err = ask_python(a, given, may_be_typo, text);
	if (err && may_be_typo) {
		a->why.text[0] = 0;
		(void)gw_diag_set(&a->why, err,
				  "%s: No such file or directory; to download a Hugging Face model of that name, "
				  "write %s@main",
				  given, given);
	}
	return err ? err : (*path = gw_arena_copy(&found, text, strlen(text))) ? 0 : GW_ENOMEM;
}

int checkpoint_option(struct args *a, const char *name)
{
	const char *path = arg_value(a, name);
	const int err = path && path[0] ? checkpoint_find(a, &path, 0) : 0;

	(void)arg_set(a, name, path);
	return err;
}

int checkpoint_arguments(struct args *a, unsigned first)
{
	int err = 0;

	for (unsigned i = first; !err && i < a->count; i++)
		err = checkpoint_find(a, (const char **)(void *)&a->pos[i], 0);
	return err;
}
