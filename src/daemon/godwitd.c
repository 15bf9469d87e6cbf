/*
 * godwitd: one host. Without --base a member of a mesh (daemon/core.h); with it an engine alone (daemon/alone.h).
 */
#include <config.h>
#include <errno.h>
#include <getopt.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/publish.h"
#include "base/quiet.h"
#include "base/suggest.h"
#include "base/utf8.h"
#include "config/keys.h"
#include "daemon/alone.h"
#include "daemon/common/bounded.h"
#include "daemon/confine.h"
#include "daemon/control/control.h"
#include "daemon/core.h"
#include "daemon/crash.h"
#include "daemon/publish/release.h"
#include "daemon/state/identity.h"
#include "daemon/state/bootstraps.h"
#include "daemon/state/format.h"
#include "daemon/stopping.h"
#include "daemon/monitor/monitor.h"
#include "daemon/monitor/status_line.h"
#include "daemon/common/trim.h"
#include "io/os/clock.h"
#include "io/os/files/claim.h"
#include "io/os/files/fs_os.h"
#include "io/os/files/fs_waits.h"
#include "io/os/files/lock.h"
#include "io/os/process/log_queue.h"
#include "io/os/process/notify.h"
#include "io/os/process/private.h"
#include "io/os/sockets/socket_file.h"
#include "io/os/threads/background.h"
#include "io/os/threads/thread.h"

enum { SECRET_BYTES = 64 * 1024 }; /* all keys, each in pages of its own */
enum { CONFIG_TEXT_BYTES = 16384 }; /* of ctl_config_text */
enum { RELOADS_MAX = 64 };

/* How long a file system may not answer before the log says so, and a daemon that is ending goes without it. */
#define HUNG_NS 5000000000ull

struct options {
	const char *config, *state, *run, *join, *base;
	uint8_t base_run[16];
	uint64_t base_version;
	int check, print_config, join_only;
};

struct host {
	struct options opt;
	struct gw_config cfg;
	const char *config_file; /* that was read last, or NULL */
	struct gw_workers *config_reader;
	struct gw_periodic fs_observer;
	int has_logged_stall; /* of that thread */
	_Atomic int has_stopped_serving;
	int exit_code; /* from then on */
	struct gw_fs *fs;
	struct gw_loop *loop;
	struct gw_core *core;   /* in a mesh, */
	struct gw_alone *alone; /* or without one */
	struct gw_monitored monitored;
	struct gw_monitor *monitor;
	struct gw_timer watchdog, flush;
	int lock; /* on the state folder, for as long as the process lives */
	struct gw_claim *claim;
	struct gw_stopping stopping;
	char system_name[HOST_NAME_MAX + 1]; /* at the start: a new one is no reason to refuse a reload */
};

/* --- options --- */

static void usage(void)
{
	(void)puts("usage: godwitd [--config FILE] [--join FILE|-] [--state DIR] [--run DIR] [--check]\n"
		   "       godwitd --base DIR [--base-version N] [--base-run HEX] [--state DIR] [--run DIR]\n");
#define GW_OPTION(code, name, arg, help) (void)printf("  %-18s  %s\n", "--" name " " arg, help);
#include "daemon/options.def"
#undef GW_OPTION
}

static int read_u64(const char *text, uint64_t *out)
{
	char *end;

	errno = 0;
	*out = strtoull(text, &end, 10);
	return errno || *end || end == text || text[0] == '-' ? GW_EINVAL : 0;
}

/* getopt has already said what is wrong with the word. */
static int invalid_option(const char *word, const struct option *o, struct gw_diag *why)
{
	char name[64] = "";
	struct gw_suggestion s = {.typed = name};

	for ((void)sscanf(word, "%*[-]%63[^=]", name); o->name; o++)
		gw_suggest(&s, o->name, "--", o->name);
	return gw_diag_set(why, GW_EINVAL, "invalid option%s",
			   s.count && (s.distance || word[1] != '-') ? s.text : "; see `godwitd --help`");
}

static int parse_options(int argc, char **argv, struct options *o, struct gw_diag *why)
{
	static const struct option longs[] = {
#define GW_OPTION(code, name, arg, help) {name, sizeof arg > 1 ? required_argument : no_argument, NULL, code},
#include "daemon/options.def"
		{NULL, 0, NULL, 0},
	};

	for (int c, at = optind; (c = getopt_long(argc, argv, "", longs, NULL)) != -1; at = optind) {
		switch (c) {
		case 'c': o->config = optarg; break;
		case 's': o->state = optarg; break;
		case 'r': o->run = optarg; break;
		case 'j': o->join = optarg; break;
		case 'b': o->base = optarg; break;
		case 'v':
			if (read_u64(optarg, &o->base_version))
				return gw_diag_set(why, GW_EINVAL, "--base-version %s: expected a whole number, such as 0",
						   optarg);
			break;
		case 'u':
			if (gw_unhex(o->base_run, 16, optarg))
				return gw_diag_set(why, GW_EINVAL, "--base-run %s: expected 32 hexadecimal digits",
						   optarg);
			break;
		case 'k': o->check = 1; break;
		case 'o': o->join_only = 1; break;
		case 'p': o->print_config = 1; break;
		case 'h':
			usage();
			exit(0);
		case 'V':
			(void)puts("godwitd " PACKAGE_VERSION);
			exit(0);
		default: return invalid_option(argv[at], longs, why);
		}
	}
	if (o->join_only && !o->join)
		return gw_diag_set(why, GW_EINVAL, "--join-only needs --join");
	if (o->base && o->join)
		return gw_diag_set(why, GW_EINVAL,
				   "--base and --join cannot be combined: --base runs the daemon standalone, without "
				   "a mesh");
	return optind == argc ? 0 : gw_diag_set(why, GW_EINVAL, "unexpected argument %s; see `godwitd --help`",
						argv[optind]);
}

static int take_path(char *out, size_t cap, const char *option, const char *value, struct gw_diag *why)
{
	if (value && strlen(value) >= cap)
		return gw_diag_set(why, GW_EINVAL, "%s %s: the path is too long; use one of at most %zu bytes", option,
				   value, cap - 1);
	if (value)
		(void)snprintf(out, cap, "%s", value);
	return 0;
}

static int load_config(const struct host *h, struct gw_config *cfg, const char **file, struct gw_diag *why)
{
	int err;

	*file = gw_config_file(h->fs, h->opt.config);
	err = gw_config_load(cfg, h->fs, *file, why);
	if (!err && !h->opt.base && gw_config_check_sockets(cfg, why))
		err = gw_diag_wrap(why, GW_ECONFIG, "%s", *file);
	if (!err)
		err = take_path(cfg->host_state, sizeof cfg->host_state, "--state", h->opt.state, why);
	if (!err)
		err = take_path(cfg->host_run, sizeof cfg->host_run, "--run", h->opt.run, why);
	if (!err && !cfg->host_name[0])
		memcpy(cfg->host_name, h->system_name, sizeof h->system_name);
	if (!err && !cfg->host_name[0])
		err = gw_diag_set(why, GW_ECONFIG,
				  "host.name is not set, and the system has no hostname to use instead");
	return err;
}

static int log_level(const char *name)
{
	static const struct {
		const char *name;
		enum gw_log_level level;
	} levels[] = {{"error", GW_LOG_ERR}, {"warning", GW_LOG_WARN}, {"notice", GW_LOG_NOTICE},
		      {"info", GW_LOG_INFO}, {"debug", GW_LOG_DEBUG}};

	for (size_t i = 0; i < sizeof levels / sizeof levels[0]; i++)
		if (!strcmp(levels[i].name, name))
			return (int)levels[i].level;
	return -1;
}

/* Of a configuration that was checked. */
static void setup_log(const struct gw_config *cfg)
{
	int json = !strcmp(cfg->log_form, "json");

	gw_log_setup((enum gw_log_level)log_level(cfg->log_level), json ? GW_LOG_JSON : GW_LOG_TEXT, "godwitd");
}

/* For --check: also the key file, which only publishers read. */
static int check_keys(const struct host *h, struct gw_diag *why)
{
	struct gw_release *release = NULL;
	int err = h->cfg.publish_policy[0] ? gw_trust_init() : 0;

	if (err || !h->cfg.publish_policy[0])
		return err;
	err = gw_release_open(&release, h->fs, &h->cfg, why);
	gw_release_free(release);
	return err ? gw_diag_wrap(why, err, "publish.release_key") : 0;
}

/* --- joining --- */

/* The file of a token that the service manager brings (LoadCredential=godwit.token): it is for a host that is no member yet. */
static const char *brought_token(const struct host *h, char *path, size_t cap)
{
	const char *dir = getenv("CREDENTIALS_DIRECTORY");
	struct gw_stat st;

	if (!dir || h->opt.base || (size_t)snprintf(path, cap, "%s/godwit.token", dir) >= cap || gw_fs_stat(h->fs, path, &st))
		return NULL;
	return path;
}

static int read_token(const struct host *h, uint8_t text[GW_TOKEN_TEXT_MAX + 2], size_t *n, struct gw_diag *why)
{
	uint8_t *p;
	int err;

	if (!strcmp(h->opt.join, "-")) {
		(void)setvbuf(stdin, NULL, _IONBF, 0); /* no copy that nobody wipes */
		*n = fread(text, 1, GW_TOKEN_TEXT_MAX + 1, stdin);
		return ferror(stdin) ? gw_diag_set(why, GW_EIO, "cannot read the token from standard input") : 0;
	}
	if (strstr(h->opt.join, "godwit-join-1:")) /* The message must not repeat it: a token is a secret. */
		return gw_diag_set(why, GW_EINVAL,
				   "--join was given the token itself, but takes a file; save the token in a file, or "
				   "pipe it to --join -");
	err = gw_identity_read_file(h->fs, h->opt.join, GW_TOKEN_TEXT_MAX + 1, &p, n, why);
	if (err)
		return err;
	memcpy(text, p, *n);
	gw_wipe(p, *n);
	free(p);
	return 0;
}

/* A service keeps its command line, so a member may be started with a token that is gone or has ended, or while the hosts
 * that the token names are down. */
static int can_do_without(const struct host *h, int err, const char *token, size_t n)
{
	struct gw_identity id;
	int is_member;

	if (err != GW_EEXPIRED && err != GW_EREVOKED && err != GW_EUNREACH && n)
		return 0;
	if (!gw_identity_has_joined(h->fs, &h->cfg) || gw_identity_load(&id, h->fs, &h->cfg, NULL))
		return 0;
	/* A revocation may have ended only the token, or this host as well. */
	is_member = err != GW_EREVOKED || !gw_identity_confirm(&id, &h->cfg, token, n);
	gw_identity_free(&id);
	return is_member;
}

/* `brought`: the token is one that the service manager brings at every start, and a member takes only its addresses. */
static int join(const struct host *h, int brought, struct gw_diag *why)
{
	uint8_t text[GW_TOKEN_TEXT_MAX + 2];
	const int skip = brought && gw_identity_has_joined(h->fs, &h->cfg);
	size_t n = 0;
	int err = read_token(h, text, &n, why);

	if (!err && !skip)
		err = gw_identity_join(h->fs, &h->cfg, (char *)text, n, why);
	if (err && (skip || can_do_without(h, err, (char *)text, n))) {
		if (!skip)
			GW_LOG(join_skipped, "error", why->text[0] ? why->text : gw_err_text(err), NULL);
		why->text[0] = '\0';
		err = 0;
	}
	if (!err)
		gw_bootstraps_remember(h->fs, &h->cfg, (char *)text, n);
	gw_wipe(text, sizeof text);
	return err ? gw_diag_wrap(why, err, "cannot join the mesh") : 0;
}

/* --- signals --- */

static void on_end(void *ctx, int signo)
{
	struct host *h = ctx;

	gw_stopping_signal(&h->stopping, signo, h->loop, h->core, h->cfg.host_stop_wait);
}

/* --- reloading --- */

static struct gw_control *control_of(const struct host *h)
{
	return h->core ? gw_core_control(h->core) : gw_alone_control(h->alone);
}

/* The first line is "#" and the file. A reload gets no more than that, so that its answer cannot fail. */
static int tell_config(const struct host *h, uint64_t who, int whole, struct gw_diag *why)
{
	struct gw_msg m = {.type = GW_MSG_ctl_config_text};
	const char *file = h->config_file;
	char clean[500];
	struct gw_wr w;
	int err;

	(void)gw_utf8_clean(clean, sizeof clean, file ? file : "");
	gw_wr_init(&w, CONFIG_TEXT_BYTES);
	gw_wr_print(&w, "#%s\n", clean);
	err = whole ? gw_config_write(&h->cfg, &w) : w.err;
	if (!err && !gw_utf8_ok(w.p, w.n))
		err = gw_diag_set(why, GW_EUNSUP, "a configuration value is not valid UTF-8");
	m.u.ctl_config_text.text = (struct gw_text){(const char *)w.p, w.n};
	if (!err)
		gw_control_send(control_of(h), who, &m);
	gw_wr_free(&w);
	return err;
}

struct reload {
	struct gw_job job;
	struct host *host;
	uint64_t who; /* asked for it, or 0 after a signal */
	struct gw_config next;
	const char *file;
	struct gw_diag why;
};

static int read_config(struct gw_job *job, unsigned worker)
{
	struct reload *r = (struct reload *)(void *)job;

	(void)worker;
	return load_config(r->host, &r->next, &r->file, &r->why);
}

static void apply_config(struct gw_job *job, int err)
{
	struct reload *r = (struct reload *)(void *)job;
	struct host *h = r->host;

	if (!err)
		err = gw_config_reload(&h->cfg, &r->next, &r->why);
	if (err) {
		GW_LOG(config_refused, "error", r->why.text[0] ? r->why.text : gw_err_text(err), NULL);
	} else {
		h->config_file = r->file;
		setup_log(&h->cfg);
		if (h->core)
			gw_core_reconfigured(h->core);
		GW_LOG(config_reloaded, NULL);
		err = r->who ? tell_config(h, r->who, 0, &r->why) : 0;
	}
	(void)gw_notify("READY=1");
	if (err && r->who)
		gw_control_reply(control_of(h), r->who, err, r->why.text[0] ? r->why.text : gw_err_text(err));
	free(r);
}

static int reload(struct host *h, uint64_t who)
{
	struct reload *r = calloc(1, sizeof *r);
	char line[64];
	int err;

	if (!r)
		return GW_ENOMEM;
	r->job = (struct gw_job){.work = read_config, .done = apply_config};
	r->host = h;
	r->who = who;
	(void)snprintf(line, sizeof line, "RELOADING=1\nMONOTONIC_USEC=%llu", (unsigned long long)(gw_clock_mono_ns() / 1000));
	(void)gw_notify(line);
	err = h->config_reader ? 0 : gw_workers_new(&h->config_reader, h->loop, 1, RELOADS_MAX, &r->why);
	if (!err)
		err = gw_workers_submit(h->config_reader, &r->job);
	if (err)
		apply_config(&r->job, err);
	return 0;
}

static void on_reload(void *ctx, int signo)
{
	struct host *h = ctx;

	(void)signo;
	if (!h->has_stopped_serving)
		(void)reload(h, 0); /* the log has the outcome */
}

static int on_request(void *ctx, uint64_t who, const struct gw_msg *m)
{
	struct host *h = ctx;
	struct gw_diag why = {""};
	int err;

	if (m->type == GW_MSG_ctl_leave && m->u.ctl_leave.stops_host)
		on_end(ctx, 0);
	if (m->type != GW_MSG_ctl_config)
		return GW_EUNKNOWN;
	/* `godwit up` would otherwise take a daemon that is draining for one that stays. */
	if (m->u.ctl_config.reload && (h->stopping.phase != GW_STAYS || h->has_stopped_serving))
		err = gw_diag_set(&why, GW_ESTATE, "the daemon is stopping; start it again when it has ended");
	else
		err = m->u.ctl_config.reload ? reload(h, who) : tell_config(h, who, 1, &why);
	if (err)
		gw_control_reply(control_of(h), who, err, why.text[0] ? why.text : gw_err_text(err));
	return 0;
}

/* --- file systems that do not answer --- */

/* The threads that wait cannot be joined. What they have not finished is repaired as after a kill. */
static _Noreturn void end_without_waiting(const struct host *h)
{
	static const char *const sockets[] = {"control.sock", "godwitd.sock", "publish.sock"};
	char path[PATH_MAX];

	gw_crash_close_record();
	gw_log_queue_drain();
	gw_socket_files_give_up();
	/* After a start that failed, they may be another daemon's. */
	for (size_t i = 0; (h->core || h->alone) && i < sizeof sockets / sizeof *sockets; i++) {
		(void)snprintf(path, sizeof path, "%s/%s", h->cfg.host_run, sockets[i]);
		(void)gw_fs_unlink(h->fs, path);
	}
	_exit(h->exit_code);
}

/* It has a thread of its own, so that the log also names what the event loop or the start is waiting for. */
static void observe_file_systems(void *ctx)
{
	char text[GW_FS_WAITS_TEXT_BYTES];
	struct host *h = ctx;
	int is_hung;

	gw_fs_waits_observe();
	is_hung = gw_fs_waits_longest_ns(text) >= HUNG_NS;
	if (is_hung && !h->has_logged_stall)
		GW_LOG(file_system_stalled, "error", text, NULL);
	h->has_logged_stall = is_hung;
	if (is_hung && h->has_stopped_serving)
		end_without_waiting(h);
}

/* --- start and end --- */

/* The folders above it that are missing. */
static int make_parents(struct gw_fs *fs, const char *key, const char path[GW_CONFIG_TEXT_MAX], struct gw_diag *why)
{
	char above[GW_CONFIG_TEXT_MAX] = "";
	struct gw_stat st;
	int err = 0;

	for (size_t i = 0; !err && path[i]; i++) {
		if (i && path[i] == '/' && gw_fs_stat(fs, above, &st) == GW_ENOENT)
			err = gw_publish_folder(fs, above, why);
		above[i] = path[i];
	}
	return err ? gw_diag_wrap(why, err, "%s", key) : 0;
}

/* Two daemons on one state folder would sweep away what the other is making. */
static int take_state(struct host *h, struct gw_diag *why)
{
	char claim[GW_CONFIG_TEXT_MAX + sizeof "/claim"];
	struct gw_diag cause = {""};
	int err = make_parents(h->fs, "host.state", h->cfg.host_state, why);

	if (!err)
		err = make_parents(h->fs, "host.run", h->cfg.host_run, why);
	if (!err)
		err = gw_publish_folder(h->fs, h->cfg.host_state, why);
	if (!err)
		err = gw_lock_folder(h->cfg.host_state, &h->lock, why);
	if (err)
		return err;
	(void)snprintf(claim, sizeof claim, "%s/claim", h->cfg.host_state);
	err = gw_claim_take(&h->claim, claim, &cause);
	if (err == GW_ESTATE)
		return gw_diag_set(why, err,
				   "%s is in use by another process (%s); stop that process, or choose another "
				   "directory with --state or host.state", h->cfg.host_state, cause.text);
	return err ? gw_diag_set(why, err, "%s", cause.text) : 0;
}

/* The loop turns: said at half the time that the service manager allows. */
static void watchdog(void *ctx)
{
	struct host *h = ctx;
	uint64_t within = gw_notify_watchdog_ns();

	(void)gw_notify("WATCHDOG=1");
	(void)gw_timer_set(h->loop, &h->watchdog, gw_loop_now_ns(h->loop) + within / 2);
}

static void flush_log(void *ctx)
{
	struct host *h = ctx;

	gw_log_flush();
	(void)gw_timer_set(h->loop, &h->flush, gw_loop_now_ns(h->loop) + GW_QUIET_NS);
}

static int start(struct host *h, struct gw_diag *why)
{
	struct gw_alone_config alone = {.fs = h->fs, .cfg = &h->cfg, .base = h->opt.base, .base_version = h->opt.base_version};
	const struct gw_exits *exits = NULL;
	int err = gw_trust_init();
	char path[PATH_MAX];

	if (!err)
		err = take_state(h, why);
	if (!err)
		gw_format_mark(h->fs, h->cfg.host_state);
	if (!err)
		exits = gw_crash_open_record(h->fs, h->cfg.host_state);
	if (!err && !h->opt.join)
		h->opt.join = brought_token(h, path, sizeof path);
	if (!err && h->opt.join)
		err = join(h, h->opt.join == path, why);
	if (err || h->opt.join_only)
		return err;
	err = gw_loop_new(&h->loop, why);
	if (!err)
		err = gw_loop_signal(h->loop, SIGTERM, on_end, h);
	if (!err)
		err = gw_loop_signal(h->loop, SIGINT, on_end, h);
	if (!err)
		err = gw_loop_signal(h->loop, SIGHUP, on_reload, h);
	if (err)
		return err;
	alone.loop = h->loop;
	memcpy(alone.base_run, h->opt.base_run, sizeof alone.base_run);
	if (h->opt.base)
		return gw_alone_start(&h->alone, &alone, why);
	err = gw_core_start(&h->core, h->loop, h->fs, &h->cfg, why);
	if (err)
		return err;
	gw_core_report_exits(h->core, exits);
	h->monitored = gw_core_monitored(h->core);
	return gw_monitor_new(&h->monitor, &h->monitored, why);
}

/* Keys lie in locked memory, as far as there is any. */
static void check_locking(void)
{
	if (gw_private_memory(SECRET_BYTES))
		GW_LOG(memory_not_locked, "remedy", "set LimitMEMLOCK=1M in the systemd unit, or run ulimit -l 1024",
		       NULL);
}

/* From here on; nothing from outside was read yet. */
static void confine(const struct gw_config *cfg)
{
	struct gw_diag why = {""};

	if (cfg->host_seccomp && gw_confine(&why))
		GW_LOG(seccomp_missing, "error", why.text, NULL);
}

/* As many descriptors as may be: a peer has some, and an engine's GPU memory one an allocation, until it is opened. */
static void raise_descriptors(void)
{
	struct rlimit l;

	if (getrlimit(RLIMIT_NOFILE, &l))
		return;
	l.rlim_cur = l.rlim_max;
	(void)setrlimit(RLIMIT_NOFILE, &l);
}

int main(int argc, char **argv)
{
	static struct host h;
	struct gw_diag why = {""};
	int err = parse_options(argc, argv, &h.opt, &why);

	gw_private_process(); /* it will hold keys */
	gw_log_setup(GW_LOG_INFO, GW_LOG_TEXT, "godwitd");
	if (getenv("GODWIT_LOG_FILE"))
		gw_log_show_times();
	gw_crash_catch();
	h.fs = gw_fs_os();
	if (err) {
		(void)fprintf(stderr, "godwitd: %s\n", why.text);
		return 2;
	}
	if (h.opt.print_config)
		return gw_config_print(stdout) ? 1 : 0;
	(void)gethostname(h.system_name, sizeof h.system_name);
	h.system_name[GW_NAME_MAX] = 0; /* Linux allows one byte more than a member record */
	err = load_config(&h, &h.cfg, &h.config_file, &why);
	if (!err)
		err = gw_format_check(h.fs, h.cfg.host_state, &why);
	if (!err && h.opt.check)
		err = check_keys(&h, &why);
	if (err) {
		(void)fprintf(stderr, "godwitd: %s\n", why.text[0] ? why.text : gw_err_text(err));
		return 7;
	}
	if (h.opt.check)
		return printf("%s: good\n", h.config_file ? h.config_file :
			      "no configuration file, so the defaults apply") < 0;
	setup_log(&h.cfg);
	umask(h.cfg.serve_group ? 0027 : 0077);
	tzset(); /* Otherwise the first date that is formatted would read files. */
	gw_trim_setup(h.cfg.limits_workers ? (unsigned)h.cfg.limits_workers : gw_thread_cpus());
	raise_descriptors();
	check_locking();
	(void)signal(SIGPIPE, SIG_IGN);
	confine(&h.cfg);
	gw_fs_waits_enable(h.cfg.host_state);
	err = gw_log_queue_start(getenv("GODWIT_LOG_FILE"));
	if (!err)
		err = gw_periodic_start(&h.fs_observer, "gw-fs-observer", GW_FS_WAITS_TICK_MS, observe_file_systems, &h);
	if (!err)
		err = start(&h, &why);
	if (!err)
		err = gw_bounded_begin();
	if (err) {
		GW_LOG(start_failed, "error", why.text[0] ? why.text : gw_err_text(err), NULL);
	} else if (!h.opt.join_only) {
		gw_control_first(control_of(&h), on_request, &h);
		(void)gw_notify("READY=1");
		h.watchdog = (struct gw_timer){.fire = watchdog, .ctx = &h};
		if (gw_notify_watchdog_ns())
			watchdog(&h);
		h.flush = (struct gw_timer){.fire = flush_log, .ctx = &h};
		flush_log(&h);
		GW_LOG(ready, "host", h.cfg.host_name, "state", h.cfg.host_state, NULL);
		if (h.core)
			gw_status_line_begin(&h.monitored);
		err = gw_loop_run(h.loop);
		if (err < 0) {
			GW_LOG(loop_failed, "error", gw_err_text(err), NULL);
			gw_abort("the event loop failed");
		}
	}
	h.exit_code = err > 0 ? 1 : gw_err_exit_code(err); /* a part that stopped the loop said why */
	h.has_stopped_serving = 1;
	gw_bounded_end();
	gw_workers_free(h.config_reader);
	gw_monitor_free(h.monitor);
	gw_core_stop(h.core);
	gw_alone_stop(h.alone);
	if (h.loop)
		gw_loop_free(h.loop);
	gw_periodic_stop(&h.fs_observer);
	gw_crash_close_record();
	gw_claim_release(h.claim);
	gw_log_flush();
	gw_log_queue_drain();
	return h.exit_code;
}
