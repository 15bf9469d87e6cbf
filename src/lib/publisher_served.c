/* Finds earlier bits of a part that is about to be quantised, without asking the daemon. Only those of the run's first
 * checkpoint decide the result, so that it is the same on every rank and after a restart. */
#include <stdio.h>
#include <unistd.h>

#include "base/utf8.h"
#include "io/os/files/fs_os.h"
#include "lib/publisher.h"

static const char *origin_path(const struct godwit_publisher *p)
{
	return access(p->served.path, R_OK) ? p->info.checkpoint : p->served.path;
}

/* A mixture of experts is slow to open, so the checkpoint stays open until it changes. */
void gw_put_take_rules(struct godwit_publisher *p, const struct gw_m_pub_begun *m)
{
	struct gw_checkpoint *c = p->served.checkpoint;

	p->served = (struct gw_put_served){.rules = m->all_rules, .checkpoint = c};
	(void)snprintf(p->served.path, sizeof p->served.path, "%.*s", (int)m->checkpoint.n,
		       m->checkpoint.n ? m->checkpoint.p : "");
	if (c &&
	    (memcmp(m->run, p->result.run, sizeof m->run) != 0 || strcmp(gw_checkpoint_path(c), origin_path(p)) != 0 ||
	     access(origin_path(p), R_OK) || gw_checkpoint_check_unwritten(c, NULL)))
		gw_put_close_checkpoint(p);
}

const char *godwit_publisher_checkpoint(const struct godwit_publisher *p)
{
	return p->served.path[0] && access(p->info.checkpoint, R_OK) ? p->served.path : p->info.checkpoint;
}

void gw_put_close_checkpoint(struct godwit_publisher *p)
{
	gw_checkpoint_close(p->served.checkpoint);
	p->served.checkpoint = NULL;
}

static const uint8_t *in_checkpoint(struct godwit_publisher *p, const struct gw_tensor *t)
{
	struct gw_put_served *s = &p->served;
	const struct gw_tensor *saved;

	if (!s->checkpoint && !s->is_unreadable)
		s->is_unreadable = gw_checkpoint_open_model(&s->checkpoint, gw_fs_os(), origin_path(p), NULL) != 0;
	saved = s->checkpoint ? gw_checkpoint_find(s->checkpoint, t->name) : NULL;
	return saved && saved->dtype == t->dtype && saved->bytes == t->bytes ? saved->p : NULL;
}

const uint8_t *gw_put_served_bits(struct godwit_publisher *p, const struct gw_put_target *part, uint64_t offset,
				  int wants_origin, int *is_copy)
{
	const struct gw_tensor *t = &p->tensors[part->tensor].is;
	const uint8_t *copy = gw_share_old_bits(part->copy), *whole = NULL;
	const uint64_t rules = p->served.rules;
	const int lacks_previous = (!copy && !p->version.is_shared) || p->flags & GODWIT_REWIND;
	const int needs_origin = wants_origin && rules && !p->version.begin.is_further;

	if (lacks_previous && !wants_origin && rules && !(rules & GW_RULES_UNSETTLED))
		return NULL;
	if (lacks_previous || (wants_origin && rules))
		whole = in_checkpoint(p, t);
	p->served.findings.lacks_origin |= needs_origin && !whole;
	if (!whole && p->version.is_shared)
		whole = p->base.p + t->offset;
	*is_copy = !whole;
	p->served.findings.has_kept |= needs_origin && !whole && !copy; /* Nothing shows that it would not have. */
	return whole ? whole + offset : copy;
}

/* The first checkpoint of a further precision is Godwit's own work, so its rule is not in doubt. */
int gw_put_check_findings(struct godwit_publisher *p)
{
	const uint64_t settled = p->version.begin.is_further ? GW_RULES_UNSETTLED : 0;

	return gw_findings_check(&p->served.findings, p->served.rules & ~settled, &p->why);
}

void gw_put_note_findings(struct godwit_publisher *p)
{
	char text[GW_FINDINGS_TEXT], joined[sizeof text + 2 + sizeof p->note];
	const char *warning =
		p->served.lacks_findings ? "" : gw_findings_warning(&p->served.findings, p->served.rules, text);

	(void)snprintf(joined, sizeof joined, "%s%s%s", warning, warning[0] && p->note[0] ? "; " : "", p->note);
	(void)gw_utf8_clean(p->note, sizeof p->note, joined);
}
