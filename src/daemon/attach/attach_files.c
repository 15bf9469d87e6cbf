/* Keeps an engine from holding a version whose start-up files differ from its own (proto/ATTACH.md, "Start-up files").
 */
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/attach/attach_inside.h"
#include "io/os/clock.h"

#define SECOND_NS 1000000000ull
#define FILES_MAX_BYTES ((uint64_t)GW_CHECKPOINT_OTHERS_MAX * GW_OTHER_FILE_MAX)

/* --- What the engine was started with --- */

int gw_attach_files_take(struct gw_attach_conn *c, const int *fds, size_t nfds, struct gw_diag *why)
{
	uint64_t bytes;
	int err;

	if (!nfds)
		return 0;
	err = gw_memfd_check(fds[0], GW_SEAL_SIZE, FILES_MAX_BYTES, &bytes, why);
	return err ? err : gw_shm_map(fds[0], (size_t)bytes, 0, &c->files);
}

static int read_directory(struct gw_rd *r, struct gw_startup *out)
{
	int err = 0;

	for (size_t n, files = 0; !err && (n = gw_rd_u8(r)); files++) {
		char name[UINT8_MAX + 1] = "";
		const uint8_t *content;
		uint32_t bytes;

		gw_rd_copy(r, name, n);
		bytes = gw_rd_u32(r);
		content = gw_rd_bytes(r, bytes);
		if (!content || !gw_path_is_plain(name) || files == GW_CHECKPOINT_OTHERS_MAX)
			return GW_EMALFORMED;
		err = gw_startup_put(out, name, content, bytes);
	}
	return err ? err : r->err;
}

/* The engine may have read any of the directories. A file in which they differ is given a meaning that no version has.
 */
static int read_declared(const struct gw_shm *declared, struct gw_startup *out)
{
	static const char unknown[] = "this file changed while the engine was starting";
	struct gw_rd r;
	int err;

	gw_rd_init(&r, declared->p, declared->n);
	err = read_directory(&r, out);
	while (!err && gw_rd_left(&r)) {
		const struct gw_startup_setting *difference;
		struct gw_startup other = {0};

		err = read_directory(&r, &other);
		difference = err ? NULL : gw_startup_difference(out, &other);
		if (difference) {
			const struct gw_startup_setting copy = *difference;

			err = gw_startup_put(out, copy.file, unknown, sizeof unknown - 1);
		}
		gw_startup_free(&other);
	}
	return err;
}

/* The kernel counts a process's start in ticks since boot. This rounds up. */
static int started_before(const struct gw_decl_info *d, uint64_t wall_ns)
{
	const uint64_t tick_ns = SECOND_NS / (uint64_t)sysconf(_SC_CLK_TCK);
	struct timespec up;

	if (!d->start_ticks || clock_gettime(CLOCK_BOOTTIME, &up))
		return 0;
	return gw_clock_wall_ns() + (d->start_ticks + 2) * tick_ns <
	       wall_ns + (uint64_t)up.tv_sec * SECOND_NS + (uint64_t)up.tv_nsec;
}

static void describe(char out[GW_OUTDATED_BYTES], const struct gw_table *t, const struct gw_startup_setting *difference)
{
	(void)snprintf(
		out, GW_OUTDATED_BYTES,
		"%s%s%s%s of version %llu differs from what the engine was started with; restart the engine from "
		"the daemon's CURRENT checkpoint",
		difference->file, difference->key[0] ? " (" : "", difference->key, difference->key[0] ? ")" : "",
		(unsigned long long)gw_table_version(t));
}

/* An engine that names no files has those of the version that it holds, if its weights tell. If they do not, a process
 * that is younger than the link CURRENT has been started on it, and an older one cannot be trusted. */
static int presume(struct gw_attach_check *c, const struct gw_decl_info *d)
{
	const struct gw_table *first = NULL, *like_current = NULL, *unlike_current = NULL;
	struct gw_startup current, files, first_files;
	const int has_current = c->current && gw_table_files(c->current, &current);
	int is_ambiguous = 0, any_matches = 0;

	for (size_t i = 0; i < c->count; i++)
		any_matches |= c->matches[i];
	for (size_t i = 0; i < c->count; i++) {
		const struct gw_table *t = c->tables[i];

		if (c->matches[i] != any_matches || !gw_table_files(t, &files))
			continue;
		if (!first) {
			first = t;
			first_files = files;
		}
		is_ambiguous |= gw_startup_difference(&files, &first_files) != NULL;
		if (has_current && gw_startup_difference(&files, &current))
			unlike_current = t;
		else
			like_current = like_current ? like_current : t;
	}
	if ((is_ambiguous || !any_matches) && unlike_current && started_before(d, c->current_since_ns)) {
		first = unlike_current;
		(void)gw_table_files(first, &files);
		describe(c->is.outdated, c->current, gw_startup_difference(&current, &files));
	} else if (!any_matches) {
		return 0; /* It gets the files of the anchor that is written into it. */
	} else if (is_ambiguous && like_current) {
		first = like_current;
	}
	c->is.known = first && gw_table_files(first, &files);
	return c->is.known ? gw_startup_copy(&c->is.startup, &files) : 0;
}

static int find_files(struct gw_attach_check *c, const struct gw_attach_group *g)
{
	c->is.known = 1;
	if (g->files.known)
		return gw_startup_copy(&c->is.startup, &g->files.startup);
	for (uint32_t i = 0; i < g->ranks; i++)
		if (g->conns[i]->files.p)
			return read_declared(&g->conns[i]->files, &c->is.startup);
	c->is.known = 0;
	return presume(c, gw_decl_info(g->conns[0]->decl));
}

/* --- Verifying --- */

int gw_attach_files_check(struct gw_attach_check *c, const struct gw_attach_group *g, struct gw_refusal *no)
{
	const struct gw_table *other = NULL;
	int err = find_files(c, g), fits = 0;

	if (err) {
		c->is.known = 0;
		return gw_refuse(no, err, NULL, "cannot read the engine's start-up files: %s", gw_err_text(err));
	}
	for (size_t i = 0; i < c->count; i++) {
		if (c->matches[i] && c->is.known && gw_table_files_differ(c->tables[i], &c->is.startup)) {
			other = other ? other : c->tables[i];
			c->matches[i] = 0;
		}
		fits |= c->matches[i];
	}
	if (other && !fits && !c->is.outdated[0])
		describe(c->is.outdated, other, gw_table_files_differ(other, &c->is.startup));
	return c->is.outdated[0] ? gw_refuse(no, GW_ENOENT, NULL, "%s", c->is.outdated) : 0;
}

static void mark_outdated(struct gw_attach_group *g, const char *text)
{
	if (strcmp(g->files.outdated, text) != 0 && text[0])
		GW_LOG(engine_outdated, "error", text, NULL);
	(void)snprintf(g->files.outdated, sizeof g->files.outdated, "%s", text);
}

void gw_attach_files_checked(struct gw_attach_group *g, struct gw_attach_check *c)
{
	if (c->is.known && !g->files.known) {
		g->files.startup = c->is.startup;
		g->files.known = 1;
		c->is.startup = (struct gw_startup){0};
	}
	mark_outdated(g, c->is.outdated);
}

/* --- New versions --- */

int gw_attach_files_allow(const struct gw_attach_group *g, const struct gw_table *t, struct gw_refusal *no)
{
	const struct gw_startup_setting *difference =
		g->files.known ? gw_table_files_differ(t, &g->files.startup) : NULL;
	char text[GW_OUTDATED_BYTES];

	if (!difference)
		return 0;
	describe(text, t, difference);
	return gw_refuse(no, GW_EOPAQUE, NULL, "%s", text);
}

static void stop(struct gw_attach_group *g, const struct gw_refusal *no)
{
	const struct gw_engine_event poison = {.kind = GW_EE_POISON, .err = GW_ENOENT};

	if (g->files.outdated[0] || !gw_engine_may_reload(g->a->engine))
		return;
	g->no = *no;
	mark_outdated(g, no->why.text);
	(void)gw_attach_feed(g->a, &poison);
}

int gw_attach_stop_if_outdated(struct gw_attach *a, const struct gw_table *t)
{
	struct gw_refusal no = {0};

	if (!a->group || !gw_attach_files_allow(a->group, t, &no))
		return 0;
	stop(a->group, &no);
	return 1;
}

void gw_attach_files_refused(struct gw_attach_group *g, const uint8_t run[16], const struct gw_refusal *no)
{
	const struct gw_attach_hooks *h = &g->a->cfg.hooks;
	uint64_t since_ns;
	struct gw_table *current = h->current ? h->current(h->ctx, &since_ns) : NULL;

	if (h->current && (!current || memcmp(gw_table_run(current), run, 16) != 0)) {
		(void)gw_attach_unstage(g->a);
		stop(g, no);
	}
	gw_table_free(current);
}
