/*
 * The meaning of a checkpoint's start-up files, which an engine reads only once: its configuration, tokenizer, chat
 * template, generation settings and model code (proto/FOLDERS.md, "Start-up files").
 *
 * The files are reduced to a list of settings. That leaves out what varies between saves of one model, and gives one
 * form to what transformers spells in several ways. Any other difference counts. A released model and a trainer's first
 * save of it may therefore differ: transformers 5 drops the rule for digits from SmolLM2's tokenizer.json, for example.
 */
#ifndef GW_EXPORT_STARTUP_H
#define GW_EXPORT_STARTUP_H

#include <stddef.h>
#include <stdint.h>

#include "weights/checkpoint.h"

enum { GW_STARTUP_DIGEST_BYTES = 16 };

/* When a setting counts as a difference. */
enum gw_startup_scope {
	GW_STARTUP_ALWAYS,
	GW_STARTUP_IF_IN_BOTH,	 /* Saves add and drop it, because it repeats what is said elsewhere. */
	GW_STARTUP_VOCABULARY,	 /* It may be missing beside tokenizer.json. */
	GW_STARTUP_IF_MODEL_CODE /* Only a model's own code could read this file. */
};

/* It consists of bytes alone, so an array of settings can be stored as it is. */
struct gw_startup_setting {
	uint8_t name[8];    /* a hash of its usual name, wherever and however it is spelled */
	uint8_t place[8];   /* a hash of its file and of its spelling there */
	uint8_t file_id[8]; /* a hash of its file's name */
	uint8_t value[GW_STARTUP_DIGEST_BYTES];
	uint8_t scope;
	char file[71], key[48]; /* for people; they may be cut, and the key is empty for a whole file */
};

/* A zeroed struct describes a checkpoint without start-up files. */
struct gw_startup {
	struct gw_startup_setting *settings; /* malloced, and sorted bytewise */
	size_t count;
};

/* The only error of these functions is GW_ENOMEM. Call gw_startup_free() after an error too. */
int gw_startup_of(struct gw_startup *out, const struct gw_checkpoint *c);
int gw_startup_copy(struct gw_startup *out, const struct gw_startup *from);
/* Adds a file, or replaces the one of that name. A file that engines never read changes nothing. */
int gw_startup_put(struct gw_startup *s, const char *file, const void *p, size_t n);
void gw_startup_remove(struct gw_startup *s, const char *file);
void gw_startup_free(struct gw_startup *s);

/* Returns 0 if engines never read a file of that name. */
int gw_startup_may_read(const char *file);

/* Returns NULL if both mean the same. Otherwise it returns the differing setting whose file comes first by name, with
 * config.json before all others. The result points into `a` or `b`. */
const struct gw_startup_setting *gw_startup_difference(const struct gw_startup *a, const struct gw_startup *b);
/* Returns the name of a setting in which a trainer's save computes otherwise than the served model, or NULL. */
const char *gw_startup_contradiction(const struct gw_startup *saved, const struct gw_startup *served);
/* Checkpoints that mean the same have the same digest. It leaves out the settings that count only if both have them. */
void gw_startup_digest(const struct gw_startup *s, uint8_t out[GW_STARTUP_DIGEST_BYTES]);

#endif
