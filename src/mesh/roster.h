/*
 * The table of all members: identity → handle, record, state. One per node; mesh alone changes it, others read.
 *
 * Handles (gw_host) are given in order of first mention; 0 is this host. That of a forgotten member is given again when
 * GW_HANDLES_RESTING more have been forgotten, so that nothing under way still means it. Region handles are never given again;
 * 0 is this host's region. Limits: GW_MEMBERS_MAX members at a time, GW_REGIONS_MAX regions in a process's life.
 *
 * For anti-entropy the table keeps digests: each member adds a keyed hash of (identity, incarnation, whether it
 * is in, the record's stamp) to the sum of one of 64 buckets, so that a change costs one hash and equal tables
 * have equal sums. A suspect counts as alive: suspicion passes by itself. A record that has expired does not count: who
 * has joined since cannot take it.
 *
 * News order: members changed lately form a list in order of their last change (`news_seq`), from which each
 * link is told what it has not heard. So the backlog of a link is one number, bounded by the table.
 *
 * An entry takes 48 bytes and its two places in the indexes about 13, so that a process can hold the tables of ten
 * thousand hosts (tests/sim): what is remembered of few members lies in notes of their own.
 */
#ifndef GW_MESH_ROSTER_H
#define GW_MESH_ROSTER_H

#include "mesh/record.h"
#include "wire/step.h"

enum {
	GW_MEMBERS_MAX = 16384,
	GW_HANDLES_RESTING = 4096,
	GW_HANDLES_MAX = GW_MEMBERS_MAX + GW_HANDLES_RESTING,
	GW_REGIONS_MAX = 1024,
	GW_ROSTER_BUCKETS = 64,
	GW_ROSTER_CHUNK = 64,
	GW_WITNESSES = 3, /* so many make a suspicion certain; further ones add nothing */
};

/* Order matters: at one incarnation the later state wins. */
enum gw_member_state { GW_MEMBER_ALIVE, GW_MEMBER_SUSPECT, GW_MEMBER_DEAD, GW_MEMBER_LEFT, GW_MEMBER_STATES };

struct gw_suspicion {
	uint64_t since_ns;
	unsigned count;
	uint8_t judged; /* another host says that it is dead */
	uint8_t by[GW_WITNESSES][16];
};

/* Mesh's own. */
struct gw_roster_notes {
	uint64_t gone_ns;	/* when it was last found to be suspect, dead or gone */
	uint64_t retry_ns;	/* not to be dialled before */
	uint64_t heard_ns;	/* the last word of its own */
	uint64_t told_ns;	/* when it was last told what is said of it */
	uint64_t deaf_ns;	/* records from it are not looked at before */
	uint32_t instance;	/* of the daemon that last spoke under this identity; 0: unknown */
	uint8_t fails;		/* dials in a row that failed */
	uint8_t slanders;	/* deaths that it has made up */
	uint8_t refusals;	/* records that it passed on and that did not verify */
	struct gw_suspicion suspicion; /* while suspect */
};

/* A member's place in the news order. */
struct gw_roster_change {
	uint64_t seq;
	uint64_t record_seq;  /* when its record was last news; 0: never */
	gw_host older, newer; /* GW_HOST_NONE at the ends */
	gw_host from;	      /* who told us: not told again */
};

_Static_assert(GW_REGIONS_MAX <= 1 << 10 && GW_ROSTER_BUCKETS <= 1 << 6 && GW_MEMBER_STATES <= 1 << 2, "they fit an entry");
struct gw_roster_entry {
	struct gw_member_record *record; /* NULL where forgotten */
	uint64_t incarnation;
	uint64_t follows; /* what it announced in that incarnation: wire/follows.h */

	/* Mesh's own. */
	struct gw_roster_notes *notes;
	uint32_t change; /* index into changes + 1; 0: it has never been news */
	uint32_t score;	 /* rendezvous weight of this member for this host */

	gw_host host; /* where forgotten: the one forgotten next */
	unsigned region : 10;
	unsigned linked : 1; /* a link is up, whoever asked for it */
	unsigned out : 1;    /* by order: to be forgotten */
	unsigned listed : 1; /* by the comparison under way */
	unsigned expired : 1; /* its record has: no part of digests and comparisons */
	unsigned unsaid : 1; /* its last change was not made news */
	unsigned bucket : 6; /* gw_roster_bucket: a comparison need not read every record */
	unsigned state : 2;  /* enum gw_member_state */
	int8_t link;	     /* index into mesh's links, -1 none */
};

/* Handles by a key of 32 bytes that lies in the record. Places of what is gone stay taken until it grows. */
struct gw_roster_index {
	uint32_t *slots; /* handle + 1, and above it some of the key's hash */
	size_t taken, size;
};

struct gw_roster_region {
	char *name;
	uint32_t hash;	   /* of the name */
	uint32_t gateways; /* members that are in and can be dialled from other regions */
};

struct gw_roster {
	uint64_t seed;
	struct gw_roster_index by_identity, by_curve;
	struct gw_roster_entry **chunks; /* of GW_ROSTER_CHUNK entries: they stay where they are */
	uint32_t n;			 /* handles given */
	gw_host first_free, last_free;	 /* of the n - count that are forgotten */
	size_t count, in;		 /* members; those alive or suspect */
	size_t expired;
	size_t relays; /* that are in */
	struct gw_roster_region *regions;
	uint32_t region_count;
	uint64_t expires_ns; /* no record of another host expires earlier */
	uint64_t news_seq;
	gw_host oldest, newest;
	struct gw_roster_change *changes;
	uint32_t change_count, change_cap;
	uint32_t change_free; /* as in an entry; the next one in its `newer` */
	uint64_t digest, buckets[GW_ROSTER_BUCKETS];
	uint32_t lines[GW_ROSTER_BUCKETS]; /* members that count in each */
	struct gw_roster_notes lost; /* written where there is no memory, read by nobody */
};

/* Handle 0 and region 0 come from `self`, of which a reference is taken. */
int gw_roster_init(struct gw_roster *r, uint64_t seed, struct gw_member_record *self);
void gw_roster_free(struct gw_roster *r);
/* So many are about to be added: the indexes grow once. */
int gw_roster_reserve(struct gw_roster *r, size_t members);

/* NULL where unknown. */
struct gw_roster_entry *gw_roster_find(const struct gw_roster *r, const uint8_t identity[GW_IDENTITY_BYTES]);
static inline struct gw_roster_entry *gw_roster_at(const struct gw_roster *r, gw_host host)
{
	struct gw_roster_entry *e = host < r->n ? &r->chunks[host / GW_ROSTER_CHUNK][host % GW_ROSTER_CHUNK] : NULL;

	return e && e->record ? e : NULL;
}
/* Whose links use that key: for admitting connections, of those whose record has not expired. */
struct gw_roster_entry *gw_roster_find_curve(const struct gw_roster *r, const uint8_t curve[32]);
size_t gw_roster_count(const struct gw_roster *r);
const char *gw_roster_region_name(const struct gw_roster *r, uint32_t region);
/* Whether this host may dial that one by the addresses in its certificate. */
int gw_roster_dialable(const struct gw_roster *r, const struct gw_roster_entry *e);
/* Alive or suspect: counts as a member in all that is decided from membership. */
int gw_roster_is_in(const struct gw_roster_entry *e);

/* Takes a reference of the record. GW_EEXIST; GW_EDUPLICATE where another member has its CURVE key; GW_ELIMIT,
 * GW_ENOMEM. */
int gw_roster_add(struct gw_roster *r, struct gw_member_record *record, enum gw_member_state state,
		  uint64_t incarnation, struct gw_roster_entry **out);
void gw_roster_set(struct gw_roster *r, struct gw_roster_entry *e, enum gw_member_state state, uint64_t incarnation);
/* Until it gets a new record. */
void gw_roster_set_expired(struct gw_roster *r, struct gw_roster_entry *e, int expired);
/* Its region may change with it, but this host's own may not (GW_EINVAL). GW_EDUPLICATE as above; GW_ELIMIT, GW_ENOMEM.
 * On error nothing changed. */
int gw_roster_set_record(struct gw_roster *r, struct gw_roster_entry *e, struct gw_member_record *record);
/* Frees the entry. Not for this host. */
void gw_roster_forget(struct gw_roster *r, struct gw_roster_entry *e);
/* To be read: all zero where there are none. */
const struct gw_roster_notes *gw_roster_notes(const struct gw_roster_entry *e);
/* To be written. */
struct gw_roster_notes *gw_roster_note(struct gw_roster *r, struct gw_roster_entry *e);
/* Of a member that is in the news order; valid until the next news. */
static inline struct gw_roster_change *gw_roster_change(const struct gw_roster *r, const struct gw_roster_entry *e)
{
	return &r->changes[e->change - 1];
}
/* The oldest news after that number, and the one after that member's; NULL where there is none. */
const struct gw_roster_entry *gw_roster_news_after(const struct gw_roster *r, uint64_t seq);
const struct gw_roster_entry *gw_roster_news_next(const struct gw_roster *r, const struct gw_roster_entry *e);
/* Makes the member the newest news; or the member and its record. Where there is no memory for that, it is left to
 * anti-entropy. */
void gw_roster_news(struct gw_roster *r, struct gw_roster_entry *e, gw_host from);
void gw_roster_record_news(struct gw_roster *r, struct gw_roster_entry *e, gw_host from);
unsigned gw_roster_bucket(const uint8_t identity[GW_IDENTITY_BYTES]);

#endif
