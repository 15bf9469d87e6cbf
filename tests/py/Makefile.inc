SCRIPT_TESTS += tests/py/check_checkpoints.py tests/py/check_docs.py tests/py/check_http.py tests/py/check_log.py \
	tests/py/check_manual.py tests/py/check_patch.py tests/py/check_project.py tests/py/check_safetensors.py \
	tests/py/check_splice.py tests/py/check_study.py tests/py/lanes_ref.py
EXTRA_DIST += tests/py/README tests/py/check_quantisers.py tests/py/checkpoint_ref.py tests/py/fingerprint_ref.py \
	tests/py/list_ref.py tests/py/messages_ref.py tests/py/mirror_ref.py tests/py/patch_ref.py \
	tests/py/peak_private.py tests/py/project_ref.py tests/py/projecting.py tests/py/safetensors_ref.py \
	tests/py/tables.py tests/py/trust_ref.py tests/py/trust_tools.py
