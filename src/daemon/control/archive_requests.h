/*
 * The requests of `godwit export` and `godwit keep` (proto/STORE.md, "Past versions"). The daemon only says which
 * objects lead to a version. The command reads them itself, because the daemon may not be allowed to write where its
 * user can.
 */
#ifndef GW_DAEMON_ARCHIVE_REQUESTS_H
#define GW_DAEMON_ARCHIVE_REQUESTS_H

#include "daemon/control/requests.h"

/* Whether the daemon has read its store since it started. Until then, the archive lacks some of the stored versions. */
int gw_archive_is_known(const struct gw_requests_targets *to);

/* Both answer `who`. The first returns GW_ENOMEM or 0. */
int gw_archive_requests_list(const struct gw_requests_targets *to, struct gw_control *control, uint64_t who,
			     const struct gw_m_ctl_archive *request);
void gw_archive_requests_keep(const struct gw_requests_targets *to, struct gw_control *control, uint64_t who,
			      const struct gw_m_ctl_keep *request);

#endif
