"""The commands `godwit` and `godwitd` of the wheel, which replace the interpreter with the bundled programs.

The wheel has this file as _godwit_launcher.py, outside the package godwit, because importing that package loads numpy.
"""

import os
import signal
import sys


def run(name: str) -> None:
    program = os.path.join(os.path.dirname(os.path.abspath(__file__)), "godwit", "bin", name)
    # Python ignores these two, and a program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.environ["GODWIT_PYTHON"] = sys.executable
    try:
        os.execv(program, [program, *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"{name}: cannot run {program}: {error.strerror}; reinstall the Python package godwit")


def godwit() -> None:
    run("godwit")


def godwitd() -> None:
    run("godwitd")
