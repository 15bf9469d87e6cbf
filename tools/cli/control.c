#include "control.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/publish.h"
#include "base/refusal.h"
#include "io/os/files/home.h"
#include "io/os/sockets/seqpacket.h"
#include "wire/codec.h"

enum { DEATHS_MAX = 8, POLL_MS = 100 };

static const char *run_or_default(const char *run)
{
	const char *env = getenv("GODWIT_RUN");

	return run ? run : env && env[0] ? env : CONTROL_RUN_DEFAULT;
}

static void describe_restart(const char *run, struct gw_diag *why)
{
	char *path = gw_path_join(run, GW_HOME_SUPERVISOR), failure[sizeof why->text] = "";
	FILE *f = path ? fopen(path, "re") : NULL;

	if (f) {
		failure[fread(failure, 1, sizeof failure - 1, f)] = 0;
		(void)fclose(f);
	}
	free(path);
	why->text[0] = 0;
	if (failure[0])
		(void)gw_diag_set(why, GW_EUNREACH, "the daemon keeps failing: %s", failure);
	else
		(void)gw_diag_set(why, GW_EUNREACH, "the daemon has died, and is being started again at %s", run);
}

int control_open(struct control *c, const char *run, struct gw_diag *why)
{
	char *path = gw_path_join(run = run_or_default(run), "control.sock");
	int err = path ? control_open_at(c, path, why) : GW_ENOMEM;

	if (err == GW_EUNREACH && why && !access(path, F_OK) && gw_home_is_supervised(run))
		describe_restart(run, why);
	free(path);
	return err;
}

int control_await_restart(const char *run, int err, unsigned *deaths, uint64_t limit_ms, struct gw_diag *why)
{
	struct control c;

	if (err != GW_EUNREACH || ++*deaths > DEATHS_MAX)
		return 0;
	for (uint64_t ms = 0; ms < limit_ms; ms += POLL_MS) {
		(void)poll(NULL, 0, POLL_MS);
		if (!gw_home_is_supervised(run_or_default(run)))
			break;
		if (!ms)
			(void)fputs("godwit: the daemon has died; waiting until it is back\n", stderr);
		why->text[0] = 0;
		if (!control_open(&c, run, why)) {
			control_close(&c);
			return 1;
		}
	}
	return 0;
}

/* If the socket's directory is closed to this user, its owner stands for the socket's. */
static int refuse_user(const char *path, struct gw_diag *why)
{
	char me[GW_USER_TEXT], owner[GW_USER_TEXT] = "the daemon's user", *dir = gw_path_dir(path);
	struct stat st;

	if (!stat(path, &st) || (dir && !stat(dir, &st)))
		(void)gw_user_text(owner, st.st_uid);
	free(dir);
	return gw_diag_set(why, GW_EACCESS, "%s has no permission to connect to %s; run the command as %s, for example with sudo",
			   gw_user_text(me, geteuid()), path, owner);
}

int control_open_at(struct control *c, const char *path, struct gw_diag *why)
{
	struct gw_diag cause = {""};
	int err;

	memset(c, 0, sizeof *c);
	gw_arena_init(&c->arena, 8 << 20);
	c->frame = malloc(GW_SEQ_MESSAGE_MAX);
	if (!c->frame)
		return GW_ENOMEM;
	err = gw_seq_connect(path, &c->fd, &cause);
	if (err)
		free(c->frame);
	if (err == GW_EACCESS)
		return refuse_user(path, why);
	if (err == GW_EINVAL)
		return gw_diag_set(why, GW_EUNREACH, "%s", cause.text);
	return err ? gw_diag_set(why, GW_EUNREACH,
				 "no daemon answers at %s; check that godwitd is running (`godwit up` starts it), or choose "
				 "another with --name or --run", path)
		   : 0;
}

int control_send(struct control *c, const struct gw_msg *m, struct gw_diag *why)
{
	struct gw_wr w;
	int err;

	gw_wr_init(&w, GW_SEQ_MESSAGE_MAX);
	err = gw_msg_encode(m, &w);
	if (!err)
		err = gw_seq_send(c->fd, w.p, w.n, NULL, 0);
	gw_wr_free(&w);
	return err ? gw_diag_set(why, err == GW_ECLOSED ? GW_EUNREACH : err,
				 "cannot send the request to the daemon: %s", gw_err_text(err))
		   : 0;
}

static int take_reply(const struct gw_m_ctl_reply *r, struct gw_diag *why)
{
	if (!r->err)
		return 0;
	return gw_diag_set(why, r->err < 0 && r->err > -1000 ? (int)r->err : GW_EIO, "%.*s", (int)r->text.n, r->text.p);
}

int control_next(struct control *c, enum gw_msg_type want, int timeout_ms, struct gw_msg *answer, struct gw_diag *why)
{
	size_t n, nfds = 0;
	int err = gw_seq_wait(c->fd, 0, timeout_ms);

	gw_arena_reset(&c->arena);
	if (!err)
		err = gw_seq_recv(c->fd, c->frame, GW_SEQ_MESSAGE_MAX, &n, NULL, 0, &nfds);
	if (!err)
		err = gw_msg_decode(c->frame, n, &c->arena, answer);
	if (err == GW_ECLOSED)
		return gw_diag_set(why, GW_EUNREACH, "the daemon closed the connection before it answered");
	if (err)
		return gw_diag_set(why, err, "cannot read the daemon's answer: %s", gw_err_text(err));
	if (answer->type == GW_MSG_ctl_reply)
		err = take_reply(&answer->u.ctl_reply, why);
	/* Every supported daemon sends this field, even if it is empty. */
	if (answer->type == GW_MSG_ctl_policy_states && !answer->u.ctl_policy_states.base_converting.p)
		err = gw_diag_set(why, GW_EVERSION,
				  "the daemon is older than " GW_OLDEST_RELEASE "; upgrade it with `godwit up`, or "
				  "install the new package and restart its service");
	if (!err && answer->type != want)
		err = gw_diag_set(why, GW_EMALFORMED, "the daemon sent an unexpected type of answer");
	return err;
}

int control_ask(struct control *c, const struct gw_msg *request, enum gw_msg_type want, int timeout_ms,
		struct gw_msg *answer, struct gw_diag *why)
{
	int err = control_send(c, request, why);

	return err ? err : control_next(c, want, timeout_ms, answer, why);
}

void control_close(struct control *c)
{
	close(c->fd);
	gw_arena_reset(&c->arena);
	free(c->frame);
}
