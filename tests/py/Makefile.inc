EXTRA_DIST += tests/py/README tests/py/check_quantisers.py tests/py/checkpoint_ref.py tests/py/fingerprint_ref.py \
	tests/py/list_ref.py tests/py/messages_ref.py tests/py/mirror_ref.py tests/py/patch_ref.py \
	tests/py/peak_private.py tests/py/project_ref.py tests/py/projecting.py tests/py/safetensors_ref.py \
	tests/py/hung_mount.py tests/py/tables.py tests/py/trust_ref.py tests/py/trust_tools.py
