/* What the flip*.c files share. */
#ifndef GW_ENGINE_FLIP_INSIDE_H
#define GW_ENGINE_FLIP_INSIDE_H

#include "island/flip.h"

/* As in island_state. */
enum said { SAID_OVER = 0, SAID_BEGUN = 1, SAID_REPORTED = 2, SAID_ADOPTED = 3, SAID_POISONED = 4, SAID_WAITS = 5 };

/* Another host of the island. */
struct host {
	uint8_t id[32];
	uint8_t used, heard; /* heard: it has said its state since it is up */
	uint8_t phase;       /* enum said */
	uint8_t stages, unready;
	uint8_t instance[16], run[16], staged_run[16];
	uint64_t served, staged;
	struct gw_attempt attempt;
	uint64_t seen;       /* highest number that it proposed here */
	uint64_t asks;       /* 0, or its engine waits: the number of its question */
	uint64_t answers;    /* the number of ours that it answered last */
	uint64_t order;      /* of the last state */
};

struct part {
	enum gw_flip_phase phase;
	struct gw_attempt id;
	uint8_t run[16];
	uint64_t to;
	uint64_t until_ns; /* reported: when doubt has lasted too long */
	int err;           /* going back: why */
	uint8_t again;     /* attached in doubt: the daemon before this one took part */
	uint32_t n;        /* of members; 0 where they are not known any more */
	struct gw_r_island_member members[GW_FLIP_HOSTS_MAX + 1];
	uint8_t adopted[GW_FLIP_HOSTS_MAX + 1];
};

struct lead {
	uint8_t open, rests; /* rests: the last came to nothing; not again at once */
	uint64_t number, to, until_ns;
	uint8_t run[16];
	uint32_t n;
	struct gw_r_island_member members[GW_FLIP_HOSTS_MAX + 1];
	uint8_t reported[GW_FLIP_HOSTS_MAX + 1];
};

struct outcome {
	struct gw_attempt id;
	uint8_t decision, adopted;
};

struct gw_flip {
	uint8_t self[32];
	uint64_t report_max_ns, doubt_max_ns;
	struct host hosts[GW_FLIP_HOSTS_MAX];
	uint8_t too_many;
	struct gw_flip_local local;
	struct part part;
	struct lead lead;
	uint64_t asks;   /* the question of an engine that waits, */
	uint8_t answered; /* … and whether all have agreed to one before */
	uint64_t order;
	uint8_t stopped; /* WAIT was told, and not yet again */
	/* durable */
	uint64_t next, below;
	uint32_t record_n;
	uint64_t records[GW_FLIP_RECORDS_MAX];
	/* what was decided lately, as far as it was told here, for those who ask */
	uint32_t outcome_at;
	struct outcome outcomes[GW_FLIP_OUTCOMES_MAX];
	uint64_t since_ns; /* the phase or the engine last changed */
	uint64_t due_ns; /* of the timer that counts; 0 none */
	uint8_t slot[GW_FLIP_SLOT_MAX];
	/* of the step */
	uint64_t now_ns;
	struct gw_flip_actions *out;
};

/* flip.c: telling, and what was decided as far as this host knows */
struct gw_flip_action *gw_flip_act(struct gw_flip *f, enum gw_flip_action_kind kind);
struct gw_msg *gw_flip_send(struct gw_flip *f, const uint8_t host[32], enum gw_msg_type type);
void gw_flip_persist(struct gw_flip *f);
int gw_flip_is_self(const struct gw_flip *f, const uint8_t host[32]);
struct host *gw_flip_find(struct gw_flip *f, const uint8_t id[32]);
int gw_flip_attached(const struct gw_flip *f);
struct outcome *gw_flip_outcome_of(struct gw_flip *f, const struct gw_attempt *id);
struct outcome *gw_flip_remember(struct gw_flip *f, const struct gw_attempt *id, enum gw_decision d);
enum gw_decision gw_flip_own(const struct gw_flip *f, uint64_t number);
enum gw_decision gw_flip_known(struct gw_flip *f, const struct gw_attempt *id);
void gw_flip_tell(struct gw_flip *f, const uint8_t host[32], const struct gw_attempt *id, enum gw_decision d);
void gw_flip_ask(struct gw_flip *f, const uint8_t host[32]);
void gw_flip_say(struct gw_flip *f);
void gw_flip_say_to(struct gw_flip *f, const struct host *h);

/* flip_member.c: this host's part in an attempt */
void gw_flip_enter(struct gw_flip *f, enum gw_flip_phase phase);
int gw_flip_is_over_it(struct gw_flip *f, const struct gw_r_island_member *m);
void gw_flip_begin(struct gw_flip *f, const struct gw_attempt *id, const struct gw_r_island_member *members, uint32_t n);
void gw_flip_go_where_all_adopted(struct gw_flip *f);
void gw_flip_follow(struct gw_flip *f, const struct gw_attempt *id, enum gw_decision d, int err);
void gw_flip_adopted_by(struct gw_flip *f, const uint8_t host[32]);
void gw_flip_insist(struct gw_flip *f);
void gw_flip_on_propose(struct gw_flip *f, struct host *h, const struct gw_m_island_propose *m);
void gw_flip_on_local(struct gw_flip *f, const struct gw_flip_local *l);
void gw_flip_on_reported(struct gw_flip *f);
void gw_flip_on_adopted(struct gw_flip *f);
void gw_flip_on_over(struct gw_flip *f, int err);
void gw_flip_on_doubt(struct gw_flip *f, const struct gw_flip_event *ev);
void gw_flip_tick_part(struct gw_flip *f);

/* flip_wait.c: who may compute */
/* Another engine waits for this one's version, and must be counted first. */
int gw_flip_is_asked(const struct gw_flip *f);
int gw_flip_is_at_rest(const struct host *h);
void gw_flip_wait(struct gw_flip *f);
/* answered: all agreed to the question before. */
void gw_flip_ask_anew(struct gw_flip *f, int answered);

/* flip_lead.c: the coordinator */
/* Another host computes and can neither follow to that version nor has it. */
int gw_flip_lacks(const struct host *h, const uint8_t run[16], uint64_t to);
void gw_flip_close_attempt(struct gw_flip *f, enum gw_decision d, int err);
void gw_flip_reported_by(struct gw_flip *f, const uint8_t host[32], int err);
void gw_flip_doubted_by(struct gw_flip *f, const uint8_t host[32]);
void gw_flip_propose(struct gw_flip *f);
void gw_flip_consider(struct gw_flip *f);
void gw_flip_on_report(struct gw_flip *f, const uint8_t from[32], const struct gw_m_island_report *m);

#endif
