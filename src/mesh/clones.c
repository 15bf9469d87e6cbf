/*
 * Detects two daemons that run under one identity (proto/MESSAGES.md, "Cloned hosts").
 *
 * Every daemon names its instance in link_hello, ping and ack. When a member's instance changes, the member has either
 * restarted or been cloned, so this host sends it checks for a while. Two instances were alive at the same time if each
 * has answered a check that was sent after the other was first heard. No restart can produce that, however late its
 * messages arrive, and the proof compares no clocks of different hosts.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/utf8.h"
#include "mesh/inner.h"

enum { CASES_MAX = 1024, INSTANCES_MAX = 4, HOPS_MAX = 32 };

#define CHECK_FOR (10 * GW_MESH_SECOND)	  /* after the last change of instance */
#define PROOF_LASTS (3 * GW_MESH_SECOND)  /* an older answer does not show that its sender still runs */
#define REPORT_EVERY (2 * GW_MESH_SECOND) /* from one host about one member */
#define REPORT_LASTS (12 * GW_MESH_SECOND)

struct instance {
	uint32_t id;		    /* 0: free slot */
	uint64_t first_ns, last_ns; /* when it was heard */
	uint64_t asked_ns;	    /* when the latest check that it answered was sent */
	char address[GW_CLONE_ADDRESS_MAX + 1];
};

/* A member that this host is checking, or that was reported as cloned, or both. */
struct gw_clone_case {
	struct gw_clone_case *next;
	gw_host host;
	uint64_t check_until_ns, checked_ns;
	int dial; /* also check the daemon at the address in the member's record */
	struct instance instances[INSTANCES_MAX];
	uint64_t cloned_until_ns; /* 0: not reported */
	uint64_t next_report_ns;
	struct gw_clone clone;
};

static struct gw_clone_case *find_case(const struct gw_mesh *m, gw_host host)
{
	struct gw_clone_case *c = m->cases;

	while (c && c->host != host)
		c = c->next;
	return c;
}

/* Returns NULL if there is no room. Checks and reports are repeated, so a later one can take its place. */
static struct gw_clone_case *open_case(struct gw_mesh *m, gw_host host)
{
	struct gw_clone_case *c = find_case(m, host);
	size_t count = 0;

	if (c)
		return c;
	for (c = m->cases; c; c = c->next)
		count++;
	c = count < CASES_MAX || host == GW_HOST_SELF ? calloc(1, sizeof *c) : NULL;
	if (!c)
		return NULL;
	c->host = host;
	c->next = m->cases;
	m->cases = c;
	return c;
}

static void copy_address(char out[GW_CLONE_ADDRESS_MAX + 1], struct gw_text text)
{
	char raw[GW_CLONE_ADDRESS_MAX + 1];

	(void)snprintf(raw, sizeof raw, "%.*s", (int)text.n, text.n ? text.p : "");
	(void)gw_utf8_clean(out, GW_CLONE_ADDRESS_MAX + 1, raw);
}

/* --- reports --- */

static void send_report(const struct gw_mesh *m, const struct gw_clone_case *c, gw_host to, unsigned hops,
			struct gw_actions *out)
{
	const struct gw_clone *copy = gw_arena_copy(&out->arena, &c->clone, sizeof c->clone);
	struct gw_m_clone_report *r;

	if (!copy) {
		out->err = GW_ENOMEM;
		return;
	}
	r = &gw_actions_send(out, to, GW_MSG_clone_report)->u.clone_report;
	memcpy(r->identity, gw_roster_at(&m->roster, c->host)->record->identity, GW_IDENTITY_BYTES);
	r->first = (struct gw_text){copy->address[0], strlen(copy->address[0])};
	r->second = (struct gw_text){copy->address[1], strlen(copy->address[1])};
	r->hops = (uint8_t)hops;
}

/* Marks the member as cloned, and tells the neighbours unless they were told a moment ago. */
static void report(struct gw_mesh *m, struct gw_clone_case *c, gw_host from, unsigned hops, uint64_t now,
		   struct gw_actions *out)
{
	gw_host v[GW_MESH_LINKS_MAX];
	size_t n;

	if (!c->cloned_until_ns)
		gw_mesh_note(out, GW_LOGGED(member_cloned), c->host);
	c->cloned_until_ns = now + REPORT_LASTS;
	if (now < c->next_report_ns || hops >= HOPS_MAX)
		return;
	c->next_report_ns = now + REPORT_EVERY;
	n = gw_mesh_neighbours(m, v, GW_MESH_LINKS_MAX);
	for (size_t i = 0; i < n; i++)
		if (v[i] != from && v[i] != c->host)
			send_report(m, c, v[i], hops, out);
}

void gw_mesh_clone_report(struct gw_mesh *m, gw_host from, const struct gw_m_clone_report *r, uint64_t now,
			  struct gw_actions *out)
{
	const struct gw_roster_entry *e = gw_roster_find(&m->roster, r->identity);
	struct gw_clone_case *c = e && !e->out ? open_case(m, e->host) : NULL;

	if (!c)
		return;
	copy_address(c->clone.address[0], r->first);
	copy_address(c->clone.address[1], r->second);
	report(m, c, from, r->hops + 1U, now, out);
}

/* --- checks --- */

static void send_check(struct gw_clone_case *c, uint64_t now, struct gw_actions *out)
{
	c->checked_ns = now;
	gw_actions_send(out, c->host, GW_MSG_instance_check)->u.instance_check.asked_ns = now;
}

/* Among many clones the first ones keep their slots, since a proof needs the same two twice. */
static struct instance *note_instance(struct gw_clone_case *c, uint32_t id, uint64_t now)
{
	struct instance *spare = NULL;

	for (struct instance *i = c->instances; i < c->instances + INSTANCES_MAX; i++) {
		if (i->id == id) {
			i->last_ns = now;
			return i;
		}
		if (!i->id || now - i->last_ns > CHECK_FOR)
			spare = i;
	}
	if (spare)
		*spare = (struct instance){.id = id, .first_ns = now, .last_ns = now};
	return spare;
}

/* Returns whether the instance differs from the one that spoke before. */
static int note_change(struct gw_mesh *m, gw_host from, uint32_t instance, uint64_t now)
{
	struct gw_roster_entry *e = gw_roster_at(&m->roster, from);
	struct gw_roster_notes *notes = gw_roster_note(&m->roster, e);
	const uint32_t before = notes->instance;
	struct gw_clone_case *c;

	if (!instance || notes != e->notes || from == GW_HOST_SELF)
		return 0;
	notes->instance = instance;
	c = before && before != instance ? open_case(m, from) : NULL;
	if (c)
		c->check_until_ns = now + CHECK_FOR;
	return c != NULL;
}

void gw_mesh_instance_seen(struct gw_mesh *m, gw_host from, uint32_t instance, uint64_t now, struct gw_actions *out)
{
	/* At once, because the other clone will soon take over the connection. */
	if (note_change(m, from, instance, now))
		send_check(find_case(m, from), now, out);
}

static int answered_after(const struct instance *a, const struct instance *b, uint64_t now)
{
	return a->asked_ns > b->first_ns && now - a->asked_ns < PROOF_LASTS;
}

void gw_mesh_instance_reply(struct gw_mesh *m, gw_host from, const struct gw_m_instance_reply *r, uint64_t now,
			    struct gw_actions *out)
{
	struct gw_clone_case *c;
	struct instance *a;

	(void)note_change(m, from, r->instance, now);
	c = find_case(m, from);
	a = c && r->instance && r->asked_ns <= c->checked_ns ? note_instance(c, r->instance, now) : NULL;
	if (!a)
		return;
	a->asked_ns = gw_max_u64(a->asked_ns, r->asked_ns);
	copy_address(a->address, r->address);
	for (const struct instance *b = c->instances; b < c->instances + INSTANCES_MAX; b++) {
		int swap;

		if (b == a || !answered_after(a, b, now) || !answered_after(b, a, now))
			continue;
		swap = strcmp(a->address, b->address) > 0; /* so that all hosts show the same text */
		memcpy(c->clone.address[swap], a->address, sizeof a->address);
		memcpy(c->clone.address[!swap], b->address, sizeof b->address);
		report(m, c, GW_HOST_NONE, 0, now, out);
		/* With every answer, since its sender is the one that has a connection now. */
		send_report(m, c, from, 0, out);
		return;
	}
}

void gw_mesh_clone_suspect(struct gw_mesh *m, gw_host host, uint64_t now)
{
	struct gw_clone_case *c = open_case(m, host);

	if (!c)
		return;
	c->check_until_ns = now + CHECK_FOR;
	c->dial = 1;
}

void gw_mesh_clones_tick(struct gw_mesh *m, uint64_t now, struct gw_actions *out)
{
	for (struct gw_clone_case **at = &m->cases, *c; (c = *at) != NULL;) {
		if (c->cloned_until_ns && now >= c->cloned_until_ns) {
			c->cloned_until_ns = 0;
			gw_mesh_note(out, GW_LOGGED(member_unique), c->host);
		}
		if (now < c->check_until_ns) {
			const struct gw_roster_entry *e = gw_roster_at(&m->roster, c->host);

			if (c->dial)
				(void)gw_mesh_link_dial(m, c->host, now, out);
			if (e->linked && gw_roster_notes(e)->instance)
				send_check(c, now, out);
		} else if (!c->cloned_until_ns) {
			*at = c->next;
			free(c);
			continue;
		}
		at = &c->next;
	}
}

void gw_mesh_clones_forget(struct gw_mesh *m, gw_host host)
{
	for (struct gw_clone_case **at = &m->cases, *c; (c = *at) != NULL;) {
		if (host != GW_HOST_NONE && c->host != host) {
			at = &c->next;
			continue;
		}
		*at = c->next;
		free(c);
	}
}

/* --- what the owner reads --- */

const struct gw_clone *gw_mesh_clone(const struct gw_mesh *m, gw_host host)
{
	const struct gw_clone_case *c = find_case(m, host);

	return c && c->cloned_until_ns ? &c->clone : NULL;
}

size_t gw_mesh_clone_count(const struct gw_mesh *m)
{
	size_t count = 0;

	for (const struct gw_clone_case *c = m->cases; c; c = c->next)
		count += c->cloned_until_ns != 0;
	return count;
}

uint64_t gw_mesh_rival_stamp(const struct gw_mesh *m)
{
	return gw_mesh_clone(m, GW_HOST_SELF) || m->last_ns - m->rival_ns < CHECK_FOR ? 0 : m->rival_stamp;
}
