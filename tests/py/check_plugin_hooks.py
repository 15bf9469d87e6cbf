#!/usr/bin/python3
"""The adapters depend on no name of an engine that their tables of hooks lack, and every row is used.

It also tests how a table is compared with an engine's files, on a made-up engine. It needs neither the engines nor torch.
"""

import ast
import importlib
import os
import re
import sys
import tempfile
from pathlib import Path

ROOT = Path(os.environ.get("top_srcdir", Path(__file__).parents[2])) / "contrib/engines/godwit_engines"
sys.path.insert(0, str(ROOT.parent))
from godwit_engines.base.hooks import Hook, Loss, Outcome, Table

OTHER_LIBRARIES = {"_exit", "_modules", "disabled", "parent", "chat_template", "body_iterator"}
"""These names belong to os, torch, logging, transformers and Starlette."""
PROBED_ERRORS = {"ImportError", "ModuleNotFoundError", "AttributeError"}
ALLOWED = {("abort.py", "catches AttributeError"): "A request's body may be no object.",
           ("vllm_plugin.py", "catches ImportError"): "The plugin's own requirements may be missing."}


def defined_names(trees):
    """The plugin's own functions, fields and attributes."""
    names = set()
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            names.add(node.name)
        elif isinstance(node, ast.ClassDef):
            names |= {each.id for line in node.body if isinstance(line, ast.Assign | ast.AnnAssign) for each in ast.walk(line)
                      if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store)}
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self" and isinstance(node.ctx, ast.Store):
            names.add(node.attr)
    return names


def is_private(name):
    return bool(re.fullmatch(r"_[a-zA-Z]\w*", name))


def call_faults(call, rows):
    function, literals = ast.unparse(call.func), [each.value for each in call.args[:2] if isinstance(each, ast.Constant)]
    if set(literals) & OTHER_LIBRARIES:
        return
    if function == "hasattr" or (function == "getattr" and (len(call.args) > 2 or literals)):
        yield f"probes with {function}"
    elif function in ("setattr", "delattr") and literals or re.search(r"patch(\.object|\.multiple)?$|import_module$", function):
        yield f"bypasses the table with {function}"
    elif function == "suppress" and (caught := PROBED_ERRORS & set(map(ast.unparse, call.args))):
        yield f"catches {min(caught)}"
    elif function in ("changed", "mock.patch.dict") or re.fullmatch(r"vars\(.*\)\.update", function):
        yield from (f"sets {word.arg}, which has no row" for word in call.keywords if word.arg and word.arg not in rows)


def node_faults(node, table, names, rows, own):
    """`names` are those of the table's rows, and `rows` their last words."""
    engine, prefix = table.sources.package.partition(".")[0], f"{table.sources.package}."
    if isinstance(node, ast.Attribute) and node.attr not in OTHER_LIBRARIES and not node.attr.startswith("godwit"):
        holder = ast.unparse(node.value)
        is_own = node.attr in own and (not is_private(node.attr) or holder == "self" or holder.endswith("adapter"))
        if is_private(node.attr) and not is_own and not (holder == "super()" and node.attr in rows):
            yield f"uses the private name {node.attr}"
        elif not isinstance(node.ctx, ast.Load) and not is_own and node.attr not in rows:
            yield f"sets {node.attr}, which has no row"
    elif isinstance(node, ast.ImportFrom) and not node.level and node.module.partition(".")[0] == engine:
        yield from (f"imports {alias.name}, which has no row" for alias in node.names
                    if alias.name != "__version__" and f"{node.module.removeprefix(prefix)}:{alias.name}" not in names)
    elif isinstance(node, ast.Import):
        yield from (f"imports the module {alias.name}" for alias in node.names if alias.name.startswith(f"{engine}."))
    elif isinstance(node, ast.Constant) and isinstance(node.value, str) and re.fullmatch(rf"{engine}\.[\w.]+", node.value):
        yield f"names {node.value}"
    elif isinstance(node, ast.ExceptHandler) and (caught := PROBED_ERRORS & set(re.findall(r"\w+", ast.unparse(node.type)))):
        yield f"catches {min(caught)}"
    elif isinstance(node, ast.Subscript | ast.Compare) and re.search(r"vars\(|__dict__", text := ast.unparse(node)):
        yield from (f"uses the private name {name}" for name in re.findall(r"'(\w+)'", text) if is_private(name))
    elif isinstance(node, ast.Call):
        yield from call_faults(node, rows)


def faults_in(tree, table, own):
    names = {row.name for loss in table.losses for row in loss.rows}
    rows = {re.findall(r"\w+", name)[-1] for name in names}
    return [(node.lineno, fault) for node in ast.walk(tree) for fault in node_faults(node, table, names, rows, own)]


def unused_rows(module, code):
    """A row is used if the code reaches it through the table, or spells its name."""
    words, reached = set(re.findall(r"\w+", code)), set()
    for name in set(re.findall(r"hooks\.([A-Z_]+)", code)):
        value = getattr(module, name)
        reached |= {value} if isinstance(value, Hook) else set() if isinstance(value, Loss | Table) else set(value)
    words |= {row.attribute for row in reached} | {"ignored_stop_token_len"}  # SGLang itself writes and reports that one.
    return [row.name for loss in module.TABLE.losses for row in loss.rows if row.attribute not in words]


def adapters_keep_to_their_tables():
    own = defined_names(ast.parse(file.read_text()) for file in ROOT.rglob("*.py"))
    found = []
    for engine in "vllm", "sglang":
        module = importlib.import_module(f"godwit_engines.for_{engine}.hooks")
        files = [file for file in (*ROOT.glob(f"for_{engine}/*.py"), ROOT / f"{engine}_plugin.py") if file.name != "hooks.py"]
        for file in files:
            found += [f"{file}:{line} {fault}" for line, fault in faults_in(ast.parse(file.read_text()), module.TABLE, own)
                      if (file.name, fault) not in ALLOWED]
        code = "\n".join(file.read_text() for file in (*files, ROOT / "trace/forms.py", ROOT / "base/reachable.py"))
        found += [f"nothing uses {engine}'s row {name}" for name in unused_rows(module, code)]
        rows = [row for loss in module.TABLE.losses for row in loss.rows]
        found += [f"the purpose of {row.name} is no sentence" for row in rows if not re.fullmatch(r"[A-Za-z].* .*\.", row.purpose)]
    assert not found, "\n".join(found)


def each_way_around_a_table_is_found():
    table = importlib.import_module("godwit_engines.for_vllm.hooks").TABLE
    for line in ("core._new", "core._handle_client_request", "super()._new()", "core.new = 1", "del core.new", "hasattr(core, name)",
                 "getattr(core, 'new', False)", "getattr(core, '_new')", "setattr(core, 'new', 1)", "mock.patch.object(core, name, 1)",
                 "mock.patch(name)", "vars(core).update(new=1)", "vars(core)['_new']", "'_new' in vars(core)", "import vllm.envs",
                 "from vllm.v1.request import New", "sys.modules.get('vllm.envs')", "importlib.import_module(name)",
                 "suppress(ImportError)", "try: f()\nexcept (OSError, AttributeError): pass"):
        assert faults_in(ast.parse(line), table, set()), line


TOY = {"__init__.py": "", "parts/__init__.py": "from .base import Old as Base\n",
       "parts/base.py": "class Old:\n    def inherited(self):\n        layer.foreign = 1\n",
       "core.py": '''"""
class Mentioned:
"""
from toy.parts import (
    Base,
)
TAG = "weights"
if TYPE_CHECKING:
    LIMIT: int = 1


class Core(
    Base,
):
    """Its fields are:

    described: Gone.
    """

    field: bool = False

    def __init__(self, given, *, named: int = 0):
        self.first, self.second = 1, 2
        # self.commented = 1
        local = self.only_read == 1
        if self.condition:
            pass


def function(other):
    self.outside = 1
'''}


def toy_table(directory, version="2.0"):
    table = Table("Toy", "toy", oldest="1.0")
    table.sources.directory = directory
    (directory / "_version.py").write_text(f"__version__ = version = '{version}'\n")
    return table


def names_are_found_in_files(directory):
    present = ('core:Core core:Base core:TAG core:LIMIT core:function core:Core.field core:Core.first core:Core.second '
               'core:"weights" core:Core.inherited core:Core.__init__(named) parts:Base.inherited parts:*.foreign '
               "parts.base:*.inherited")
    absent = ('core:Mentioned core:Cor core:local core:Core.described core:Core.commented core:Core.local core:"w" '
              "core:Core.only_read core:Core.condition core:Core.outside core:Core.foreign core:Core.__init__(other) core:Core.fiel "
              "gone:Core parts:Old")
    sources = toy_table(directory).sources
    for name in present.split() + absent.split():
        assert bool(sources.file_that_defines(name)) == (name in present.split()), name


def only_older_releases_are_forgiven(directory):
    for version, is_old in (("1.5", True), ("1.5.1.dev3+g12", True), ("1.5+cpu", True), ("2.0", False), ("2.1rc1", False),
                            ("0.1.dev1", False), ("main", False)):
        table = toy_table(directory, version)
        new, renamed, gone = (table.loss(outcome, "Lost") for outcome in (Outcome.RELOAD, Outcome.REFUSAL, Outcome.FEATURE))
        row = new.row("core:Core.new", "It is new.", since="2.0")
        moved = renamed.row("core:Core.better", "It has another name.", older={"core:Core.field": "2.0"})
        gone.row("core:Core.old", "It has gone.", until="2.0")
        assert table.lost() == ([gone] if is_old else [renamed, new]), version
        assert not row and row.read(object(), "unknown") == "unknown" and moved.attribute == ("field" if is_old else "better")


def an_access_does_not_read_a_missing_name_as_off(directory):
    row = toy_table(directory).loss(Outcome.RELOAD, "Lost").row("core:Core.field", "It is in the files, but not on the object.")
    for access in row.of, row.read, lambda holder: row.set(holder, True):
        for holder in type("Core", (), {})(), {}:
            try:
                access(holder)
            except (AttributeError, KeyError):
                continue
            raise AssertionError(access)


if __name__ == "__main__":
    adapters_keep_to_their_tables()
    each_way_around_a_table_is_found()
    with tempfile.TemporaryDirectory() as temporary:
        for path, text in TOY.items():
            Path(temporary, "toy", path).parent.mkdir(exist_ok=True)
            Path(temporary, "toy", path).write_text(text)
        for story in names_are_found_in_files, only_older_releases_are_forgiven, an_access_does_not_read_a_missing_name_as_off:
            story(Path(temporary, "toy"))
    print("ok")
