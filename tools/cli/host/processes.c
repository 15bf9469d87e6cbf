#include "tools/cli/host/processes.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/cli/host/backoff.h"
#include "tools/cli/host/host.h"

/* The fields of proc_pid_stat(5). */
enum { PARENT = 4, GROUP = 5, MAJOR_FAULTS = 12, USER = 14, SYSTEM, ENDED_USER, ENDED_SYSTEM, FIELDS };
enum { ANCESTORS_MAX = 64 };

char *process_stat(pid_t pid, char text[PROCESS_STAT_BYTES])
{
	char path[64], *name_end;
	int fd;

	(void)snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
	memset(text, 0, PROCESS_STAT_BYTES);
	fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return NULL;
	name_end = read(fd, text, PROCESS_STAT_BYTES - 1) > 0 ? strrchr(text, ')') : NULL;
	(void)close(fd);
	return name_end ? name_end + 2 : NULL;
}

/* Returns the state's letter, or 0 if there is no such process. */
static int read_fields(pid_t pid, uint64_t fields[FIELDS])
{
	char text[PROCESS_STAT_BYTES], *at = process_stat(pid, text);
	const int state = at ? *at++ : 0;

	for (int i = PARENT; i < FIELDS; i++)
		fields[i] = at ? strtoull(at, &at, 10) : 0;
	return state;
}

/* The engine leads a process group, but ninja gives each compiler a group of its own. */
static int belongs_to(pid_t pid, pid_t engine)
{
	uint64_t fields[FIELDS];

	for (int i = 0; i < ANCESTORS_MAX && pid > 1 && read_fields(pid, fields); i++) {
		if (fields[GROUP] == (uint64_t)engine)
			return 1;
		pid = (pid_t)fields[PARENT];
	}
	return 0;
}

/* The first count has what read(2) has returned, and the second also has mapped files. */
static uint64_t bytes_read_by(pid_t pid)
{
	char text[64];
	uint64_t bytes = 0;
	FILE *file;

	(void)snprintf(text, sizeof text, "/proc/%d/io", (int)pid);
	file = fopen(text, "re");
	if (!file)
		return 0;
	while (fgets(text, sizeof text, file))
		if (!strncmp(text, "rchar:", strlen("rchar:")) || !strncmp(text, "read_bytes:", strlen("read_bytes:")))
			bytes += strtoull(strchr(text, ':') + 1, NULL, 10);
	(void)fclose(file);
	return bytes;
}

static int has_runnable_thread(pid_t pid)
{
	char path[64];
	uint64_t fields[FIELDS];
	int is_found = 0;
	DIR *threads;

	(void)snprintf(path, sizeof path, "/proc/%d/task", (int)pid);
	threads = opendir(path);
	if (!threads)
		return 0;
	for (const struct dirent *entry; !is_found && (entry = readdir(threads));)
		is_found = read_fields((pid_t)strtol(entry->d_name, NULL, 10), fields) == 'R';
	(void)closedir(threads);
	return is_found;
}

struct usage usage_of(pid_t engine)
{
	const uint64_t tick_ns = SECOND_NS / (uint64_t)sysconf(_SC_CLK_TCK);
	struct usage sum = {0};
	DIR *all = opendir("/proc");

	for (const struct dirent *entry; all && (entry = readdir(all));) {
		const pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);
		uint64_t fields[FIELDS];

		if (!belongs_to(pid, engine))
			continue;
		sum.is_runnable = sum.is_runnable || has_runnable_thread(pid);
		(void)read_fields(pid, fields);
		sum.ended_processor_ns += (fields[ENDED_USER] + fields[ENDED_SYSTEM]) * tick_ns;
		sum.processor_ns += (fields[USER] + fields[SYSTEM]) * tick_ns;
		sum.read_bytes += bytes_read_by(pid) + fields[MAJOR_FAULTS] * (uint64_t)getpagesize();
	}
	if (all)
		(void)closedir(all);
	sum.processor_ns += sum.ended_processor_ns;
	return sum;
}

static int is_living_part(pid_t pid, pid_t engine)
{
	uint64_t fields[FIELDS];

	return belongs_to(pid, engine) && read_fields(pid, fields) != 'Z';
}

static void take_roster(struct roster *r, pid_t engine)
{
	DIR *all = opendir("/proc");

	r->n = 0;
	for (const struct dirent *entry; all && r->n < ROSTER_MAX && (entry = readdir(all));) {
		const pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);

		if (is_living_part(pid, engine))
			r->pids[r->n++] = pid;
	}
	if (all)
		(void)closedir(all);
}

bool roster_follow(struct roster *r, pid_t engine, bool is_attached, bool is_loading)
{
	const unsigned before = r->n;
	bool has_lost;

	for (unsigned i = r->n; i--;)
		if (!is_living_part(r->pids[i], engine))
			r->pids[i] = r->pids[--r->n];
	has_lost = r->n < before;
	/* A worker may end between its attachment and the next look, so the roster is also kept during the load. */
	if (is_attached ? !r->was_attached : is_loading)
		take_roster(r, engine);
	r->was_attached = is_attached;
	return has_lost;
}
