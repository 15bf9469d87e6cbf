#include "mesh/roster.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/map.h"
#include "base/num.h"

enum { HANDLE_END = 1 << 16 };
_Static_assert((int)GW_HANDLES_MAX < (int)HANDLE_END, "every handle + 1 fits a slot of an index");

unsigned gw_roster_bucket(const uint8_t identity[GW_IDENTITY_BYTES])
{
	return identity[0] % GW_ROSTER_BUCKETS;
}

int gw_roster_is_in(const struct gw_roster_entry *e)
{
	return e->state == GW_MEMBER_ALIVE || e->state == GW_MEMBER_SUSPECT;
}

/* If only that host can dial, it is left to do so, because a direct connection is better than a relayed one. */
int gw_roster_dialable(const struct gw_roster *r, const struct gw_roster_entry *e)
{
	const unsigned usable = e->region == 0 ? GW_DIAL_REGION | GW_DIAL_ANY : GW_DIAL_ANY;

	return (e->record->dial & usable) || (r->relays && !(gw_roster_at(r, GW_HOST_SELF)->record->dial & usable));
}

static uint64_t line_hash(const struct gw_roster_entry *e)
{
	uint8_t line[GW_IDENTITY_BYTES + 8 + 8 + 1];
	enum gw_member_state state = gw_roster_is_in(e) ? GW_MEMBER_ALIVE : e->state;

	memcpy(line, e->record->identity, GW_IDENTITY_BYTES);
	gw_put_le64(line + GW_IDENTITY_BYTES, e->incarnation);
	gw_put_le64(line + GW_IDENTITY_BYTES + 8, e->record->stamp_ns);
	line[sizeof line - 1] = (uint8_t)state;
	/* A fixed key: both ends must agree. Who can forge a line can as well say it. */
	return gw_siphash13(0x6d656d6265727321u, 0x676f647769742031u, line, sizeof line);
}

static unsigned is_gateway(const struct gw_roster_entry *e)
{
	return gw_roster_is_in(e) && e->record->dial & GW_DIAL_ANY;
}

/* Adds or takes out the entry's share of the digests. */
static void count_in(struct gw_roster *r, const struct gw_roster_entry *e)
{
	uint64_t h = e->expired ? 0 : line_hash(e);

	r->buckets[e->bucket] += h;
	r->lines[e->bucket] += !e->expired;
	r->digest += h;
	r->expires_ns = gw_min_u64(r->expires_ns, e->record->expires_ns);
	r->in += (size_t)gw_roster_is_in(e);
	r->expired += e->expired;
	r->regions[e->region].gateways += is_gateway(e);
	r->relays += is_gateway(e) && e->record->dial & GW_DIAL_RELAY;
}

static void count_out(struct gw_roster *r, const struct gw_roster_entry *e)
{
	uint64_t h = e->expired ? 0 : line_hash(e);

	r->buckets[e->bucket] -= h;
	r->lines[e->bucket] -= !e->expired;
	r->digest -= h;
	r->in -= (size_t)gw_roster_is_in(e);
	r->expired -= e->expired;
	r->regions[e->region].gateways -= is_gateway(e);
	r->relays -= is_gateway(e) && e->record->dial & GW_DIAL_RELAY;
}

/* The handle of a region, made where it is new. */
static int region_of(struct gw_roster *r, const struct gw_member_record *record, uint32_t *out)
{
	struct gw_roster_region *regions;
	char *copy;

	for (uint32_t i = 0; i < r->region_count; i++)
		if (r->regions[i].hash == record->region_hash && !strcmp(r->regions[i].name, record->region)) {
			*out = i;
			return 0;
		}
	if (r->region_count == GW_REGIONS_MAX)
		return GW_ELIMIT;
	copy = strdup(record->region);
	regions = reallocarray(r->regions, r->region_count + 1, sizeof *regions);
	if (regions)
		r->regions = regions;
	if (!copy || !regions) {
		free(copy);
		return GW_ENOMEM;
	}
	*out = r->region_count;
	r->regions[r->region_count++] = (struct gw_roster_region){.name = copy, .hash = record->region_hash};
	return 0;
}

int gw_roster_init(struct gw_roster *r, uint64_t seed, struct gw_member_record *self)
{
	struct gw_roster_entry *e;
	int err;

	memset(r, 0, sizeof *r);
	r->seed = seed;
	r->expires_ns = UINT64_MAX;
	r->oldest = r->newest = GW_HOST_NONE;
	err = gw_roster_add(r, self, GW_MEMBER_ALIVE, 0, &e);
	if (err)
		gw_roster_free(r);
	return err;
}

static struct gw_roster_entry *entry_of(const struct gw_roster *r, gw_host host)
{
	return &r->chunks[host / GW_ROSTER_CHUNK][host % GW_ROSTER_CHUNK];
}

static void entry_clear(struct gw_roster_entry *e)
{
	gw_member_record_unref(e->record);
	free(e->notes);
	memset(e, 0, sizeof *e);
}

void gw_roster_free(struct gw_roster *r)
{
	for (uint32_t i = 0; i < r->n; i++)
		entry_clear(entry_of(r, i));
	for (uint32_t i = 0; i < r->n; i += GW_ROSTER_CHUNK)
		free(r->chunks[i / GW_ROSTER_CHUNK]);
	for (uint32_t i = 0; i < r->region_count; i++)
		free(r->regions[i].name);
	free(r->regions);
	free(r->chunks);
	free(r->changes);
	free(r->by_identity.slots);
	free(r->by_curve.slots);
	memset(r, 0, sizeof *r);
}

/* --- the indexes --- */

typedef const uint8_t *key_of(const struct gw_member_record *record);

static const uint8_t *identity_of(const struct gw_member_record *record)
{
	return record->identity;
}

static const uint8_t *curve_of(const struct gw_member_record *record)
{
	return record->curve;
}

static uint64_t hash_of(const struct gw_roster *r, const uint8_t key[32])
{
	return gw_siphash13(r->seed, ~r->seed, key, 32);
}

/* The hash's low bits say where to begin, its highest lie beside the handle: so whatever else is on the way need not be
 * looked at. */
static uint32_t slot_of(uint64_t hash, gw_host host)
{
	return (uint32_t)(hash >> 32) / HANDLE_END * HANDLE_END + host + 1;
}

static struct gw_roster_entry *find(const struct gw_roster *r, const struct gw_roster_index *x, key_of *of,
				    const uint8_t key[32], uint64_t hash)
{
	if (!x->size)
		return NULL;
	for (size_t i = hash & (x->size - 1); x->slots[i]; i = (i + 1) & (x->size - 1)) {
		gw_host host = x->slots[i] % HANDLE_END - 1;
		struct gw_roster_entry *e = x->slots[i] == slot_of(hash, host) ? gw_roster_at(r, host) : NULL;

		if (e && !memcmp(of(e->record), key, 32))
			return e;
	}
	return NULL;
}

static void place(struct gw_roster_index *x, uint64_t hash, gw_host host)
{
	size_t i = hash & (x->size - 1);

	while (x->slots[i])
		i = (i + 1) & (x->size - 1);
	x->slots[i] = slot_of(hash, host);
	x->taken++;
}

/* Sees to it that `more` have room. */
static int index_room(const struct gw_roster *r, struct gw_roster_index *x, key_of *of, size_t more)
{
	struct gw_roster_index bigger = {.size = 16};

	if (x->size && (x->taken + more) * 4 <= x->size * 3)
		return 0;
	while ((r->count + more) * 4 > bigger.size * 3 - bigger.size / 4)
		bigger.size *= 2;
	bigger.slots = calloc(bigger.size, sizeof *bigger.slots);
	if (!bigger.slots)
		return GW_ENOMEM;
	for (gw_host h = 0; h < r->n; h++) {
		const struct gw_roster_entry *e = gw_roster_at(r, h);

		if (e)
			place(&bigger, hash_of(r, of(e->record)), h);
	}
	free(x->slots);
	*x = bigger;
	return 0;
}

int gw_roster_reserve(struct gw_roster *r, size_t members)
{
	size_t more = gw_min_u64(members, GW_MEMBERS_MAX);
	int err = index_room(r, &r->by_identity, identity_of, more);

	return err ? err : index_room(r, &r->by_curve, curve_of, more);
}

struct gw_roster_entry *gw_roster_find(const struct gw_roster *r, const uint8_t identity[GW_IDENTITY_BYTES])
{
	return find(r, &r->by_identity, identity_of, identity, hash_of(r, identity));
}

struct gw_roster_entry *gw_roster_find_curve(const struct gw_roster *r, const uint8_t curve[32])
{
	return find(r, &r->by_curve, curve_of, curve, hash_of(r, curve));
}

size_t gw_roster_count(const struct gw_roster *r)
{
	return r->count;
}

const char *gw_roster_region_name(const struct gw_roster *r, uint32_t region)
{
	return region < r->region_count ? r->regions[region].name : "";
}

/* A chunk for the next handle. */
static int grow(struct gw_roster *r)
{
	size_t n = r->n / GW_ROSTER_CHUNK;
	struct gw_roster_entry **chunks;

	if (r->n % GW_ROSTER_CHUNK)
		return 0;
	chunks = reallocarray(r->chunks, n + 1, sizeof *chunks);
	if (!chunks)
		return GW_ENOMEM;
	r->chunks = chunks;
	chunks[n] = calloc(GW_ROSTER_CHUNK, sizeof **chunks);
	return chunks[n] ? 0 : GW_ENOMEM;
}

static int take_handle(struct gw_roster *r, gw_host *out)
{
	if (r->n - r->count > GW_HANDLES_RESTING) {
		*out = r->first_free;
		r->first_free = entry_of(r, *out)->host;
		return 0;
	}
	if (grow(r))
		return GW_ENOMEM;
	*out = r->n++;
	return 0;
}

int gw_roster_add(struct gw_roster *r, struct gw_member_record *record, enum gw_member_state state,
		  uint64_t incarnation, struct gw_roster_entry **out)
{
	uint64_t identity = hash_of(r, record->identity), curve = hash_of(r, record->curve);
	struct gw_roster_entry *e;
	uint32_t region;
	gw_host host;
	int err;

	if (find(r, &r->by_identity, identity_of, record->identity, identity))
		return GW_EEXIST;
	if (find(r, &r->by_curve, curve_of, record->curve, curve))
		return GW_EDUPLICATE;
	if (gw_roster_count(r) >= GW_MEMBERS_MAX)
		return GW_ELIMIT;
	err = region_of(r, record, &region);
	if (!err)
		err = index_room(r, &r->by_identity, identity_of, 1);
	if (!err)
		err = index_room(r, &r->by_curve, curve_of, 1);
	if (!err)
		err = take_handle(r, &host);
	if (err)
		return err;
	e = entry_of(r, host);
	*e = (struct gw_roster_entry){.record = gw_member_record_ref(record),
				      .host = host,
				      .region = region & (GW_REGIONS_MAX - 1),
				      .bucket = gw_roster_bucket(record->identity) & (GW_ROSTER_BUCKETS - 1),
				      .state = state & 3,
				      .incarnation = incarnation,
				      .link = -1};
	place(&r->by_identity, identity, e->host);
	place(&r->by_curve, curve, e->host);
	r->count++;
	count_in(r, e);
	*out = e;
	return 0;
}

const struct gw_roster_notes *gw_roster_notes(const struct gw_roster_entry *e)
{
	static const struct gw_roster_notes none;

	return e->notes ? e->notes : &none;
}

struct gw_roster_notes *gw_roster_note(struct gw_roster *r, struct gw_roster_entry *e)
{
	if (!e->notes)
		e->notes = calloc(1, sizeof *e->notes);
	return e->notes ? e->notes : &r->lost;
}

void gw_roster_set(struct gw_roster *r, struct gw_roster_entry *e, enum gw_member_state state, uint64_t incarnation)
{
	count_out(r, e);
	e->state = state & 3;
	e->incarnation = incarnation;
	count_in(r, e);
}

void gw_roster_set_expired(struct gw_roster *r, struct gw_roster_entry *e, int expired)
{
	if (e->expired == (expired != 0))
		return;
	count_out(r, e);
	e->expired = expired != 0;
	count_in(r, e);
}

int gw_roster_set_record(struct gw_roster *r, struct gw_roster_entry *e, struct gw_member_record *record)
{
	const struct gw_roster_entry *other = gw_roster_find_curve(r, record->curve);
	uint32_t region;
	int err;

	assert(!memcmp(e->record->identity, record->identity, GW_IDENTITY_BYTES));
	if (other && other != e)
		return GW_EDUPLICATE;
	err = region_of(r, record, &region);
	if (!err && e->host == GW_HOST_SELF && region != 0)
		err = GW_EINVAL;
	if (!err && !other)
		err = index_room(r, &r->by_curve, curve_of, 1);
	if (err)
		return err;
	count_out(r, e);
	gw_member_record_ref(record);
	gw_member_record_unref(e->record);
	e->record = record;
	e->expired = 0;
	e->region = region & (GW_REGIONS_MAX - 1);
	count_in(r, e);
	if (!other)
		place(&r->by_curve, hash_of(r, record->curve), e->host);
	return 0;
}

static gw_host *link_after(struct gw_roster *r, gw_host host)
{
	return host == GW_HOST_NONE ? &r->oldest : &gw_roster_change(r, gw_roster_at(r, host))->newer;
}

static gw_host *link_before(struct gw_roster *r, gw_host host)
{
	return host == GW_HOST_NONE ? &r->newest : &gw_roster_change(r, gw_roster_at(r, host))->older;
}

static void unlink_news(struct gw_roster *r, const struct gw_roster_entry *e)
{
	const struct gw_roster_change *c;

	if (!e->change)
		return;
	c = gw_roster_change(r, e);
	*link_after(r, c->older) = c->newer;
	*link_before(r, c->newer) = c->older;
}

static int change_add(struct gw_roster *r, struct gw_roster_entry *e)
{
	if (r->change_free) {
		e->change = r->change_free;
		r->change_free = gw_roster_change(r, e)->newer;
		return 0;
	}
	if (r->change_count == r->change_cap) {
		uint32_t cap = r->change_cap + r->change_cap / 4 + 16;
		struct gw_roster_change *v = reallocarray(r->changes, cap, sizeof *v);

		if (!v)
			return GW_ENOMEM;
		r->changes = v;
		r->change_cap = cap;
	}
	e->change = ++r->change_count;
	return 0;
}

void gw_roster_news(struct gw_roster *r, struct gw_roster_entry *e, gw_host from)
{
	uint64_t record_seq = e->change ? gw_roster_change(r, e)->record_seq : 0;

	e->unsaid = 0;
	unlink_news(r, e);
	if (!e->change && change_add(r, e))
		return;
	*gw_roster_change(r, e) = (struct gw_roster_change){++r->news_seq, record_seq, r->newest, GW_HOST_NONE, from};
	*link_after(r, r->newest) = e->host;
	r->newest = e->host;
}

void gw_roster_record_news(struct gw_roster *r, struct gw_roster_entry *e, gw_host from)
{
	gw_roster_news(r, e, from);
	if (e->change)
		gw_roster_change(r, e)->record_seq = r->news_seq;
}

const struct gw_roster_entry *gw_roster_news_after(const struct gw_roster *r, uint64_t seq)
{
	const struct gw_roster_entry *e = r->news_seq > seq ? gw_roster_at(r, r->newest) : NULL, *first = NULL;

	for (; e && gw_roster_change(r, e)->seq > seq; e = gw_roster_at(r, gw_roster_change(r, e)->older))
		first = e;
	return first;
}

const struct gw_roster_entry *gw_roster_news_next(const struct gw_roster *r, const struct gw_roster_entry *e)
{
	return gw_roster_at(r, gw_roster_change(r, e)->newer);
}

void gw_roster_forget(struct gw_roster *r, struct gw_roster_entry *e)
{
	assert(e->host != GW_HOST_SELF);
	count_out(r, e);
	unlink_news(r, e);
	if (e->change) {
		gw_roster_change(r, e)->newer = r->change_free;
		r->change_free = e->change;
	}
	*(r->n == r->count ? &r->first_free : &entry_of(r, r->last_free)->host) = e->host;
	r->last_free = e->host;
	r->count--;
	entry_clear(e);
}
