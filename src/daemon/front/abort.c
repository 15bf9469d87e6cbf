/* Ends the requests that an abort call means, where no engine will answer them. */
#include "daemon/front/front.h"
#include "gate/pick.h"

void gw_front_abort_note(struct gw_front_client *c)
{
	const struct gw_splice_range id = c->splice.id;

	if (id.to)
		(void)gw_pick_text((struct gw_bytes){c->held.p + id.from, id.to - id.from}, c->request_id,
				   sizeof c->request_id);
	c->can_abort = 1;
}

int gw_front_is_unfinished(const struct gw_front_client *c)
{
	return !c->begun || c->chunked || c->to_the_end;
}

int gw_front_may_hide_abort(const struct gw_front_client *c)
{
	return c->can_abort && !c->reports_abort && gw_front_is_unfinished(c);
}

void gw_front_abort_one(struct gw_front_client *c)
{
	if (c->begun) {
		gw_front_break(c, GW_ANSWER_ABORTED, NULL);
		return;
	}
	gw_aborted_write(&c->front->text, c->abort_form, c->request_id, c->splice.stream, c->close);
	gw_front_answer(c);
}

uint32_t gw_front_abort(struct gw_front *f, const struct gw_abort *a,
			int (*also)(const struct gw_front_client *c, const struct gw_abort *a))
{
	uint32_t n = 0;

	for (struct gw_front_client *c = f->clients, *following; c; c = following) {
		following = c->next;
		if (!c->can_abort || !gw_abort_means(a, c->request_id))
			continue;
		c->is_aborted = 1;
		if (!c->under_way || also(c, a)) {
			gw_front_abort_one(c);
			n++;
		}
	}
	return n;
}
