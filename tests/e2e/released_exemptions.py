"""The parts of released tests that cannot apply to this tree. A failure that a user's program could meet does not belong here."""

from typing import NamedTuple


class Exemption(NamedTuple):
    commits: str
    test: str
    statements: list[str]  # Each is a text in the first line of a statement or a function.
    reason: str


EXEMPTIONS = [
    Exemption("1af9e97 13b7fc0 e799bf64 f08f43e9", "put_bad", ["with refused(\"on the daemon's host\")"],
              "it demands a refusal of what works now: a rank 0 on another host begins a run"),
    Exemption("1af9e97 13b7fc0 e799bf64", "put_bad", ["np.arange(64) == 63"],
              "the version has two faults, and the error now names the other one"),
    Exemption("1af9e97 13b7fc0 e799bf64", "put_bad", ["def rotten_scratch", "def rotten_base"],
              "they damage the daemon's files for the base and the changes, which ranks now keep themselves"),
    Exemption("1af9e97 13b7fc0 e799bf64", "put_bad", ["check(waited,"], "a put no longer has to wait for a slow daemon"),
    Exemption("1af9e97 13b7fc0 e799bf64 f08f43e9", "put_projected", ['with refused("keep_scales")'],
              "it demands a refusal of what works now: a rank on another host keeps scales"),
    Exemption("f08f43e9", "put_bad", ["            host.process.send(signal.SIGSTOP)"],
              "without background=True, ending a version again waits until the daemon has the rank's share"),
    Exemption("f08f43e9", "put_exit", ['ends(code, "a", 1, 1)', "os.fork() or sys.exit(0)"],
              "Godwit no longer changes an exit status"),
    Exemption("f08f43e9", "put_exit", ["os.kill(os.getpid(), signal.SIGKILL)"], "a rank that is killed after the end loses nothing"),
    Exemption("f08f43e9", "restarts", ["def ranks_outlive_their_daemon"],
              "it freezes the daemon and holds its answers back, and without background=True the end of a version waits for those"),
    Exemption("f08f43e9", "test_hooks", ["check(process.exitcode == code"], "Godwit no longer changes an exit status"),
    Exemption("f08f43e9", "put_owners", ["def dead_rank"], "a rank that is killed after the end loses nothing"),
    Exemption("13b7fc0 e799bf64", "test_updates", ["def reload_that_fails"],
              "it demands that the engine stop after a failed self-test, even if that has done no harm"),
    Exemption("e799bf64", "test_updates", ["def out_of_memory"],
              "running out of memory in the middle of a reload is now remembered, so that it cannot end every start"),
    Exemption("13b7fc0", "test_updates", ["set(toy.LOADED) == wanted", "(len(IN_PLACE), len(BY_LOADER), 0)", "len(BY_LOADER) *"],
              "two more kinds of layer are now patched in place"),
    Exemption("758a397b", "pool_precisions", ["assert len(runs) == 2"],
              "it demands a wrong result: replies gave one run another name in each precision"),
    Exemption("758a397b", "pool_holds", ["def a_rewind_ends_a_hold"],
              "it demands a wrong result: a resume ended a hold in silence, and the evaluation went on with other weights"),
    Exemption("1af9e97", "test_hooks", ["engine.init_process_group(", "rollout.receive_weights("],
              "it lets verl start an engine of its own, which never got any weights and is now refused"),
]

# These texts are replaced in the tests, because the same error now has other words.
REWORDED = {
    "put": {"nobody put scalar": "no rank sent scalar", "other content": "different content",
            "no number is used twice": "version numbers cannot be reused", "the run is 'one'": "the current run is 'one'"},
    "put_bad": {
        "does not fit": "does not match", "given up": "aborted", "nobody put a, b": "no rank sent a, b",
        "rank 1 put b twice": "rank 1 sent b twice", "slices of a that overlap": "overlapping slices of a",
        "rank 1 gave up: ZeroDivisionError": "rank 1 aborted the version: ZeroDivisionError",
        "rank 1 began another version": "rank 1 and rank 0 disagree", "rank 1 is gone": "rank 1 disconnected",
        "rank 0 is gone": "rank 0 disconnected", "rank 1 has not ended": "rank 1 has stopped sending",
        "the ring": "shared-memory buffer", "a batch of rank 0": "a batch from rank 0",
        "under way": "is being published", "in the middle of b": "before it had sent all of b",
        "F16 [300, 400]": "I16 [300, 400]", "f2": "i2"},  # fp16 is now converted, so integers stand for a wrong dtype.
    "test_hooks": {"never rewinds": "versions cannot go back"},
    "test_plain": {"checkpoint folder": "godwit_engines.disk"},
    "test_shares": {"godwit.publisher.BUFFER_BYTES": "godwit.staging.BUFFER_BYTES"},  # It replaces a module's own import.
    "test_preparation": {"_on_gpu": "is_on_gpu"},  # It replaces a private function.
    "put_projected": {"does not fit": "does not match", "no weight in nvfp4": "no weights in the format nvfp4",
                      "cuts a group": "group that shares one scale", "needs the peak": "pass as peak",
                      "no finite peak": "is below the largest", "another peak": "a different peak"},
}
