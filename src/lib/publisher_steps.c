#include "lib/publisher_steps.h"

#include <stdio.h>
#include <string.h>

void gw_put_steps_init(struct gw_put_steps *s)
{
	s->sender_lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
	s->lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
	s->added = s->removed = 0;
}

void gw_put_steps_add(struct gw_put_steps *s, const struct gw_m_pub_step *m)
{
	s->after = m->serial;
	pthread_mutex_lock(&s->lock);
	if (s->added - s->removed == GW_PUT_STEPS_MAX)
		s->removed++;
	(void)snprintf(s->ring[s->added++ % GW_PUT_STEPS_MAX], GW_PUT_STEP_BYTES, "%.*s", (int)m->json.n,
		       m->json.n ? m->json.p : "");
	pthread_mutex_unlock(&s->lock);
}

const char *gw_put_steps_take(struct gw_put_steps *s)
{
	const char *text = NULL;

	pthread_mutex_lock(&s->lock);
	if (s->removed != s->added)
		text = memcpy(s->taken, s->ring[s->removed++ % GW_PUT_STEPS_MAX], sizeof s->taken);
	pthread_mutex_unlock(&s->lock);
	return text;
}
