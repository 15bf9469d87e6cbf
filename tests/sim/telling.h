/* How stories about whole hosts are told: host 0 publishes, all others shall serve it. */
#ifndef GW_TESTS_SIM_TELLING_H
#define GW_TESTS_SIM_TELLING_H

#include "whole.h"

enum { TRAINER = 0, PIECES = 160 };

/* 21 hosts in 3 regions with borders of 50 MiB/s, unless said otherwise, who know each other. */
struct sim *world(uint64_t seed, const char *story, struct sim_config c);
/* Ends the story unless all that run serve the newest version by then. */
void served_within(struct sim *s, uint64_t ns);
/* Version 0 is an anchor, others are steps from the one before. */
struct sim_object *publish(struct sim *s, uint64_t to, uint32_t pieces);
uint64_t payload(const struct sim_object *o);
/* Where nothing fails, each region takes in a version once. */
void crossed_once(const struct sim *s, const struct sim_object *o);
/* No more than so much of a version, and a block, has left the trainer's region or entered any. */
void crossed_at_most(const struct sim *s, const struct sim_object *o, uint64_t percent);

#endif
