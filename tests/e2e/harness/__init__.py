"""What tests with real processes import. README says how to write one."""

# ruff: noqa: F401
from .paths import BUILD, DATA, GODWIT, KEEP, SERIES, TOP, WITH_GPU, series

# isort: split
from procs import LIBC, Failed, Process, end_on_signals, freeze, is_gone, run, short_temp_dir, tail, wait_for, write_script
from sanitizer import environment_for, preload_runtime

from .client import Asked, Reply, Request, ask, body_of, error_of, fetch, finish_reason, pack, samples
from .commands import Json, Tools, User, godwit
from .demo import DemoEngine, damage_weights, digest, weight_files
from .fleet import POLICY, Fleet, standalone_host
from .host import BULK, CONTROL, GATE, HTTP, JOIN, Host, hosts_of
from .mock_engine import MockEngine
from .mock_faults import FaultyEngine, pattern
from .mock_process import install_mock
from .scripted import RUN, Gate, ScriptedEngine, free_port
from .stories import WAIT_S, apart, check, expect, in_order, keep_files_in_memory, main, tell, together, until, with_mount
from .versions import write
