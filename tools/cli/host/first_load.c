#include "tools/cli/host/first_load.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/publish.h"
#include "report/record.h"

enum { ANSWER_MS = 200 };

static void disconnect(struct first_load *l)
{
	if (l->is_connected)
		control_close(&l->connection);
	l->is_connected = l->is_asking = l->is_loading = 0;
}

/* Returns whether the daemon has got it. */
static int send_wish(struct first_load *l, enum gw_stream_wish wish)
{
	const struct gw_msg request = {.type = GW_MSG_stream_want, .u.stream_want.wish = (uint8_t)wish};
	struct gw_diag ignored = {""};
	char path[PATH_MAX];

	(void)snprintf(path, sizeof path, "%s/stream.sock", l->run);
	if (!l->is_connected)
		l->is_connected = !control_open_at(&l->connection, path, &ignored);
	if (l->is_connected && control_send(&l->connection, &request, &ignored))
		disconnect(l);
	return l->is_connected;
}

static void forget_stream(struct first_load *l)
{
	if (l->is_locked)
		(void)close(l->lock);
	l->is_locked = 0;
	l->stream[0] = l->ending[0] = 0;
}

static void take_stream(struct first_load *l, struct gw_text directory)
{
	(void)snprintf(l->stream, sizeof l->stream, "%.*s", (int)directory.n, directory.p);
	l->is_loading = 1;
	l->lock = open(l->stream, O_RDONLY | O_CLOEXEC);
	l->is_locked = l->lock >= 0;
	if (l->is_locked)
		(void)flock(l->lock, LOCK_SH | LOCK_NB);
}

/* Receives the next answer, and takes note of the notices before it. */
static int next_offer(struct first_load *l, int timeout_ms, struct gw_msg *answer, bool *is_supplying)
{
	struct gw_diag ignored = {""};
	int err;

	while (!(err = control_next(&l->connection, GW_MSG_stream_offer, timeout_ms, answer, &ignored)) &&
	       answer->u.stream_offer.is_supplying)
		*is_supplying = true;
	return err;
}

enum start_source first_load_ask(struct first_load *l, enum gw_stream_wish wish)
{
	struct gw_msg answer;
	const struct gw_m_stream_offer *offer = &answer.u.stream_offer;
	bool ignored;
	int err;

	if (l->is_loading) /* An answer about the last engine's stream may still be on its way. */
		disconnect(l);
	forget_stream(l);
	if (!l->is_asking && !send_wish(l, wish))
		return SOURCE_DIRECTORY;
	err = next_offer(l, ANSWER_MS, &answer, &ignored);
	l->is_asking = err == GW_ETIMEOUT;
	if (err && !l->is_asking)
		disconnect(l);
	if (err || offer->error.n)
		return err ? SOURCE_UNDECIDED : SOURCE_STREAM_FAILED;
	if (!offer->directory.n)
		return SOURCE_DIRECTORY;
	take_stream(l, offer->directory);
	return SOURCE_STREAM;
}

bool first_load_look(struct first_load *l, int may_stream_again)
{
	bool is_supplying = false;
	struct gw_msg answer;
	int err;

	if (!l->is_connected) { /* A new daemon would unpack its anchor for the next engine. */
		if (may_stream_again)
			(void)send_wish(l, GW_STREAM_WISH_NOTHING);
		return false;
	}
	err = next_offer(l, 0, &answer, &is_supplying);
	if (err == GW_ETIMEOUT)
		return is_supplying;
	if (l->is_loading && (err || answer.u.stream_offer.error.n)) {
		const struct gw_text why = err ? gw_text_of("the daemon has stopped") : answer.u.stream_offer.error;

		(void)snprintf(l->ending, sizeof l->ending, "%.*s", (int)why.n, why.p);
	}
	disconnect(l);
	return false;
}

struct listing {
	struct gw_fs *fs;
	const char *directory;
	struct gw_startup *files;
};

static int read_file(void *ctx, const char *name)
{
	const struct listing *l = ctx;
	const int is_read = gw_startup_may_read(name) && !strstr(name, ".safetensors");
	char *path = is_read ? gw_path_join(l->directory, name) : NULL;
	struct gw_mapping content;
	struct gw_file *f;

	if (path && !gw_fs_open(l->fs, path, GW_OPEN_READ, &f)) {
		if (!gw_fs_map(l->fs, f, &content)) {
			(void)gw_startup_put(l->files, name, content.p, content.n);
			(void)gw_fs_unmap(l->fs, &content);
		}
		gw_fs_close(l->fs, f);
	}
	free(path);
	return 0;
}

void first_load_read_files(const struct first_load *l, struct gw_fs *fs, struct gw_startup *out)
{
	struct listing listing = {fs, l->stream, out};

	(void)gw_fs_list(fs, l->stream, read_file, &listing);
}

int first_load_is_newer(const struct first_load *l, const char *current)
{
	char target[PATH_MAX] = "", *run, *stream_run;
	unsigned long long version, stream_version;

	if (!l->stream[0] || readlink(current, target, sizeof target - 1) <= 0)
		return 0;
	version = strtoull(gw_path_base(target), &run, 10);
	stream_version = strtoull(gw_path_base(l->stream), &stream_run, 10);
	return *run == '-' && !strncmp(run, stream_run, strlen(run)) && version < stream_version;
}

void first_load_done(struct first_load *l, int may_stream_again)
{
	l->is_loading = 0;
	if (may_stream_again)
		(void)send_wish(l, GW_STREAM_WISH_NOTHING);
	else
		disconnect(l);
}

void first_load_close(struct first_load *l)
{
	disconnect(l);
	forget_stream(l);
}
