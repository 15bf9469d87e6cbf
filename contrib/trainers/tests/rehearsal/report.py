"""Usage: report.py DIR

Prints the tables and the verdict of the rehearsal whose record is in DIR, and draws DIR/rehearsal.svg.
"""

from __future__ import annotations

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean, median

from matplotlib import rc_context
from matplotlib.figure import Figure

PARTS = {"rollouts": "Rollouts", "training": "Training", "copying": "Handing over the weights", "encoding": "Encoding and signing",
         "delivery": "Delivery and commit"}
FIRST, LAST = 5, 10
"""The rewards of so many steps are averaged, at the start and at the end."""
RISE, GAP = 0.3, 0.15
"""Both runs must gain at least RISE, and end at most GAP apart."""
TOLERANCE = 0.03
"""The most by which log probabilities may differ on average, within a version. On some CPUs, vLLM's sums depend on the batch."""
RECORD_COLUMNS = ("version", "patch_bytes", "encode_s", "deliver_s", "stage_s", "pause_s", "served_s", "update_wait_s",
                  "rollout_wait_s", "step_s", "rollouts", "staleness_mean", "staleness_max", "islands")
LOST_IN_A_CRASH = 2


def of_kind(kind: str, *jobs: list[dict]) -> list[dict]:
    return [event for events in jobs for event in events if event["event"] == kind]


def step_times(*jobs: list[dict]) -> dict[str, float]:
    """Returns the median seconds of each part. A job's first step waits for islands, and the recording is not part of a step."""
    steps = []
    for events in jobs:
        last, parts = None, defaultdict(float)
        for event in events:
            if event["event"] == "end":
                parts[event["part"]] += event["seconds"]
            elif event["event"] == "step":
                if last:
                    steps.append(parts | {"training": event["time"] - last - sum(parts.values())})
                last, parts = event["time"], defaultdict(float)
    return {part: median(step[part] for step in steps) for part in PARTS}


def print_tables(record: dict) -> None:
    ours, control = step_times(*record["jobs"]), step_times(record["control"])
    print("\n| Part of a step | Godwit | Control |\n| --- | ---: | ---: |")
    for part, title in PARTS.items():
        print(f"| {title} | {ours[part]:.2f} s | {control[part]:.2f} s |")

    versions = of_kind("version", *record["jobs"])
    print("\n| Border | Versions served | Bytes in | Bytes out | A checkpoint for each version |\n| --- | ---: | ---: | ---: | ---: |")
    for name, crossed in record["borders"].items():
        if name in record["served"]:
            count = sum(version is not None for _, version in record["served"][name])
            print(f"| {name} | {count} | {crossed['into'] / 1e6:.0f} MB | {crossed['out'] / 1e6:.0f} MB | "
                  f"{count * record['model_bytes'] / 1e6:,.0f} MB |")
    steps = [version for version in versions if version["changed"]]
    print(f"\nThe median step changed {median(v['changed'] / v['elements'] for v in steps):.1%} of the weights, "
          f"in a patch of {median(v['patch_bytes'] for v in steps) / 1e6:.1f} MB.")
    print("The trainer's rollouts came from:", dict(Counter(reply["island"] for reply in of_kind("reply", *record["jobs"]))))
    for time, fault in record["faults"]:
        for end in of_kind("end", *record["jobs"]):
            if end["part"] == "rollouts" and 0 < end["time"] - time < end["seconds"]:
                print(f"The rollouts during which {fault} took {end['seconds']:.0f} s.")
    print(f"The rehearsal took {(record['ended'] - record['began']) / 60:.0f} minutes.\n")


def step_records(*jobs: list[dict]) -> list[dict]:
    return [event["record"] for event in of_kind("record", *jobs)]


def print_step_records(*jobs: list[dict]) -> None:
    print("| " + " | ".join(RECORD_COLUMNS) + " |\n|" + " ---: |" * len(RECORD_COLUMNS))
    for record in step_records(*jobs):
        print("| " + " | ".join("-" if record.get(name) is None else f"{round(record[name], 3):,}" for name in RECORD_COLUMNS) + " |")
    print()


def is_plausible(record: dict, published: dict) -> bool:
    """The trainer waits for each version, so only a probe's rollout can be stale."""
    if record.get("complete") is not True or None in (record[name] for name in ("encode_s", "served_s", "update_wait_s", "rollouts")):
        return False
    return (record["patch_bytes"] == published["patch_bytes"] and 0 < record["encode_s"] <= record["served_s"]
            and record["update_wait_s"] > 0 and record["rollouts"] > 0 and 0 <= record["staleness_mean"] < 1
            and record["staleness_mean"] <= record["staleness_max"] and (record["rollout_wait_s"] or 0) <= record["step_s"])


def judge_step_records(*jobs: list[dict]) -> tuple[bool, str]:
    """A job that crashes loses the records of its last versions. A job's first version has no rollouts before it."""
    wrong, count = [], 0
    for events in jobs:
        records = {record["version"]: record for record in step_records(events)}
        versions = of_kind("version", events)[1:None if events is jobs[-1] else -LOST_IN_A_CRASH]
        wrong += [v["version"] for v in versions if not is_plausible(records.get(v["version"], {}), v)]
        count += len(versions)
    last = of_kind("step", jobs[-1])[-1]["step"]
    wrong += [last] * (last not in records)
    return count > 0 and not wrong, f"{len(wrong)} of {count + 1} steps lack a plausible record {wrong or ''}".strip()


def rewards(*jobs: list[dict]) -> list[float]:
    """A step that was repeated after the crash counts once."""
    return list({event["step"]: event["reward"] for event in of_kind("step", *jobs)}.values())


def verdicts(record: dict, errors: list[dict]) -> Iterator[tuple[bool, str]]:
    replies = of_kind("reply", *record["jobs"]) + record["probes"]
    failed = [reply for reply in replies if reply["status"] != 200 or reply.get("repeated")]
    yield not failed, f"{len(failed)} of {len(replies)} requests failed or were repeated by their client {failed or ''}".strip()

    def stamps(reply: dict) -> tuple[str, int]:
        return reply["run"], int(reply["body"]["weight_version_end"])

    behind, expected = [], None
    for event in (event for events in record["jobs"] for event in events):  # A version's event comes before its replies.
        if event["event"] == "version":
            expected = event["run"], event["version"]
        elif event["event"] == "reply" and stamps(event) != expected:
            behind.append(stamps(event))
    yield not behind, f"{len(behind)} replies came from another version than the trainer's"

    yield judge_step_records(*record["jobs"])

    worst = max(fmean(version["stamped"]) for version in errors)
    yield worst <= TOLERANCE, (f"in {len(errors)} versions, log probabilities differ from a recomputation by at most {worst:.3g} on "
                               f"average, and by at most {max(max(version['stamped']) for version in errors):.3g} for a token")
    others = [(fmean(version[other]), version) for version in errors for other in ("previous", "next") if other in version]
    closer = [version["version"] for error, version in others if error <= fmean(version["stamped"])]
    yield not closer, (f"{len(closer)} of {len(others)} neighbouring versions fit as well as the stamped one {closer or ''}"
                       f"(median difference {median(error for error, _ in others):.3f})")

    (first, last), (control_first, control_last) = (
        (fmean(values[:FIRST]), fmean(values[-LAST:])) for values in (rewards(*record["jobs"]), rewards(record["control"])))
    yield (min(last - first, control_last - control_first) >= RISE and abs(last - control_last) <= GAP,
           f"the reward rose from {first:.2f} to {last:.2f}, and from {control_first:.2f} to {control_last:.2f} in the control run")


def draw(record: dict, file: Path) -> None:
    steps = of_kind("step", *record["jobs"])
    start, end = of_kind("reply", *record["jobs"])[0]["time"] - 30, steps[-1]["time"]
    control = {event["step"]: event["reward"] for event in of_kind("step", record["control"])}

    def minutes(time: float) -> float:
        return (time - start) / 60

    figure = Figure(figsize=(9, 5.5), layout="constrained")
    top, bottom = figure.subplots(2, sharex=True)
    times = [minutes(step["time"]) for step in steps]
    top.plot(times, [step["reward"] for step in steps], "o-", color="black", markersize=4, label="through Godwit")
    top.plot(times, [control[step["step"]] for step in steps], "x--", color="grey", markersize=4, label="control, at the same step")
    top.set(ylabel="Reward", ylim=(0, 1.05))
    for (name, history), width in zip(record["served"].items(), (6, 2, 3)):
        points = [*history, (end, history[-1][1])]
        bottom.step([minutes(time) for time, _ in points], [float("nan") if v is None else v for _, v in points], where="post",
                    linewidth=width, alpha=0.75, label=f"{name} island")
    bottom.set(xlabel="Minutes", ylabel="Served version", xlim=(0, minutes(end)))
    for axes in (top, bottom):
        axes.legend(loc="upper left", framealpha=1)
        for time, _ in record["faults"]:
            axes.axvline(minutes(time), color="firebrick", linewidth=0.8, linestyle=":")
    for time, fault in record["faults"]:
        top.text(minutes(time), 0.02, fault, color="firebrick", fontsize=8, rotation=90, horizontalalignment="right")
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "rehearsal"}):
        figure.savefig(file, metadata=dict.fromkeys(("Creator", "Date", "Format", "Type")))


def main(directory: Path) -> int:
    record, errors = (json.loads((directory / name).read_text()) for name in ("record.json", "errors.json"))
    print_tables(record)
    print_step_records(*record["jobs"])
    draw(record, directory / "rehearsal.svg")
    results = list(verdicts(record, errors))
    for passed, text in results:
        print("ok:" if passed else "FAILED:", text)
    return 0 if all(passed for passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
