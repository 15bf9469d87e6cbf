#include "report/exits.h"

#include <stdio.h>
#include <string.h>

#include "base/path.h"
#include "base/utf8.h"
#include "report/record.h"

static const char *const kinds[] = {"running", "killed", "crashed"};

void gw_exit_format(char line[GW_EXIT_LINE_BYTES], const struct gw_exit *e)
{
	const int n = snprintf(line, GW_EXIT_LINE_BYTES, "%s\t%llu\t%s\t%s\t%s\t", kinds[e->kind],
			       (unsigned long long)e->wall_ns, e->release, e->cause, e->stack);

	memset(line + n, ' ', GW_EXIT_LINE_BYTES - (size_t)n);
	line[GW_EXIT_LINE_BYTES - 1] = '\n';
}

static int parse_line(char *line, struct gw_exit *e)
{
	const char *kind = strsep(&line, "\t"), *time = strsep(&line, "\t"), *release = strsep(&line, "\t");
	const char *cause = strsep(&line, "\t"), *stack = strsep(&line, "\t");
	uint64_t wall_ns = 0;

	if (!line || time[strspn(time, "0123456789")] || strlen(time) > 19)
		return 0;
	for (; *time; time++)
		wall_ns = 10 * wall_ns + (uint64_t)(*time - '0');
	for (enum gw_exit_kind k = GW_EXIT_RUNNING; k <= GW_EXIT_CRASHED; k++) {
		if (strcmp(kind, kinds[k]) != 0)
			continue;
		*e = (struct gw_exit){.kind = k, .wall_ns = wall_ns};
		(void)gw_utf8_clean(e->release, sizeof e->release, release);
		(void)gw_utf8_clean(e->cause, sizeof e->cause, cause);
		(void)gw_utf8_clean(e->stack, sizeof e->stack, stack);
		return 1;
	}
	return 0;
}

void gw_exits_read(struct gw_exits *out, struct gw_fs *fs, const char *state)
{
	char line[GW_EXIT_LINE_BYTES + 1] = "";
	struct gw_file *f;

	out->n = 0;
	if (gw_fs_open_in(fs, state, GW_EXITS_FILE, GW_OPEN_READ, &f))
		return;
	for (uint64_t i = 0; i < GW_EXITS_MAX; i++)
		if (!gw_fs_pread(fs, f, line, GW_EXIT_LINE_BYTES, i * GW_EXIT_LINE_BYTES))
			out->n += (size_t)parse_line(line, &out->v[out->n]);
	gw_fs_close(fs, f);
}

void gw_exits_summarise(const struct gw_exits *exits, struct gw_r_host_status *r)
{
	for (const struct gw_exit *e = exits->v; e < exits->v + exits->n; e++) {
		const uint64_t age_s = r->wall_ns > e->wall_ns ? (r->wall_ns - e->wall_ns) / 1000000000 : 0;

		if (age_s >= GW_EXITS_SHOWN_S)
			continue;
		r->kills += e->kind == GW_EXIT_KILLED;
		if (e->kind != GW_EXIT_CRASHED || r->crashes++)
			continue;
		r->crash_age_s = (uint32_t)age_s;
		r->crash_cause = gw_text_of(e->cause);
	}
}
