"""What the budget assumes, and its table. tests/bench/README gives the source of each assumption."""
from collections.abc import Mapping

from results import result

CORES, RANK_THREADS, LANE_THREADS, GPU_BYTES = 64, 8, 32, 141 * 10**9
BUS_BYTES_PER_S, DISK_BYTES_PER_S, GPU_BYTES_PER_S, GPU_ACCESSES_PER_S = 25e9, 3.5e9, 2.5e12, 1e10
FEW_CORES, TRAINER_BYTES_PER_S, WIRES_GBIT_PER_S = 16, 100e9 / 8, (10, 1)
LAUNCH_S, WAIT_S, DECODER_WORK_S = 4e-6, 10e-6, 0.3e-6

# The items are in the order of a step. Each has the part that measures it, and its title.
ITEMS = {
    "ranks": ("masters", "Ranks find the changes and encode"),
    "collecting": ("masters", "The ranks' way to the daemon"),
    "publishing": ("patch", "Trainer's daemon joins and signs"),
    "writing": ("patch", "Trainer's daemon writes the patch"),
    "receiving": ("patch", "Island's daemon receives, beyond staging"),
    "staging_serial": ("gpu", "Staging: the daemon, on one thread"),
    "staging_parallel": ("gpu", "Staging: the daemon's thread pool"),
    "staging_requests": ("gpu", "Staging: the daemon writes requests"),
    "staging_worker": ("gpu", "Staging: a worker's threads"),
    "staging_gpu": ("gpu", "Staging: the GPU and the bus"),
    "staging_overlap": ("gpu", "Staging: both sides work at once"),
    "list": ("gpu", "A worker takes and frees its list"),
    "preparation_thread": ("plugin", "The plugin prepares in the background"),
    "preparation": ("plugin", "The plugin prepares between steps"),
    "pause": ("gpu", "The pause"),
}
# The kernels run during staging, so they are no item of their own.
FROM_SERVING = ("list", "preparation", "pause", "kernels")
PART_OF = {item: part for item, (part, _) in ITEMS.items()} | {"kernels": "gpu"}
Seconds = dict[str, float]


def gpu_seconds(launches: float, waits: float, bus_bytes: float) -> float:
    return launches * LAUNCH_S + waits * WAIT_S + bus_bytes / BUS_BYTES_PER_S


def added(first: Seconds, second: Seconds) -> Seconds:
    """Returns the column of a checkpoint that has both parts. The plugin's work is measured only for the first."""
    return {item: seconds + (0 if item == "factor" else second.get(item, 0)) for item, seconds in first.items()}


def overlapped(column: Seconds) -> Seconds:
    """An island decodes a patch while it arrives, so receiving counts only as far as it takes longer."""
    staging = column.get("while_arriving", 0)
    return {item: max(0, seconds - staging) if item == "receiving" else seconds for item, seconds in column.items()}


def variants(column: Seconds) -> Seconds:
    """Returns the whole step with a smaller island, and with the time on the wire."""
    if not column.keys() >= ITEMS.keys():
        return {}
    changed = {"few_cores": {"staging_parallel": column["staging_few_cores"], "staging_overlap": column["overlap_few_cores"]}}
    changed |= {f"wire_{gbit}": {"receiving": max(column["receiving"], 8 * column["patch_gb"] / gbit)} for gbit in WIRES_GBIT_PER_S}
    return {name: sum(overlapped(column | items)[item] for item in ITEMS) for name, items in changed.items()}


def print_table(columns: Mapping[str, Seconds]) -> None:
    """A sum is printed only if all of its items were measured."""
    def row(title: str, *items: str) -> None:
        print(f"{title:40}" + "".join(f"{sum(c[item] for item in items):19.3f}" if c.keys() >= set(items) else f"{'-':>19}"
                                      for c in columns.values()))

    columns = {name: overlapped(column) | variants(column) for name, column in columns.items() if column}
    print(f"\n{'Computed seconds, besides the wire':40}" + "".join(f"{name:>19}" for name in columns))
    for item, (_, title) in ITEMS.items():
        row(title + " *" * (item in FROM_SERVING), item)
    row("From the ranks' call to serving", *ITEMS)
    row(f"The same on an island of {FEW_CORES} cores", "few_cores")
    for gbit in WIRES_GBIT_PER_S:
        row(f"The same with a wire of {gbit} Gb/s", f"wire_{gbit}")
    row("The trainer's answer follows the head by", "durable")
    row("Kernels keep the GPU from the engine *", "kernels")
    row("Taken from serving (*)", *FROM_SERVING)
    row("The island's core-seconds", "island_cpu")
    print(f"{'Largest item':40}" + "".join(f"{max(c.keys() & ITEMS, key=c.__getitem__):>19}" for c in columns.values()))
    row("Staging and pause were multiplied by", "factor")
    print("The plugin's work on changes was measured on at most 12 layers. All workers are taken to stall at the same time.")
    print(f"\nNo GPU was used. Assumed: {CORES} cores like this machine's in a host, and a disk of {DISK_BYTES_PER_S / 1e9:g} GB/s.\n"
          f"A GPU has a bus of {BUS_BYTES_PER_S / 1e9:g} GB/s and memory of {GPU_BYTES_PER_S / 1e12:g} TB/s or "
          f"{GPU_ACCESSES_PER_S / 1e9:g} G scattered accesses/s.\nA launch takes {LAUNCH_S * 1e6:g} us, a wait {WAIT_S * 1e6:g} us, "
          f"and a multiprocessor takes {DECODER_WORK_S * 1e6:g} us for a unit of the decoder's work.\n"
          f"Ranks reach their daemon at {8 * TRAINER_BYTES_PER_S / 1e9:g} Gb/s.\n")
    for name, column in columns.items():
        for figure, items in ("step", tuple(ITEMS)), ("from_serving", FROM_SERVING):
            if missing := sorted({PART_OF[item] for item in items if item not in column}):
                result(f"budget.{figure}.incomplete", sum(column.get(item, 0) for item in items), "s", model=name,
                       lacks=",".join(missing))
            else:
                largest = max(items, key=column.__getitem__)
                result(f"budget.{figure}", sum(column[item] for item in items), "s", model=name, largest=largest,
                       largest_s=column[largest])
