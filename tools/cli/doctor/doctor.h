/*
 * `godwit doctor`: looks at this host, with its daemon or without, and changes nothing. What it can find is in
 * doctor.def. A finding names keys and flags, never a path or anything else that a user typed freely: bug reports
 * carry it, and a secret may have been pasted anywhere. config_bad alone quotes the file.
 */
#ifndef GW_TOOLS_DOCTOR_H
#define GW_TOOLS_DOCTOR_H

#include "tools/cli/doctor/settings.h"
#include "trust/member.h"

#define DOCTOR_OPTIONS                                                                                                 \
	CONTROL_OPTION_NAME,                                                                                           \
	{"config", "FILE", "configuration file (default: the daemon's file, or " GW_CONFIG_FILE ")"},                  \
		{"state", "DIR", "state directory (default: host.state)"},                                             \
		{"run", "DIR", "the daemon's socket directory (default: $GODWIT_RUN or host.run)"},                    \
	{                                                                                                              \
		"system", "DIR", "directory under which the host's /proc and /sys are mounted (default: /)"            \
	}

enum finding {
#define GW_FINDING(area, code, level, remedy) FINDING_##code,
#include "tools/cli/doctor/doctor.def"
#undef GW_FINDING
};

struct doctor {
	struct args *a;
	struct gw_config cfg; /* the daemon's, where it tells; else the file's */
	int configured;	      /* cfg is either */
	const char *state;
	struct control control;
	int runs, answers; /* a daemon is there; `control` is open */
	int alone;	   /* it is in no mesh */
	long pid;	   /* its process, or 0 */
	uint64_t now_ns;
	struct gw_root root;	 /* in force; version 0: none */
	struct gw_member member; /* this host; no name: none */
	const char *area;	 /* being looked at */
	json_t *checks;
	unsigned errors, warnings;
};

/* Runs all checks; the document of `doctor --json`. */
json_t *doctor_examine(struct doctor *d, struct args *a);

/* `godwit doctor --gpu`, which runs none of those checks. */
int doctor_gpu(struct args *a);

void doctor_found(struct doctor *d, enum finding f, const char *fmt, ...) __attribute__((format(printf, 3, 4)));
void doctor_fine(struct doctor *d, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* A file below --system, as far as it fits, with a NUL; its bytes, 0 where it cannot be read. */
size_t doctor_system_file(const struct doctor *d, char *out, size_t cap, const char *fmt, ...)
	__attribute__((format(printf, 4, 5)));
/* The file `given`, or where that is empty the one of that name in the state folder; malloced. */
int doctor_state_file(const struct doctor *d, const char *given, const char *name, size_t max, uint8_t **p, size_t *n);

/* Whether something listens at an address. */
struct knock {
	const char *source;
	int used_proxy;
	char address[GW_CONFIG_TEXT_MAX];
	int open;
	int lost_bytes; /* the size of a full TCP segment, if the path drops those and carries small ones */
};
enum { KNOCKS_MAX = 512 };
/* All at once, from that local address unless it is empty, within a few seconds. */
void doctor_knock(struct knock *v, size_t n, const char *source);

/* The part of doctor_keys that checks the root record, this host's certificate and its key. */
void doctor_membership(struct doctor *d);
void doctor_keys(struct doctor *d);
void doctor_ports(struct doctor *d);
void doctor_clock(struct doctor *d);
void doctor_disk(struct doctor *d);
void doctor_memory(struct doctor *d);
void doctor_kernel(struct doctor *d);
void doctor_engines(struct doctor *d);
void doctor_regions(struct doctor *d);

#endif
