/* What the files of this directory share. References are counted on the loop's thread. */
#ifndef GW_DAEMON_ATTACH_INNER_H
#define GW_DAEMON_ATTACH_INNER_H

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/yield.h"
#include "daemon/attach/engines.h"
#include "daemon/attach/table_files.h"
#include "daemon/common/server.h"
#include "io/os/sockets/memfd.h"

enum { GW_ATTACH_TEXT_MAX = 511, GW_OUTDATED_BYTES = 320 };

static inline const char *gw_attach_explain(const struct gw_diag *why, int err)
{
	return why->text[0] ? why->text : gw_err_text(err);
}

/* --- rank_memory.c --- */

/* What one rank has declared. Its connection and its instance each hold a reference. */
struct gw_attach_rank {
	unsigned refs;
	struct gw_peer *peer; /* NULL once it is gone or has been dismissed */
	struct gw_decl *decl;
	const struct gw_decl_info *info;
	struct gw_shm startup_files; /* if it has sent any */
	struct rank_segment *segments;
	struct gw_dev_mem *addresses; /* of the segments */
	uint32_t segment_count;
	struct gw_device device; /* a GPU or a reader; `ops` is NULL for shared host memory */
	unsigned list_jobs;	 /* running jobs that swap or undo its list */
};

struct gw_attach_rank *gw_attach_rank_new(struct gw_peer *peer);
void gw_attach_rank_release(struct gw_attach_rank *r);
int gw_attach_rank_add_segment(struct gw_attach_rank *r, const struct gw_m_eng_segment *m, const int *fds, size_t nfds,
			       struct gw_diag *why);
/* These do nothing for other kinds of memory. Opening a GPU is slow, so a worker does that. */
int gw_attach_rank_open_reader(struct gw_attach_rank *r, uint64_t gpu_memory);
int gw_attach_rank_open_gpu(struct gw_attach_rank *r, uint64_t gpu_memory, struct gw_refusal *no);

/* --- instance.c --- */

/* A staged version: one write list for each rank, and the commit page. */
struct gw_write_lists {
	unsigned refs;
	uint8_t run[16];
	uint64_t from, to, records;
	int superseded;
	struct gw_table *table;
	struct gw_publish table_draft; /* until staging has ended */
	struct gw_attach_patch *patch; /* If a list names kept changes, they were made of this patch and this table. */
	struct gw_table *base;
	int page_fd;
	struct gw_shm page;
	uint32_t count;
	const struct gw_list_header **headers;
	struct gw_memfd_grow files[];
};

/* What an engine was started with. */
struct gw_engine_files {
	int known;
	struct gw_startup startup;
	char outdated[GW_OUTDATED_BYTES]; /* why it must be restarted, or empty */
};

/* One engine, from its first rank until it is detached. Running jobs hold references, which keep its memory mapped. */
struct gw_instance {
	unsigned refs;
	const struct gw_attach_config *cfg;
	uint8_t id[16];
	struct gw_plan *plan;	      /* NULL before the first verification */
	struct gw_table *table;	      /* the version that it holds, or held last */
	struct gw_write_lists *lists; /* NULL if nothing is staged */
	struct gw_engine_files files;
	struct gw_weight_bytes bytes;
	struct gw_refusal refusal; /* explains the latest failure */
	uint32_t next_tensor;	   /* of the periodic scrub */
	uint32_t rank_count;
	struct gw_rank_mem *memory;
	struct gw_attach_rank *ranks[]; /* NULL until the rank has attached */
};

struct gw_write_lists *gw_write_lists_new(uint32_t ranks, const uint8_t run[16], uint64_t from, uint64_t to);
void gw_write_lists_release(struct gw_write_lists *lists);
struct gw_instance *gw_instance_new(const struct gw_attach_config *cfg, const struct gw_decl_info *first);
void gw_instance_release(struct gw_instance *in);
/* Adds what the ranks have declared to a status that the state machine has filled in. */
void gw_instance_status(const struct gw_instance *in, struct gw_engine_status *status);
/* Sends the message for that action, if it has one. A RELOAD needs the command. */
void gw_instance_send(const struct gw_instance *in, const struct gw_engine_action *a,
		      const struct gw_engine_command *c);
/* These send a last message, unless the rank is gone. */
void gw_attach_rank_refuse(struct gw_attach_rank *r, const struct gw_refusal *no);
void gw_attach_rank_dismiss(struct gw_attach_rank *r, const char *reason);

/* --- driver.c --- */

/* A place for one engine. */
struct gw_attach_driver {
	const struct gw_attach_config *cfg;
	uint32_t index;
	struct gw_engine *machine;
	struct gw_instance *instance; /* NULL if no rank is attached */
	struct gw_engine_actions actions;
	struct queued_report *reports, **reports_end;
	int is_acting, is_stopped;
	unsigned earlier_jobs;	       /* that still run for instances which have been detached */
	struct gw_workers *stager;     /* a thread that may wait for pieces; NULL until a patch is staged early */
	struct gw_attach_job *early;   /* early staging that is running or has ended, and is still wanted */
	struct gw_attach_job *staging; /* staging that the machine has accepted, but not begun */
	int reloading_pidfd;	       /* of the rank 0 that was last told to reload, or -1 */
	struct {
		uint64_t since_ns; /* 0 unless its engine was disconnected for not answering, and is not back */
		uint8_t instance[16];
		int pidfd; /* of a silent rank, or -1 */
	} absence;
	int is_late; /* The present event ends a long wait for the engine, so a timeout is no fault. */
	struct gw_timer scrub_timer;
	struct gw_yield scrub_yield;
	uint8_t ordered_run[16];	 /* of the last STAGE, for the log */
	struct gw_engine_status history; /* the fields that outlast an engine */
};

int gw_driver_init(struct gw_attach_driver *d, const struct gw_attach_config *cfg, uint32_t index);
void gw_driver_stop(struct gw_attach_driver *d);
void gw_driver_free(struct gw_attach_driver *d);
int gw_driver_event(struct gw_attach_driver *d, struct gw_engine_event ev);
int gw_driver_command(struct gw_attach_driver *d, const struct gw_engine_command *c, struct gw_diag *why);

/* --- driver_report.c --- */

/* Shows an action in the status, the log and the metrics, and queues its report. */
void gw_driver_record_action(struct gw_attach_driver *d, const struct gw_engine_action *a);
void gw_driver_deliver_reports(struct gw_attach_driver *d);
struct gw_host_checkpoint gw_driver_ask_for_checkpoint(const struct gw_attach_driver *d);
void gw_driver_explain_mismatch(struct gw_refusal *no, const struct gw_engine_event *ev);
/* Records why the engine is about to disconnect, for its status and for the commit or scrub that this ends. */
void gw_driver_explain_disconnect(struct gw_attach_driver *d, const char *reason);

/* --- busy.c --- */

/* Call this between an event and its actions. `unanswered_ns` is the machine's before that event. */
void gw_driver_note_silence(struct gw_attach_driver *d, const struct gw_engine_event *ev, uint64_t unanswered_ns);
void gw_driver_end_absence(struct gw_attach_driver *d);
/* All ranks of an engine have attached to `d`. */
void gw_engines_note_return(struct gw_engines *e, const struct gw_attach_driver *d);

/* --- rank_connection.c --- */

struct gw_engines {
	struct gw_attach_config cfg;
	struct gw_server *server;
	struct gw_attach_driver drivers[GW_ENGINES_MAX];
	unsigned serving_unattached; /* ranks that are still declaring themselves while their engine serves */
	struct {
		uint64_t until_ns;
		char text[512];
	} notices[GW_ENGINE_NOTICE_LIMIT];
	struct gw_supervision supervision;
};

int gw_engines_listen(struct gw_engines *e, const char *path, struct gw_diag *why);

#endif
