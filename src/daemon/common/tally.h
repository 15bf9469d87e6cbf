/*
 * What happens between two scrapes and no part keeps by itself. Like the log there is one for the process, so that
 * whoever sees a thing happen can count it. On the loop's thread.
 */
#ifndef GW_DAEMON_TALLY_H
#define GW_DAEMON_TALLY_H

#include <stdint.h>

struct gw_head;
struct gw_scrape;

enum gw_tally_time { GW_TIME_FETCH, GW_TIME_VERIFY, GW_TIME_STAGE, GW_TIME_APPLY, GW_TIME_PAUSE, GW_TIME_CONVERGENCE };
enum gw_tally_failure {
	GW_FAILED_HEAD,
	GW_FAILED_MANIFEST,
	GW_FAILED_MEMBER,
	GW_FAILED_NOTICE,
	GW_FAILED_PIECE,
	GW_FAILED_WEIGHTS,
	GW_FAILED_CHAIN,
	GW_FAILED_APPLY
};

void gw_tally_time(enum gw_tally_time what, uint64_t ns);
/* By wall clocks, which may disagree: less than nothing counts as 0. */
void gw_tally_span(enum gw_tally_time what, uint64_t from_ns, uint64_t to_ns);
void gw_tally_failure(enum gw_tally_failure what);
/* A head that came from another host just now, verified. */
void gw_tally_head(const struct gw_head *h, uint64_t wall_ns);
/* Makes the counters of a policy that this host publishes visible, starting at zero. */
void gw_tally_publisher(const char *policy);
void gw_tally_publish_failed(const char *policy);
void gw_tally_published(const char *policy, uint64_t took_ns, uint64_t object_bytes);
/* The latest patch of the policy. Anchors do not count. */
void gw_tally_patch(const char *policy, uint64_t object_bytes, uint64_t changed, uint64_t elements);

void gw_tally_metrics(struct gw_scrape *s);

#endif
