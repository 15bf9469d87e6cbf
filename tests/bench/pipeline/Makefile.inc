bench-pipeline: $(LAB_TOOLS) libgodwit.la
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/pipeline/main.py

bench-catch-up: $(LAB_TOOLS) libgodwit.la
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/pipeline/catch_up.py

bench-publish: $(LAB_TOOLS) libgodwit.la
	@$(AM_TESTS_ENVIRONMENT) $(PYTHON3) $(top_srcdir)/tests/bench/pipeline/from_memory.py

EXTRA_DIST += tests/bench/pipeline/baselines.py tests/bench/pipeline/course.py tests/bench/pipeline/main.py \
	tests/bench/pipeline/meter.py tests/bench/pipeline/model.py tests/bench/pipeline/phases.py \
	tests/bench/pipeline/rank.py tests/bench/pipeline/report.py tests/bench/pipeline/serving.py \
	tests/bench/pipeline/border.py tests/bench/pipeline/experts.py tests/bench/pipeline/results.py \
	tests/bench/pipeline/small_host.py tests/bench/pipeline/ways.py tests/bench/pipeline/catch_up.py \
	tests/bench/pipeline/footprint.py tests/bench/pipeline/ranks.py tests/bench/pipeline/sharded_ranks.py \
	tests/bench/pipeline/from_memory.py
.PHONY: bench-pipeline bench-catch-up bench-publish
