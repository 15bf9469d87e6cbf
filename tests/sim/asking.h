/*
 * Health queries in the simulated world. Unlike other control messages, questions and answers take their share of
 * network cards and borders here.
 */
#ifndef GW_TESTS_SIM_ASKING_H
#define GW_TESTS_SIM_ASKING_H

#include "whole.h"

struct asking {
	int host;
	struct gw_m_ctl_mesh question;
	int gatherers_die; /* so many fail in silence, every second one after its first answer */
	/* what came of it */
	uint64_t took_ns;
	size_t hosts, answered, serving, ledgers;
	size_t wrong;	  /* hosts that run and are shown without an answer, or the other way round */
	size_t crossings; /* of a border by a record */
	size_t document_bytes;
	double document_s; /* of processor time */
};

/* The whole node, with ears for this. */
const struct sim_ops *sim_asking_ops(void);
/* Gives every host an engine, and so many made-up versions from 1000 on in its ledger. */
void sim_asking_furnish(struct sim *s, unsigned versions);
/* Fails unless the answer is there within 2 s, and right about every host. */
struct asking sim_ask(struct sim *s, struct asking a);

#endif
