# SEEDS=N runs that many seeds from SEED on. By default, and in the release check, it runs as many as cover every pair of options.
check-chaos: all-am tests/apply/libcuda.la tests/e2e/faults.la $(VENV)/ready
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/chaos/late_table.py
	$(AM_TESTS_ENVIRONMENT) $(srcdir)/tests/chaos/chaos.py \
		--seeds $${SEEDS:-0} --torch-python '$(VENV)/bin/python' --released "$${OLD:-}" $(CHAOS_FLAGS)

EXTRA_DIST += $(addprefix tests/chaos/,README archive.py catching_up.py clients.py digests.py faults.py model.py plan.py rank.py shards.py thin_link.py \
	culprits.py evidence.py failures.py holds.py late_table.py lora_jobs.py lost_versions.py records.py restarts.py rollbacks.py scaler.py \
	trainer.py waits.py watch.py)
.PHONY: check-chaos
