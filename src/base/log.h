/*
 * Logging: one line an event, to standard error, with journald's level prefix ("<6>") or as JSON. Every event is a row
 * of log.def, which gives its level, text and keys:
 *
 *     GW_LOG(host_joined, "host", m.name, "region", m.region, NULL);
 *     GW_LOG(version_published, GW_LOG_VERSION(policy, run, 7), "bytes", GW_LOG_U64(n), NULL);
 *
 *     <5>godwitd: a host joined host=a region=eu event=host_joined
 *     {"time_ns":…,"level":5,"process":"godwitd","event":"host_joined","message":"a host joined","host":"a",…}
 *
 * Values are strings; long ones are cut so that every key stays. Thread-safe: one write a line. The linker finds the
 * rows, so that a new one rebuilds one file; tests/py/check_log.py compares the keys of each call with its row.
 */
#ifndef GW_BASE_LOG_H
#define GW_BASE_LOG_H

#include <stddef.h>
#include <stdint.h>

enum gw_log_level { GW_LOG_ERR = 3, GW_LOG_WARN = 4, GW_LOG_NOTICE = 5, GW_LOG_INFO = 6, GW_LOG_DEBUG = 7 };
enum gw_log_form { GW_LOG_TEXT, GW_LOG_JSON };

struct gw_log_event {
	const char *name, *text;
	enum gw_log_level level;
	struct gw_quiet *quiet; /* its rate limit, or NULL */
};

/* The address of a row of log.def. */
#define GW_LOGGED(name)                                                                                                \
	__extension__({                                                                                                \
		extern const struct gw_log_event gw_logged_##name;                                                     \
		&gw_logged_##name;                                                                                     \
	})
#define GW_LOG(name, ...) gw_log(GW_LOGGED(name), __VA_ARGS__)
/* A number (UINT64_MAX: none) and a run (16 bytes, or NULL) as values. */
#define GW_LOG_U64(n) gw_log_u64((char[24]){0}, (n))
#define GW_LOG_RUN(run) gw_log_run((char[33]){0}, (run))
/* The first keys of every event about a version, by which it is followed across hosts. */
#define GW_LOG_VERSION(policy, run, n) "policy", (policy), "run", GW_LOG_RUN(run), "version", GW_LOG_U64(n)

/* INFO and TEXT until it is called. `who` names the process in each line ("godwitd"), may be NULL, and is not copied.
 */
void gw_log_setup(enum gw_log_level max, enum gw_log_form form, const char *who);
/* Begins each message of the text form with the time, for a file to which no journal adds it. */
void gw_log_show_times(void);
/* Whole lines go to this function instead of standard error, until it is NULL again. */
void gw_log_output(void (*output)(const char *line, size_t n));
int gw_log_enabled(enum gw_log_level level);

/* Pairs of `const char *` end with NULL. A NULL value is written as "-". */
void gw_log(const struct gw_log_event *event, ...) __attribute__((sentinel));
/* Says how many lines were left out since the last call, and lets as many through again. Whoever runs for long calls it
 * every GW_QUIET_NS, and at its end. */
void gw_log_flush(void);

const char *gw_log_u64(char out[24], uint64_t n);
const char *gw_log_run(char out[33], const uint8_t *run);

#endif
