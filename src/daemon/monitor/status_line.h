/* The line that `systemctl status` shows of a host in a mesh (sd_notify's STATUS=). */
#ifndef GW_DAEMON_STATUS_LINE_H
#define GW_DAEMON_STATUS_LINE_H

struct gw_monitored;

/* Says it now and every two seconds, for as long as the loop turns; never where no service manager listens. */
void gw_status_line_begin(struct gw_monitored *host);

#endif
