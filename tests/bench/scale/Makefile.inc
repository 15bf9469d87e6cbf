bench-scale: $(LAB_TOOLS) libgodwit.la $(if $(findstring scale,$(or $(PARTS),scale))$(findstring plugin,$(PARTS)),all gpu-libraries/ready)
	@$(AM_TESTS_ENVIRONMENT) VENV='$(VENV)' $(PYTHON3) $(top_srcdir)/tests/bench/scale/scale.py

EXTRA_DIST += tests/bench/scale/bare_loop.c tests/bench/scale/blocks.py tests/bench/scale/budget.py \
	tests/bench/scale/driver.cc tests/bench/scale/engine.py tests/bench/scale/host_memory.py \
	tests/bench/scale/island.py tests/bench/scale/plugin.py tests/bench/scale/processes.py tests/bench/scale/scale.py \
	tests/bench/scale/scripted_ranks.py tests/bench/scale/trainer.py tests/bench/scale/zero_model.py \
	tests/bench/scale/behind.py tests/bench/scale/finding.hh tests/bench/scale/rank.py
.PHONY: bench-scale
