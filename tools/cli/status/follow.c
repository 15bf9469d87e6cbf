#include "tools/cli/status/follow.h"

#include <string.h>
#include <unistd.h>

#include "tools/cli/cmd.h"
#include "tools/cli/control.h"
#include "wire/activity.h"

enum { ANSWER_MS = 1000 };

static int draw_first(const struct gw_m_ctl_hosts *answer, int publication)
{
	for (size_t i = 0; i < answer->hosts.n; i++) {
		const struct gw_r_host_status *h = &answer->hosts.v[i];

		if (h->activity && (!publication || h->activity >= GW_ACTIVITY_LOADING_BASE)) {
			progress_show(gw_activity_label(h->activity), h->done_bytes, h->total_bytes);
			return 1;
		}
	}
	return 0;
}

static void follow(const char *run, const char *policy, int publication)
{
	struct gw_msg q = {.type = GW_MSG_ctl_host}, r;
	struct gw_diag why = {""};
	struct control c;
	int drawn = 0;

	if (!isatty(STDERR_FILENO))
		return;
	q.u.ctl_host.policy = (struct gw_text){policy ? policy : "", policy ? strlen(policy) : 0};
	if (!control_open(&c, run, &why)) {
		drawn = !control_ask(&c, &q, GW_MSG_ctl_hosts, ANSWER_MS, &r, &why) &&
			draw_first(&r.u.ctl_hosts, publication);
		control_close(&c);
	}
	if (!drawn)
		progress_end();
}

void follow_draw(const char *run)
{
	follow(run, NULL, 0);
}

void follow_policy(const char *run, const char *policy)
{
	follow(run, policy, 0);
}

void follow_publication(const char *run, const char *policy)
{
	follow(run, policy, 1);
}
