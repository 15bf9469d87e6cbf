#!/usr/bin/python3
"""Manual pages, --help and completion are in step with each other and with the tables, and the pages are clean."""
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

from tables import BUILD, SRC, rows

ENV = dict(os.environ, LC_ALL="C.UTF-8", MANWIDTH="80", MANROFFSEQ="",
           PATH=f"{BUILD}/tools:{BUILD}/src/daemon:{os.environ['PATH']}")


def output(*argv: str | Path, given: str = "") -> str:
    done = subprocess.run(argv, capture_output=True, text=True, env=ENV, input=given)
    assert not done.returncode and not done.stderr, f"{argv}: {done.stderr or done.stdout}"
    return done.stdout


def flat(text: str) -> str:
    """What is left whatever the layout."""
    return re.sub(r"[\s`*]", "", text).replace("…", "...")


def options_of(command: str) -> dict[str, tuple[str, str]]:
    return {m[0]: m[1:] for m in re.findall(r"(?m)^  (-\S+) ?(\S*)  +(.+)", output(*command.split(), "--help"))}


FILES = sorted(BUILD.glob("man/*.[1-8]"))
PAGES = {p.name: re.sub(".\b", "", output("mandoc", "-Tutf8", "-Owidth=900", p)) for p in FILES}
VERBS = re.findall(r"(?m)^  ([a-z]+(?: [a-z]+)?)  ", output("godwit", "help", "all"))
TOPICS = re.findall(r"(?m)^  (\S+)", output("godwit", "help", "topics"))
OPTIONS = {c: options_of(c) for c in ["godwitd", *(f"godwit {v}" for v in VERBS)]}
KEYS = rows("src/config/config.def", "GW_CONFIG|GW_CHOICE")


def has(page: str, *texts: str) -> None:
    whole = flat(PAGES[page])
    for text in texts:
        assert flat(text) in whole, f"{page} lacks: {text}"


def pages_are_clean() -> None:
    assert not output("mandoc", "-Tlint", *FILES)
    output("man", "--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z", *FILES)  # as lintian does
    output("lexgrog", *FILES)


def commands_have_pages() -> None:
    assert len(VERBS) == len(rows("tools/cli/commands.def", "GW_COMMAND"))
    assert set(VERBS) <= set(re.findall(r"(?m)^# (.*)", (SRC / "tools/man/verbs.md").read_text())), "see tools/man/verbs.md"
    for command, options in OPTIONS.items():
        page = "godwitd.8" if command == "godwitd" else command.replace(" ", "-") + ".1"
        has(page, *(name + "".join(rest) for name, rest in options.items() if name != "--help"))
        assert re.search(rf"DESCRIPTION\n.{{80,}}\nOPTIONS.*EXAMPLES\n.* {command}\s", PAGES[page], re.S), page


def tables_are_there() -> None:
    has("godwit.conf.5", *(f"{k[0]}.{k[1]}{k[3] and '='}{k[3]}{k[-1]}" for k in KEYS))
    has("godwit-events.7", *(e[i] for e in rows("src/base/log.def", "GW_LOG_EVENT") for i in (0, 3, 4, 5)))
    has("godwit-errors.7", *(f"{e[2]}({e[1]},{e[0]};" for e in rows("src/base/err.def", "GW_ERR")))
    has("godwit-metrics.7", *(m[i] for m in rows("src/daemon/common/metrics.def", "GW_METRIC") for i in (0, 3)))
    has("godwit-doctor.1", *(f[3] for f in rows("tools/cli/doctor/doctor.def", "GW_FINDING")))
    has("godwit-health.1", *(t[4] for t in rows("src/report/trouble.def", "GW_TROUBLE")))
    for path in SRC.glob("proto/*.md"):
        (page,) = [text for name, text in PAGES.items() if re.fullmatch(rf"godwit-{path.stem.lower()}\.[57]", name)]
        rest = iter(flat(page).lower())
        source = re.sub(r"(?m)^\|.*\n\|[-| :]+\n|^#+|^- |\\?\|", "", path.read_text())
        source = re.sub(r"\[(\w+)\]\(", r"\1(", source)
        assert all(c in rest for c in flat(source).lower()), f"something of {path.name} is lost"


def what_is_named_exists() -> None:
    keys = {f"{k[0]}.{k[1]}" for k in KEYS}
    sections = "|".join({k[0] for k in KEYS})
    for page, text in PAGES.items():
        for name, section in re.findall(r"\b(godwit[\w.-]*)\((\d)\)", text):
            assert f"{name}.{section}" in PAGES, f"{page}: {name}({section})"
        for key in re.findall(rf"(?<![\w/.])(?:{sections})\.(?!(?:key|weight|sock|def|py|txt|[ch])\b)[a-z_]+", text):
            assert key in keys, f"{page}: {key}"
        for line in re.findall(r"(?m)^ {11}(godwitd? .*)", text.partition("\nEXAMPLES\n")[2]):
            (command,) = [c for c in OPTIONS if f"{line} ".startswith(f"{c} ")]
            own = re.split(" (?:vllm|sglang) ", line)[0] if command in ("godwit serve", "godwit try") else line
            assert {w for w in shlex.split(own) if re.match("-.", w)} <= set(OPTIONS[command]), f"{page}: {line}"


def the_overview_fits_on_a_screen() -> None:
    screen = output("godwit", "--help")
    assert len(screen.splitlines()) <= 24 and max(map(len, screen.splitlines())) <= 80, screen
    shown = re.findall(r"(?m)^  ([a-z]+(?: [a-z]+)?)  ", screen)
    for names in re.findall(r"(?m)^[A-Z][a-z ]{15} (?<=  )(.*)", screen):
        for family, _, words in (name.rpartition(" ") for name in names.split(", ")):
            shown += [f"{family} {word}".strip() for word in words.split("|")]
    assert sorted([*shown, "supervise"]) == sorted(VERBS), shown  # godwit up runs supervise, so it is internal
    assert output("godwit", "help") == screen


def help_shows_the_manual() -> None:
    unseen = dict(PAGES)
    for topic in VERBS + TOPICS:
        text = output("godwit", "help", *topic.split())
        assert topic in TOPICS or f"\n  godwit {topic} [OPTION…]" in text, topic
        name = text.partition("NAME\n")[2].split()[0]
        page = min(p for p in unseen if p[:-2] == name)  # A command comes before the format of the same name.
        manual = unseen.pop(page)
        wide = [line for line in text.splitlines() if len(line) > 80]
        assert all(line[:4] == "    " and flat(line) in flat(manual) for line in wide), f"{page}: only examples may be wide: {wide}"
        ours = text[text.index("NAME\n"):text.rindex("To read a page")]
        theirs = manual[manual.index("NAME\n"):manual.rindex("\nGodwit ")]
        ours, theirs = (re.sub(r"[][\s•–-]", "", t).replace("…", "...") for t in (ours, theirs))
        same = len(os.path.commonprefix([ours, theirs]))
        assert ours == theirs, f"{page}: {ours[max(same - 30, 0):same + 30]} differs from {theirs[max(same - 30, 0):same + 30]}"
    assert not unseen, list(unseen)
    assert output("godwit", "help", "mesh", "--help").count("SYNOPSIS\n") == sum(v.startswith("mesh ") for v in VERBS)
    assert "Health and ledger" in output("godwit", "help", "godwit-health(5)")
    named = "".join(PAGES.values()) + "".join(p.read_text() for p in [SRC / "README", *SRC.glob("contrib/docs/*.md")])
    for topic in set(re.findall(r"godwit help ([a-z][a-z-]*)(?=[`.])", named)) - {*VERBS, *TOPICS}:
        output("godwit", "help", topic)
    assert not re.search(r"godwit[\w.-]*\(\d\)", str(OPTIONS) + output("godwitd", "--print-config")), "a wheel has no man"


def the_reference_begins_with_the_common_keys() -> None:
    before, common, advanced = re.split("COMMON KEYS|ADVANCED KEYS", output("godwit", "help", "config"))
    first, rest = (re.findall(r"(?m)^  (\w+\.\w+)(?: = .*)?\n {6}", part) for part in (common, advanced))
    assert len(before.splitlines()) <= 24 and "config reload" in before
    assert len(first) == 12 and "serve.policy" in first and sorted(first + rest) == sorted(f"{k[0]}.{k[1]}" for k in KEYS)


def mistakes_get_suggestions() -> None:
    for typed, meant in {
        "godwit helth": "godwit health", "godwit publish /ckpt": "godwit seed publish", "godwit invite": "godwit mesh invite",
        "godwit pubilsh": "godwit seed publish", "godwit seed-publish": "godwit seed publish", "godwit seed stauts": "godwit seed status",
        "godwit sed watch": "godwit seed watch", "godwit mseh": "godwit mesh", "godwit mesh health": "godwit health",
        "godwit mesh in": "godwit mesh init` or `godwit mesh invite", "godwit version": "godwit --version",
        "godwit up -join x": "--join", "godwit up --joni=x": "--join", "godwit up --adv x": "--advertise",
        "godwit diff a b -overwrite c": "--overwrite", "godwitd -join x": "--join", "godwitd --check --confg x": "--config",
        "godwit help confg": "godwit help config", "godwit help exitcodes": "godwit help exit-codes",
        "godwit help mesh invtie": "godwit help mesh invite", "godwit help invite": "godwit help mesh invite",
        "godwit xyzzy": None, "godwit up --xyzzy": None, "godwit help xyzzy": None, "godwit ": None, "godwit " + "a" * 5000: None,
        "godwitd --join": None,
    }.items():
        done = subprocess.run(typed.split(" "), capture_output=True, text=True, env=ENV)
        assert done.returncode == 2 and not done.stdout and len(done.stderr.splitlines()) <= 3, done
        assert re.findall(r"did you mean `(.*)`\?", done.stderr) == ([meant] if meant else []), done


def the_example_is_a_configuration(work: Path) -> None:
    lines = re.findall(r"(?m)^ {11}(.*\n)", PAGES["godwit.conf.5"].partition("\nEXAMPLES\n")[2])
    (work / "my.conf").write_text("".join(lines))
    assert "kind = vllm" in output("godwit", "config", "show", work / "my.conf")


def offered(line: str) -> set[str]:
    words = line.split(" ")
    return set(output("bash", "-c", '. "$0"; COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)); _godwit "$1" "${!#}"; echo "${COMPREPLY[@]}"',
                      SRC / "contrib/completions/godwit", *words).split())


def completion_offers_all() -> None:
    assert offered("godwit ") == {"help", *(v.split()[0] for v in VERBS)}
    assert offered("godwit help ") == {"all", "topics", *TOPICS, *(v.split()[0] for v in VERBS)}
    assert offered("godwit help seed ") == offered("godwit seed ") and not offered("godwit help up ")
    for family in {v.split()[0] for v in VERBS if " " in v}:
        assert offered(f"godwit {family} ") == {v.split()[1] for v in VERBS if v.startswith(f"{family} ")}
    for command, options in OPTIONS.items():
        assert offered(f"{command} -") == set(options), command
    assert not offered("godwit wait --version ") and not offered("godwit nonsense -")


def completion_works_at_a_prompt(work: Path) -> None:
    """Tabs are typed into an interactive bash; ^A then makes the line print itself."""
    (work / "my dir").mkdir()
    typed = {"godwit see\twa\t--pres\tsl\t": "godwit,seed,watch,--preset,slime,", "godwit keygen --kind=rel\t": "godwit,keygen,--kind=release,",
             "godwitd --sta\tmy\t": "godwitd,--state,my dir/,", "godwit config check my.\t": "godwit,config,check,my.conf,"}
    script = f". '{SRC}/contrib/completions/godwit'\n" + "".join(f"{keys}\x01printf %s, \necho\n" for keys in typed)
    done = subprocess.run(["bash", "--norc", "-i"], input=script, capture_output=True, text=True, cwd=work, start_new_session=True,
                          env=dict(ENV, HISTFILE="", INPUTRC="/dev/null", TERM="xterm"))
    assert done.stdout.splitlines() == list(typed.values()), done


if __name__ == "__main__":
    commands_have_pages()
    tables_are_there()
    the_overview_fits_on_a_screen()
    the_reference_begins_with_the_common_keys()
    mistakes_get_suggestions()
    completion_offers_all()
    with tempfile.TemporaryDirectory() as folder:
        the_example_is_a_configuration(Path(folder))
        completion_works_at_a_prompt(Path(folder))
    pages_are_clean()
    what_is_named_exists()
    help_shows_the_manual()
    print(f"{len(PAGES)} pages, {len(VERBS)} verbs")
