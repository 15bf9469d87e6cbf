libgw_daemon_la_SOURCES += src/daemon/publish/adapter_stages.c src/daemon/publish/bridge_list.c \
	src/daemon/publish/adapter_log.c src/daemon/publish/adapter_log.h \
	src/daemon/publish/ancestry.c src/daemon/publish/ancestry.h \
	src/daemon/publish/bridge_list.h src/daemon/publish/commit.c src/daemon/publish/divergence.c \
	src/daemon/publish/divergence.h src/daemon/publish/first_anchor.c src/daemon/publish/first_anchor.h \
	src/daemon/publish/job_notes.c src/daemon/publish/job_patch.c src/daemon/publish/mirror_bucket.c \
	src/daemon/publish/mirror_bucket.h src/daemon/publish/model_limits.c src/daemon/publish/model_limits.h \
	src/daemon/publish/outcome.c src/daemon/publish/outcome.h src/daemon/publish/precisions.c \
	src/daemon/publish/precisions.h src/daemon/publish/publication.c src/daemon/publish/publication.h \
	src/daemon/publish/publish.h src/daemon/publish/publish_anchor.c src/daemon/publish/publish_anchor.h \
	src/daemon/publish/publish_base.c src/daemon/publish/publish_base.h src/daemon/publish/publish_begin.c \
	src/daemon/publish/publish_driver.c src/daemon/publish/publish_driver.h \
	src/daemon/publish/publish_head.c src/daemon/publish/publish_inside.h src/daemon/publish/publish_job.c \
	src/daemon/publish/publish_job.h src/daemon/publish/publish_mirror.c src/daemon/publish/publish_mirror.h \
	src/daemon/publish/publish_record.c src/daemon/publish/publish_record.h \
	src/daemon/publish/publish_shorten.c src/daemon/publish/publish_source.c \
	src/daemon/publish/publish_source.h src/daemon/publish/publisher.c src/daemon/publish/publishers.c \
	src/daemon/publish/publishers.h src/daemon/publish/recognise.c src/daemon/publish/recognise.h \
	src/daemon/publish/release.c src/daemon/publish/release.h src/daemon/publish/repair.c \
	src/daemon/publish/repair.h src/daemon/publish/repair_status.c src/daemon/publish/repair_status.h \
	src/daemon/publish/reverse_bridge.c src/daemon/publish/run_rules.c src/daemon/publish/run_rules.h \
	src/daemon/publish/rollback.c src/daemon/publish/rollback.h \
	src/daemon/publish/source_files.c src/daemon/publish/source_files.h \
	src/daemon/publish/sources.c src/daemon/publish/sources.h src/daemon/publish/stored_checkpoint.c \
	src/daemon/publish/stored_checkpoint.h src/daemon/publish/takeover.c \
	src/daemon/publish/owners.c src/daemon/publish/owners.h \
	src/daemon/publish/takeover.h src/daemon/publish/task.c src/daemon/publish/task.h \
	src/daemon/publish/lost_version.c src/daemon/publish/unsynced.c src/daemon/publish/unsynced.h \
	src/daemon/publish/upkeep.c src/daemon/publish/version_stages.c

EXTRA_DIST += src/daemon/publish/README
