noinst_LTLIBRARIES += libgw_pool.la
libgw_pool_la_LIBADD = $(CHECKSUMS_LIBS) -lm
libgw_pool_la_SOURCES = src/pool/routing.c src/pool/routing.h src/pool/quarantine.c src/pool/quarantine.h
libgw_pool_la_SOURCES += src/pool/routing_inside.h src/pool/routing_targets.c src/pool/capacity.c src/pool/capacity.h src/pool/demand.c src/pool/demand.h
libgw_pool_la_SOURCES += src/pool/engine_load.c src/pool/engine_load.h src/pool/outlier.c src/pool/outlier.h
libgw_pool_la_SOURCES += src/pool/fleet.c src/pool/fleet.h src/pool/fleet_inside.h src/pool/fleet_island.h src/pool/fleet_holds.c src/pool/fleet_nodes.c \
	src/pool/fleet_placement.c src/pool/fleet_plan.c src/pool/fleet_record.c src/pool/fleet_islands.c src/pool/fleet_scalers.c \
	src/pool/fleet_shares.c src/pool/fleet_state.c src/pool/fleet_text.c src/pool/fleet_work.c
libgw_pool_la_SOURCES += src/pool/adapter_list.c src/pool/adapter_list.h
libgw_pool_la_SOURCES += src/pool/step_meter.c src/pool/step_meter.h src/pool/rollout_counts.c \
	src/pool/rollout_counts.h
libgw_pool_la_SOURCES += src/pool/waiting.c src/pool/waiting.h
libgw_pool_la_SOURCES += src/pool/fleet_census.c src/pool/waiters.c src/pool/waiters.h
libgw_pool_la_SOURCES += src/pool/attempts.c src/pool/attempts.h src/pool/crashes.c src/pool/crashes.h \
	src/pool/retries.c src/pool/retries.h
libgw_pool_la_SOURCES += src/pool/routing_choice.c src/pool/routing_rules.c
libgw_pool_la_SOURCES += src/pool/routing_room.c src/pool/routing_recall.c src/pool/reply_times.c src/pool/reply_times.h
libgw_pool_la_SOURCES += src/pool/clusters.c src/pool/clusters.h
libgw_pool_la_SOURCES += src/pool/demand_load.c src/pool/demand_load.h
libgw_pool_la_SOURCES += src/pool/replay.c src/pool/replay.h src/pool/sizing.c src/pool/sizing.h src/pool/slowing.c src/pool/slowing.h
libgw_pool_la_SOURCES += src/pool/pause_owner.c src/pool/pause_owner.h
libgw_pool_la_SOURCES += src/pool/generation.c src/pool/generation.h src/pool/generation_inside.h \
	src/pool/generation_request.c src/pool/generation_stream.c src/pool/json_text.c src/pool/json_text.h \
	src/pool/reply_fields.c src/pool/reply_fields.def src/pool/reply_fields.h src/pool/routed_experts.c \
	src/pool/routed_experts.h src/pool/token_ids.c src/pool/token_ids.h

EXTRA_DIST += src/pool/README
