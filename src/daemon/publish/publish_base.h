/*
 * The base: what a publisher knows of the newest version. Its bits are loaded only as far as something needs them, into
 * memory that a trainer's ranks can map, and move on in place. It is only a cache, because the store holds the way to
 * the version. One job at a time uses it, on a worker.
 */
#ifndef GW_DAEMON_PUBLISH_BASE_H
#define GW_DAEMON_PUBLISH_BASE_H

#include "daemon/publish/publish_job.h"
#include "export/model_config.h"
#include "export/startup.h"
#include "io/os/sockets/memfd.h"
#include "patch/assemble/assembly.h"

/* A zeroed one is empty. */
struct gw_base {
	struct gw_image *image;
	struct gw_shm memory;
	int fd;
	int in_file;   /* the memory is that of a file */
	int is_sparse; /* it was not made for the whole image */
	uint64_t id;   /* differs from that of every earlier image and memory */
	struct gw_model_config config;
	struct gw_startup settings;   /* of config.json and the chat template */
	uint64_t fitting_tokenizer;   /* the hash of the last export's tokenizer, which has the base's tokens */
	struct gw_checkpoint *source; /* the last directory that was read, unmapped, or NULL */
	struct gw_digest manifest;    /* that ends in the version it holds; zero while that is not published */
};

/* Makes the base describe the chain's version, unless it does already. No tensor is read. */
int gw_base_open(struct gw_base *b, const struct gw_workspace *ws, const struct gw_chain *chain, struct gw_diag *why);
/* The same for the job's base and chain. */
int gw_publish_job_open_base(struct gw_publish_job *j);
/* Loads what its image wants. After an error it holds no tensor. */
int gw_publish_job_fill_base(struct gw_publish_job *j);
/* Gives up its memory. */
void gw_base_empty(struct gw_base *b);
/* Makes the base hold all of the chain's version, unless it does already. `in_file` is publish.base. */
int gw_base_load(struct gw_base *b, const struct gw_workspace *ws, const struct gw_chain *chain, int in_file,
		 struct gw_diag *why);
/* The same for the job's base and chain. */
int gw_publish_job_load_base(struct gw_publish_job *j);
/* Writes the patch from the job's version `chain` to a checkpoint, and reads the store a few tensors at a time for it.
 * GW_EUNSUP, without a message, if the base is in memory anyway or has other tensors. */
int gw_base_diff_unloaded(struct gw_publish_job *j, const struct gw_checkpoint *c, struct gw_diff_options opt,
			  const char *path, struct gw_diff_report *report, struct gw_diag *why);
/* Makes it hold a checkpoint that was just published. It is left empty if that fails, and loaded when it is needed. */
void gw_base_take(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c);
/* Reads and verifies the version's file f->name. Its bytes last as long as `from` and *own, which the caller frees. */
int gw_base_read_file(const struct gw_base *b, const struct gw_image_source *from, struct gw_other_file *f,
		      uint8_t **own, struct gw_diag *why);
/* Returns those of a checkpoint's settings that a base keeps. The caller frees them. */
struct gw_startup gw_base_settings_of(const struct gw_checkpoint *c);
/* The version that it now holds has this checkpoint's files. */
void gw_base_take_config(struct gw_base *b, const struct gw_checkpoint *c);
/* Returns GW_EBASE if an export contradicts the configuration, tokens or chat template that it would be served
 * with. */
int gw_base_check_export(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c);
/* Begins the next version. `files` is as in gw_assembly_options. */
int gw_base_assemble(struct gw_base *b, struct gw_publish_job *j, uint32_t ranks, const struct gw_checkpoint *files,
		     struct gw_assembly **out);
void gw_base_drop(struct gw_base *b);

#endif
