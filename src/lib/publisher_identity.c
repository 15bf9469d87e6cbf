#include "lib/publisher_identity.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/files/claim.h"
#include "io/os/files/fs_os.h"
#include "patch/codec/body.h"

enum { FORKED_WITHOUT_EXEC = 0x40 }; /* PF_FORKNOEXEC among the flags in /proc/PID/stat, which ps(1) shows as 1 */

static uint64_t loaded_ms;

static uint64_t since_boot_ms(void)
{
	struct timespec now = {0};

	(void)clock_gettime(CLOCK_BOOTTIME, &now);
	return (uint64_t)(now.tv_sec * 1000 + now.tv_nsec / 1000000);
}

__attribute__((constructor)) static void note_loading(void)
{
	loaded_ms = since_boot_ms();
}

static uint64_t hash_text(const char *text)
{
	uint8_t digest[GW_DIGEST_BYTES];

	gw_hash_of(text, strlen(text), digest, sizeof digest);
	return gw_le64(digest);
}

static const char *variable(const char *name)
{
	const char *value = getenv(name);

	return value ? value : "";
}

static unsigned long number_in(const char *name)
{
	return strtoul(variable(name), NULL, 10);
}

/* --- processes --- */

/* Whether an entry of that file begins with the prefix. */
static int has_entry(long pid, const char *name, int separator, const char *prefix)
{
	char path[64], *entry = NULL;
	size_t size = 0;
	int is_found = 0;
	FILE *file;

	(void)snprintf(path, sizeof path, "/proc/%ld/%s", pid, name);
	file = fopen(path, "re");
	while (file && !is_found && getdelim(&entry, &size, separator, file) > 0)
		is_found = strstr(entry, prefix) == entry;
	if (file)
		(void)fclose(file);
	free(entry);
	return is_found;
}

static struct gw_put_process identify_process(long pid)
{
	const uint64_t ticks = gw_process_stat(pid, GW_PROCESS_START_TICKS);
	FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
	struct stat namespace = {0};
	char boot[64] = "", text[160];

	if (file && !fgets(boot, sizeof boot, file))
		boot[0] = 0;
	if (file)
		(void)fclose(file);
	if (!ticks || ticks == UINT64_MAX)
		return (struct gw_put_process){0};
	(void)stat("/proc/self/ns/pid", &namespace);
	(void)snprintf(text, sizeof text, "%s %llu %ld %llu", boot, (unsigned long long)namespace.st_ino, pid,
		       (unsigned long long)ticks);
	return (struct gw_put_process){hash_text(text), ticks * 1000 / (uint64_t)sysconf(_SC_CLK_TCK)};
}

static int is_under_torchrun(long pid)
{
	return has_entry(pid, "environ", 0, "TORCHELASTIC_RUN_ID=");
}

/* torchrun makes each worker the leader of a session. Returns 0 if this session's leader is not such a worker. */
static long torchrun_worker(void)
{
	const long leader = getsid(0);

	if (!variable("TORCHELASTIC_RUN_ID")[0] || !is_under_torchrun(leader))
		return 0;
	return is_under_torchrun((long)gw_process_stat(leader, GW_PROCESS_PARENT)) ? 0 : leader;
}

/* The launcher is the oldest process that a restart of the job would replace, as far as that can be known. */
static struct gw_put_process find_launcher(const struct gw_put_identity *identity, long worker)
{
	if (worker)
		return identify_process(worker);
	/* Process 1 of a container has no parent. */
	if (!getppid())
		return identity->process;
	/* Ray's daemon outlives all jobs. It also starts workers before any job needs them. */
	if (has_entry(getppid(), "comm", '\n', "raylet\n"))
		return (struct gw_put_process){identity->process.id, loaded_ms};
	return identify_process(getppid());
}

/* --- names --- */

/* torchrun's restart count differs between the nodes of a healthy job, so the worker's age takes its place. Two jobs
 * may have the same run ID, but on one node they have different agents. */
static void name_by_torchrun(struct gw_put_identity *identity, const struct godwit_publisher_info *info)
{
	const uint64_t name = hash_text(variable("TORCHELASTIC_RUN_ID"));
	const long agent = (long)gw_process_stat(torchrun_worker(), GW_PROCESS_PARENT);

	if (number_in("RANK") == info->rank && number_in("WORLD_SIZE") == info->ranks)
		identity->name = name ^ (number_in("LOCAL_WORLD_SIZE") == info->ranks ? identify_process(agent).id : 0);
	else if (number_in("WORLD_SIZE") >= info->ranks) /* The other ranks may be under another torchrun. */
		identity->loose_name = name;
	identity->is_name_reused = identity->name || identity->loose_name;
}

static void name_by_srun(struct gw_put_identity *identity, const struct godwit_publisher_info *info)
{
	char text[256];

	if (number_in("SLURM_PROCID") != info->rank || number_in("SLURM_STEP_NUM_TASKS") != info->ranks)
		return;
	if (getenv("SLURM_HET_SIZE")) /* Each component of such a job has an ID of its own. */
		return;
	(void)snprintf(text, sizeof text, "%s.%s.%s", variable("SLURM_JOB_ID"), variable("SLURM_STEP_ID"),
		       variable("SLURM_RESTART_COUNT"));
	identity->name = hash_text(text);
}

/* A launcher that restarts the ranks gives them the same text again, so all that it shows still counts. Its own name
 * for the launch is kept only if it has started every rank. */
static void name_by_user(struct gw_put_identity *identity, const char *text)
{
	identity->loose_name = identity->name;
	identity->name = hash_text(text);
	identity->is_name_given = 1;
}

void gw_put_identity_find_process(struct gw_put_identity *identity)
{
	identity->process = identify_process(getpid());
	identity->is_forked = (gw_process_stat(0, GW_PROCESS_FLAGS) & FORKED_WITHOUT_EXEC) != 0;
	identity->launcher = find_launcher(identity, torchrun_worker());
	if (!identity->process.id) /* The daemon refuses a rank without one. */
		identity->process = (struct gw_put_process){gw_fs_nonce(gw_fs_os()) | 1, loaded_ms};
}

void gw_put_identity_init(struct gw_put_identity *identity, const struct godwit_publisher_info *info)
{
	*identity = (struct gw_put_identity){0};
	gw_put_identity_find_process(identity);
	if (!info->rank)
		identity->job = gw_fs_nonce(gw_fs_os()) | 1;
	if (torchrun_worker())
		name_by_torchrun(identity, info);
	else if (!variable("TORCHELASTIC_RUN_ID")[0])
		name_by_srun(identity, info);
	if (info->job && info->job[0])
		name_by_user(identity, info->job);
	else if (variable("GODWIT_JOB")[0])
		name_by_user(identity, variable("GODWIT_JOB"));
}

/* Returns 0 if the age is not known. */
static uint64_t age_ms(const struct gw_put_process *process)
{
	const uint64_t now_ms = since_boot_ms();

	return process->id && process->start_ms <= now_ms ? now_ms - process->start_ms + 1 : 0;
}

void gw_put_identity_describe(const struct gw_put_identity *identity, struct gw_m_pub_hello *hello)
{
	hello->launch = identity->name;
	hello->loose_launch = identity->loose_name;
	hello->launch_age_ms = identity->is_name_reused ? age_ms(&identity->launcher) : 0;
	hello->process = identity->process.id;
	hello->process_age_ms = age_ms(&identity->process);
	hello->launcher = identity->launcher.id;
	hello->launcher_age_ms = age_ms(&identity->launcher);
	hello->is_name_given = identity->is_name_given != 0;
	hello->job = identity->job;
	hello->is_forked = identity->is_forked != 0;
}
