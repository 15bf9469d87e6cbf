bench-start: all-am gpu-libraries/ready
	@$(AM_TESTS_ENVIRONMENT) VENV='$(VENV)' $(PYTHON3) $(top_srcdir)/tests/bench/start/start.py

EXTRA_DIST += tests/bench/start/start.py tests/bench/start/start_budget.py tests/bench/start/start_engine.py \
	tests/bench/start/start_host.py tests/bench/start/start_models.py
.PHONY: bench-start
