/* Identifies the launch of torchrun or srun that has started all ranks together (proto/PUBLISH.md, "Restarted jobs").
 */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/num.h"
#include "io/os/files/claim.h"
#include "lib/publisher.h"
#include "patch/codec/body.h"

static const char *variable(const char *name)
{
	const char *value = getenv(name);

	return value ? value : "";
}

static int is_under_torchrun(long pid)
{
	char path[64], *entry = NULL;
	size_t size = 0;
	int is_found = 0;
	FILE *file;

	(void)snprintf(path, sizeof path, "/proc/%ld/environ", pid);
	file = fopen(path, "re");
	while (file && !is_found && getdelim(&entry, &size, 0, file) > 0)
		is_found = strstr(entry, "TORCHELASTIC_RUN_ID=") == entry;
	if (file)
		(void)fclose(file);
	free(entry);
	return is_found;
}

/* torchrun makes each worker the leader of a session. Returns 0 if this session's leader is not such a worker. */
static uint64_t worker_age_ms(void)
{
	const uint64_t start_ms =
		gw_process_stat(getsid(0), GW_PROCESS_START_TICKS) * 1000 / (uint64_t)sysconf(_SC_CLK_TCK);
	struct timespec now;

	if (!start_ms || clock_gettime(CLOCK_BOOTTIME, &now) || !is_under_torchrun(getsid(0)) ||
	    is_under_torchrun((long)gw_process_stat(getsid(0), GW_PROCESS_PARENT)))
		return 0;
	return (uint64_t)(now.tv_sec * 1000 + now.tv_nsec / 1000000) - start_ms;
}

static int has_rank(const struct godwit_publisher *p, const char *rank, const char *ranks)
{
	return strtoul(variable(rank), NULL, 10) == p->info.rank && strtoul(variable(ranks), NULL, 10) == p->info.ranks;
}

/* torchrun's restart count differs between the nodes of a healthy job, so the worker's age takes its place. */
void gw_put_name_launch(struct godwit_publisher *p)
{
	const char *run = variable("TORCHELASTIC_RUN_ID");
	char name[256] = "";
	uint8_t digest[GW_DIGEST_BYTES];

	if (run[0] && has_rank(p, "RANK", "WORLD_SIZE") && (p->launch_age_ms = worker_age_ms()))
		(void)snprintf(name, sizeof name, "%s", run);
	else if (!run[0] && has_rank(p, "SLURM_PROCID", "SLURM_STEP_NUM_TASKS") && !getenv("SLURM_HET_SIZE"))
		(void)snprintf(name, sizeof name, "%s.%s.%s", variable("SLURM_JOB_ID"), variable("SLURM_STEP_ID"),
			       variable("SLURM_RESTART_COUNT"));
	gw_hash_of(name, strlen(name), digest, sizeof digest);
	p->launch = name[0] ? gw_le64(digest) : 0;
}
