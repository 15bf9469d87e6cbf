/* A host that `godwit up` keeps: its files, its configuration, and its daemon. */
#ifndef GW_TOOLS_HOST_H
#define GW_TOOLS_HOST_H

#include <sys/types.h>

#include "base/num.h"
#include "config/keys.h"
#include "io/os/files/claim.h"
#include "io/os/files/home.h"
#include "tools/cli/cmd.h"
#include "tools/cli/status/base_status.h"
#include "trust/token.h"

struct declared_precisions;

enum { RESERVED_PORTS_MAX = 64 };

struct host {
	struct args *a;
	char name[GW_HOME_NAME];
	char dir[PATH_MAX], config[PATH_MAX], log[PATH_MAX], keys[PATH_MAX];
	char secrets[PATH_MAX]; /* the directory of its keys and tokens, which is usually `dir` */
	struct gw_wr saved;	/* the file as it was opened; empty for a new host */
	struct gw_wr text;	/* with the changes since */
	struct gw_config cfg;	/* what `text` says */
	int lock;
	int reserved[RESERVED_PORTS_MAX]; /* the descriptors that keep other commands from choosing its ports */
	unsigned reserved_count;
	/* The HOST of --cluster, or empty. */
	char cluster[GW_CONFIG_TEXT_MAX];
	/* A daemon that is started with a token exits after it has joined. */
	int joins_only;
	int upgrades;		/* A daemon is restarted if another program has been installed since it started. */
	struct gw_claim *claim; /* does the work of `lock` between machines */
};

/* --- files and configuration (host.c) --- */

/* Reads the configuration if there is one. host_close() is needed after an error too. */
int host_open(struct host *h, struct args *a, const char *name);
/* The same, for changing it: waits until no other command changes this host, and calls host_tighten(). */
int host_open_locked(struct host *h, struct args *a, const char *name);
void host_close(struct host *h);
int host_is_new(const struct host *h);
/* Writes DIR/NAME and returns it. A path that is too long comes out empty, so that nothing is found there. */
const char *host_path(char out[PATH_MAX], const char *dir, const char *name);
/* Changes a key in h->text and h->cfg, unless it already has that value. */
int host_set(struct host *h, unsigned key, const char *fmt, ...) __attribute__((format(printf, 3, 4)));
#define HOST_SET(h, key, ...) host_set(h, GW_CONFIG_KEY_##key, __VA_ARGS__)
const char *host_certificate(const struct host *h, char out[PATH_MAX]);
/* Sets the name and the directories of a new host. */
int host_begin(struct host *h);
int host_make_state(struct host *h);
/* Sockets need a short path. If the host's own directory is too deep, they go into this directory in /tmp. */
void host_short_run(const struct host *h, char out[PATH_MAX]);
/* Checks h->text and writes it to the file. */
int host_save(struct host *h);
/* Puts back the file as it was opened. */
int host_restore(struct host *h);
/* Keeps the hosts that a command without --name means: the only one, or else those with default names on this machine.
 */
void host_keep_defaults(struct gw_home_hosts *hosts);
int host_is_listed(unsigned filter, const char *name);
/* Returns GW_ENOENT, with a message, if this user has no such host. */
int host_check_name(struct args *a, const char *name);
/* Fails with a message that lists the hosts, for a verb that cannot tell which one is meant. */
int host_ambiguous(struct args *a, const struct gw_home_hosts *hosts, const char *remedy);

/* Deletes a file or a whole directory, and follows no link (cmd_remove.c). */
int host_delete_path(struct args *a, const char *path);

/* --- secrets (secrets.c) --- */

#define SECRETS_PREFIX ".godwit-keys-"

/* Moves h->secrets if a new host's files cannot be private. */
int secrets_place(struct host *h);

/* Takes back the access to the host's secrets that a mount has given to the group (permissions.c). `state` is the
 * configured state directory, or NULL for a new host. */
void host_tighten(const struct host *h, const char *state);

/* --- meshes (meshes.c) --- */

#define CHOOSE_BY_NAME "choose a host with --name"

/* Reads the root record with which the host has joined. */
int host_read_root(const struct host *h, struct gw_root *out);
/* Reads the newest one that it knows. There is no message for an error. */
int host_current_root(struct gw_fs *fs, const struct gw_config *c, struct gw_root *out);
/* Adds a notice to the state of a host whose daemon does not run. */
int host_store_notice(struct host *h, struct gw_bytes bytes);
/* Returns the name that all precisions of serve.policy share. It points into `c` or `all`. */
const char *served_model_name(struct gw_fs *fs, const struct gw_config *c, struct declared_precisions *all);
/* Whether any root record that the host has seen lists this key. */
int host_knows_key(const struct host *h, const uint8_t pk[32]);
/* Fails if the hosts belong to several meshes, and names one host of each. */
int hosts_check_one_mesh(struct args *a, const struct gw_home_hosts *hosts, const char *remedy);
/* Keeps that host, and the others of its mesh. */
void hosts_keep_mesh_of(struct args *a, struct gw_home_hosts *hosts, const char *name);

/* --- precisions (precisions.c) --- */

/* Makes the root record agree with publish.precisions, if this host has the mesh's keys. */
int precisions_declare(struct host *h);

/* --- the trainer's host, seen from a new one (probe.c) --- */

/* Whether a join socket answers at one of the token's addresses. If none does, `why` has an address and the cause. */
int trainer_answers(const struct gw_token *token, struct gw_diag *why);

/* --- ports (ports.c) --- */

/* Returns the port of HOST:PORT, or 0. */
unsigned port_of(const char *address);
/* Writes the HOST of HOST:PORT and returns it. */
const char *host_of(char out[GW_CONFIG_TEXT_MAX], const char *address);
int is_loopback(const char *host);
/* Adds loopback to no_proxy in the environment, for an engine that calls its own server, as SGLang does to warm up. */
void bypass_proxies(void);
int port_is_free(unsigned port);
/* Finds the first of `first`, `first + step` and so on that begins `count` ports that are free, and that none of this
 * user's other hosts is configured with. They are reserved until host_close(). */
int ports_choose(struct host *h, unsigned first, unsigned step, unsigned count, unsigned *out);
/* Reserves the configured ports too, because they are free while the daemon restarts. */
void ports_reserve(struct host *h);

/* --- the options of `godwit up` for addresses (listeners.c) --- */

/* `fallback` is the address of a new host that is given none. */
int configure_network(struct host *h, const char *fallback);
int configure_cluster(struct host *h);
int configure_pool(struct host *h);
/* Makes a token for a gate beyond loopback that would otherwise admit no other machine. */
int configure_gate_token(struct host *h);
/* Writes the file for GODWIT_CLUSTER. The path is empty unless the host has been given --cluster (cluster.c). */
int cluster_write(struct host *h, char path[PATH_MAX]);
/* Sets h->cluster from that file, if there is one. */
void cluster_recall(struct host *h);

/* --- a serving host's base (base.c) --- */

/* Finds the directory that --base names, and downloads a Hugging Face model if necessary. It is "" for none. */
int base_resolve(struct args *a, char path[PATH_MAX]);
int base_configure(struct host *h, const char *path);
/* Waits briefly until the daemon knows its base and the space that it needs. Fails if the disk is too small. */
int base_await(struct host *h, struct base_status *out);

/* --- commands in Python (python.c) --- */

/* Becomes the package's __main__, with this program's path, `option` and the verb's arguments. `option` may be NULL for
 * a verb without arguments. It returns only with an error. */
int python_take_over(struct args *a, const char *package, const char *option);

/* --- relays (relays.c) --- */

/* Makes a key for each address of --via, and lists the relays in network.bootstrap. */
int relays_configure(struct host *h);
int relays_are_used(const struct host *h);
/* Writes a token for each of them, and adds its path to the object, under the relay's address. */
int relays_invite(struct host *h, json_t *out);
/* Puts what the second line of such a token holds into the state directory. The line is overwritten. */
int relay_install_kit(struct host *h, char *line);

/* --- the daemon (daemon.c) --- */

#define SERVE_LOCK "serve-%u.lock" /* In the socket directory. `godwit serve` holds the one of its gate. */

/* Returns the process id of the daemon in that socket directory, 0 if it is in another PID namespace, or -1 if none
 * runs. */
pid_t daemon_pid(const char *run);
/* A daemon that is stopped removes its socket, and one that dies leaves it. */
int daemon_has_died(const char *run);
/* Reads /proc/PID/stat, and returns its text from the state on, or NULL. */
enum { PROCESS_STAT_BYTES = 512 };
char *process_stat(pid_t pid, char text[PROCESS_STAT_BYTES]);
/* Returns the state of a process as /proc has it. It is 'Z' for any process that has ended. */
int process_state(pid_t pid);
/* Opens the host's log for appending. */
int daemon_open_log(struct host *h, int *fd);
/* Whether a daemon runs on that state directory. This is also right while its sockets have been removed. */
int holds_state(const char *state);
/* Whether `godwit serve` runs for that gate. It takes no lock, and so cannot disturb one that is starting
 * (serve_lock.c). */
int serve_runs(const char *run, unsigned gate);
/* Prints what runs for the host, with the command that stops each, and returns whether anything does. */
int host_report_running(const char *name);
/* Tells the daemon to stop, which it does after its requests. *pid is -1 if none runs. */
int daemon_signal(struct host *h, pid_t *pid);
/* Also ends the supervisor, even if `pid` is -1. A second signal to this command (ending.h) is passed on. */
int daemon_await_end(struct host *h, pid_t pid);
/* Both. */
int daemon_stop(struct host *h);
/* Fails if the host's daemon does not answer here, but runs on another machine or in another container. */
int daemon_check_elsewhere(struct host *h);
/* Saves the configuration and makes a daemon run with it, with a reload or a restart only if one is needed. If the
 * daemon refuses it, the file and the daemon are put back as they were. `token` may be NULL. */
int daemon_apply(struct host *h, const char *token, int *started);
/* The same for the supervisor itself, which daemon_apply() would start if the host had none. */
int daemon_apply_unsupervised(struct host *h, const char *token, int *started);
/* Starts `godwit supervise` for the host, unless it runs already. */
void daemon_supervise(struct host *h);
/* Takes the lock that shows that the daemon of `run` is supervised. Returns its descriptor, or -1 (cmd_supervise.c). */
int supervisor_lock(const char *run);
/* Prints the crashes and kills of the last day that are newer than *shown_ns, and advances it (crashes.c). */
void crashes_show(struct args *a, const char *state, uint64_t *shown_ns);
/* Copies the log from that offset to standard error until the daemon has ended. A signal stops the daemon
 * (foreground.c). */
int foreground(struct args *a, const char *name, const char *log, off_t from);

/* --- invitations (invite.c) --- */

#define INVITE_HOURS "24" /* the lifetime of the token that `godwit up` makes */

/* For the option table of a verb that calls invite_defaults(). */
#define INVITE_OPTION_NAME                                                                                             \
	{                                                                                                              \
		"name", "NAME", "host of godwit up whose keys to use (default: the only one)"                          \
	}

/* If --dir is missing, fills it in from the host that has the keys, and for a token also --bootstrap and -o. */
int invite_defaults(struct args *a, int for_token);
/* Writes a token for serving hosts to the host's directory. */
int invite_islands(struct host *h, char path[PATH_MAX]);

/* --- the default host (defaults.c) --- */

/* Points the verb's --run at the host of --name, or else at this user's own daemon, unless the user has chosen a daemon
 * in another way. Fails if hosts of several meshes could be meant. */
int default_run(struct args *a);
/* Whether the commands for this kind of host reach it without options. */
int is_default_host(const struct host *h);
/* Returns the host among these whose sockets --run or GODWIT_RUN names, or NULL. */
const char *chosen_host(const struct args *a, const struct gw_home_hosts *hosts);
/* Returns the configuration file of the host that runs in `run`, which may be NULL, or else the system's file or NULL.
 */
const char *default_config(struct gw_fs *fs, const char *run);

#endif
