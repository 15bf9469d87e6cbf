check_PROGRAMS += tests/sim/gate_check
tests_sim_gate_check_SOURCES = tests/sim/gate_check.c
tests_sim_gate_check_LDADD = libgw_gate.la libgw_weights.la libgw_base.la

# Simulation: the machines in virtual time.
SIM_SOURCES = tests/sim/sim.h tests/sim/check.c tests/sim/ids.c tests/sim/liar.c tests/sim/net.c tests/sim/store.c \
	tests/sim/stories.c tests/sim/stories.h tests/sim/world.c

check_PROGRAMS += tests/sim/mesh_test
tests_sim_mesh_test_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/mesh_test.c
tests_sim_mesh_test_LDADD = libgw_mesh.la libgw_trust.la libgw_wire.la libgw_base.la $(SODIUM_LIBS)

check_PROGRAMS += tests/sim/capacity_test
tests_sim_capacity_test_SOURCES = tests/sim/capacity_test.c tests/sim/stories.c tests/sim/stories.h
tests_sim_capacity_test_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la

noinst_LTLIBRARIES += libgw_demand_sim.la
libgw_demand_sim_la_SOURCES = tests/sim/demand/hindsight.c tests/sim/demand/hindsight.h tests/sim/demand/job.c tests/sim/demand/job.h \
	tests/sim/demand/trainer.c tests/sim/demand/trainer.h tests/sim/demand/world.c tests/sim/demand/world.h
DEMAND_SIM_LIBS = libgw_demand_sim.la libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/sim/demand_test
tests_sim_demand_test_SOURCES = tests/sim/demand_test.c tests/sim/stories.c tests/sim/stories.h
tests_sim_demand_test_LDADD = $(DEMAND_SIM_LIBS)

noinst_PROGRAMS += tests/sim/demand/bench
tests_sim_demand_bench_SOURCES = tests/sim/demand/bench.c
tests_sim_demand_bench_LDADD = $(DEMAND_SIM_LIBS)

bench-demand: tests/sim/demand/bench
	@tests/sim/demand/bench

check_PROGRAMS += tests/sim/fleet_test
tests_sim_fleet_test_SOURCES = tests/sim/fleet/holds.c tests/sim/fleet/holds.h tests/sim/fleet/stories.c \
	tests/sim/fleet/waits.c tests/sim/fleet/waits.h \
	tests/sim/fleet/world.c tests/sim/fleet/world.h tests/sim/stories.c tests/sim/stories.h
tests_sim_fleet_test_LDADD = libgw_pool.la libgw_report.la libgw_gate.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/sim/pool_test
tests_sim_pool_test_SOURCES = tests/sim/pool_test.c tests/sim/stories.c tests/sim/stories.h
tests_sim_pool_test_LDADD = libgw_pool.la libgw_gate.la libgw_weights.la libgw_base.la

check_PROGRAMS += tests/sim/serve_test
tests_sim_serve_test_SOURCES = tests/sim/serve_test.c tests/sim/serve_world.c tests/sim/serve_world.h tests/sim/stories.c \
	tests/sim/stories.h tools/cli/host/supervisor.c tools/cli/host/supervisor_causes.c
tests_sim_serve_test_LDADD = libgw_wire.la libgw_base.la

check_PROGRAMS += tests/sim/publish_test
tests_sim_publish_test_SOURCES = tests/sim/publish_daemon.c tests/sim/publish_ranks.c tests/sim/publish_test.c \
	tests/sim/publish_world.h tests/sim/stories.c tests/sim/stories.h
tests_sim_publish_test_LDADD = libgw_publish.la libgw_base.la

check_PROGRAMS += tests/sim/many_test
tests_sim_many_test_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/many_test.c
tests_sim_many_test_LDADD = $(tests_sim_mesh_test_LDADD)

check_PROGRAMS += tests/sim/sim_test
tests_sim_sim_test_SOURCES = $(SIM_SOURCES) tests/sim/sim_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_sim_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

noinst_PROGRAMS += tests/sim/scale
tests_sim_scale_SOURCES = $(SIM_SOURCES) tests/sim/mesh_only.c tests/sim/asking.c tests/sim/asking.h tests/sim/scale.c \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_scale_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

# Huge pages, and more freed events at hand: these runs wait for memory most of the time.
SIM_MALLOC = GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.tcache_count=4096

bench-sim: tests/sim/scale$(EXEEXT)
	@$(SIM_MALLOC) tests/sim/scale

check_PROGRAMS += tests/sim/field_test
tests_sim_field_test_SOURCES = $(SIM_SOURCES) tests/sim/field_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_field_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

check_PROGRAMS += tests/sim/cap_test
tests_sim_cap_test_SOURCES = $(SIM_SOURCES) tests/sim/cap_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_cap_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

check_PROGRAMS += tests/sim/hostile_test
tests_sim_hostile_test_SOURCES = $(SIM_SOURCES) tests/sim/hostile_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_hostile_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

bench-liars: tests/sim/hostile_test
	@FIGURES=1 tests/sim/hostile_test

check_PROGRAMS += tests/sim/health_test
tests_sim_health_test_SOURCES = $(SIM_SOURCES) tests/sim/health_test.c tests/sim/asking.c tests/sim/asking.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_health_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

check_PROGRAMS += tests/sim/store_test
tests_sim_store_test_SOURCES = $(SIM_SOURCES) tests/sim/store_test.c tests/sim/telling.c tests/sim/telling.h \
	tests/sim/whole.c tests/sim/whole.h
tests_sim_store_test_LDADD = $(NODE_LIBS) $(SODIUM_LIBS)

check_PROGRAMS += tests/sim/flip_test
tests_sim_flip_test_SOURCES = $(SIM_SOURCES) tests/sim/flip_test.c tests/sim/island_engine.c tests/sim/islander.c \
	tests/sim/islander.h tests/sim/whole.c tests/sim/whole.h
tests_sim_flip_test_LDADD = libgw_island.la libgw_engine.la $(NODE_LIBS) $(SODIUM_LIBS)

# A model check: the machine itself is part of the program, with smaller tables.
check_PROGRAMS += tests/sim/island_test
tests_sim_island_test_SOURCES = tests/sim/island_test.c tests/sim/island.h tests/sim/island_happen.c \
	tests/sim/island_host.c
tests_sim_island_test_LDADD = libgw_island.la libgw_engine.la libgw_base.la

LONG_SIM_HOSTS = $(call short_or_long,300,1000)

check-long-sim: tests/sim/cap_test tests/sim/many_test tests/sim/publish_test

check-long-sim: tests/sim/health_test tests/sim/mesh_test tests/sim/sim_test tests/sim/field_test tests/sim/store_test tests/sim/hostile_test tests/sim/scale tests/sim/island_test
	HOSTS=2 FAULTS=2 LIMIT=$(call short_or_long,300000,3000000) tests/sim/island_test
	HOSTS=2 FAULTS=3 LIMIT=$(call short_or_long,200000,2000000) LINGER=1 tests/sim/island_test
	HOSTS=3 FAULTS=2 LIMIT=$(call short_or_long,300000,3000000) tests/sim/island_test
	SEEDS=$(call short_or_long,20000,100000) tests/sim/publish_test >/dev/null
	SEEDS=$(call short_or_long,15,500) tests/sim/mesh_test
	SEEDS=$(call short_or_long,2,20) tests/sim/many_test
	SEEDS=$(call short_or_long,10,200) tests/sim/sim_test
	SEEDS=$(call short_or_long,4,20) tests/sim/health_test
	SEEDS=$(call short_or_long,2,10) tests/sim/cap_test
	SEEDS=$(call short_or_long,2,200) tests/sim/field_test
	SEEDS=$(call short_or_long,4,200) tests/sim/hostile_test
	SEEDS=$(call short_or_long,2,200) tests/sim/store_test
	HOSTS=$(LONG_SIM_HOSTS) STORY=idle SEED=1 tests/sim/sim_test
	HOSTS=$(LONG_SIM_HOSTS) STORY='few of many' SEED=1 FIGURES=1 $(SIM_MALLOC) tests/sim/field_test
	HOSTS=$(LONG_SIM_HOSTS) STORY='half replaced' SEED=1 $(SIM_MALLOC) tests/sim/field_test
	HOSTS=$(LONG_SIM_HOSTS) STORY='all restart' SEED=1 $(SIM_MALLOC) tests/sim/field_test
	HOSTS=$(LONG_SIM_HOSTS) REGIONS=4 ONLY=churn $(SIM_MALLOC) tests/sim/scale
	HOSTS=$(LONG_SIM_HOSTS) REGIONS=4 ONLY=restart $(SIM_MALLOC) tests/sim/scale
	HOSTS=$(LONG_SIM_HOSTS) ONLY=partition $(SIM_MALLOC) tests/sim/scale
	HOSTS=$(LONG_SIM_HOSTS) HOURS=$(call short_or_long,2,24) ONLY=hours $(SIM_MALLOC) tests/sim/scale

EXTRA_DIST += tests/sim/README
.PHONY: bench-demand bench-liars bench-sim check-long-sim
