#include "daemon/pool/pool_publish.h"

#include <stdlib.h>
#include <string.h>

#include "base/slist.h"
#include "daemon/publish/owners.h"
#include "gate/want.h"
#include "report/record.h"

static struct gw_pool_question *question_of(struct gw_post *post)
{
	return (struct gw_pool_question *)((char *)post - offsetof(struct gw_pool_question, post));
}

static void on_answer(struct gw_post *post)
{
	struct gw_pool_question *q = question_of(post);

	GW_SLIST_REMOVE(q->publisher->questions, q);
	if (q->answered)
		q->answered(q->ctx, q);
	gw_front_settle(q->publisher->front);
	free(q);
}

/* --- on the daemon's thread --- */

static void answer(void *ctx, const struct gw_publish_result *result)
{
	struct gw_pool_question *q = ctx;

	q->result = *result;
	q->post.fn = on_answer;
	gw_loop_post(q->publisher->front->loop, &q->post);
}

static void on_question(struct gw_post *post)
{
	struct gw_pool_question *q = question_of(post);
	const struct gw_pool_publisher *own = q->publisher;
	const struct gw_publish_request request = {.path = q->path,
						   .has_version = q->has_version,
						   .version = q->version,
						   .rewind = q->rewinds,
						   .is_pool_update = 1,
						   .adapter = q->adapter,
						   .job = q->job,
						   .has_bases = q->base.has_version,
						   .base_from = q->base.version,
						   .base_to = q->base.version,
						   .mirror = "",
						   .run_name = "",
						   .keep = "",
						   .step = "",
						   .folder = GW_FOLDER_EXPORT};
	struct gw_publisher *publisher = own->env->stopping ? NULL : gw_publishers_find(own->all, own->policy);
	struct gw_publish_result result = {0};

	if (!publisher) {
		result.err = gw_diag_set(&result.why, GW_EINVAL, "%s",
					 own->env->stopping
						 ? "the daemon is stopping"
						 : "this host does not publish the pool's policy; see publish.policy");
	} else if (q->base.has_run && !gw_is_same_job(q->base.run, gw_publisher_run(publisher))) {
		result.err =
			gw_diag_set(&result.why, GW_EINVAL,
				    "the run of the adapter's base has been rewound or replaced; start the trainer "
				    "again on the weights that are served now");
	} else if (q->withdraws) {
		result.err = gw_owners_check_unload(publisher, q->adapter, &result.why);
		if (!result.err)
			result.err = gw_publisher_withdraw(publisher, gw_text_of(q->adapter), &result.why);
	} else if (!q->path[0]) {
		result.version = gw_publisher_newest(publisher);
		memcpy(result.run, gw_publisher_run(publisher), sizeof result.run);
		q->abandoned = gw_publisher_abandoned(publisher);
		q->is_publishing = gw_publisher_is_busy(publisher);
	} else if ((result.err = gw_publisher_publish(publisher, &request, answer, q)) == 0) {
		return;
	}
	answer(q, &result);
}

/* --- on the pool's thread --- */

struct gw_pool_question *gw_pool_question_ask(struct gw_pool_publisher *publisher, const struct gw_pool_question *q)
{
	struct gw_pool_question *copy = malloc(sizeof *copy);

	if (!copy)
		return NULL;
	*copy = *q;
	copy->publisher = publisher;
	copy->next = publisher->questions;
	publisher->questions = copy;
	copy->post.fn = on_question;
	gw_loop_post(publisher->env->loop, &copy->post);
	return copy;
}

void gw_pool_questions_free(struct gw_pool_publisher *publisher)
{
	for (struct gw_pool_question *q; (q = publisher->questions) != NULL;) {
		publisher->questions = q->next;
		free(q);
	}
}
