#!/usr/bin/python3
"""Checkpoint directories as users have them (proto/FOLDERS.md): links, litter, second copies of the weights, master
weights and files that other paths share. What is published is compared with the files on an island that joins anew."""

import json
import os
import shutil
import struct
from contextlib import suppress
from pathlib import Path

import numpy as np
from harness import check, in_order, main, run
from harness.publishing import Island, godwit, trainer_host
from exports import EMBED, HEAD, INDEX, NORM, UP, await_anchor, ends, seed

DTYPES = {"uint16": "BF16", "float16": "F16", "float32": "F32"}
SINGLE, DOWN = "model.safetensors", "model.layers.0.down.weight"
FORMATS = ("fp8-block128", "fp8-channel", "nvfp4", "mxfp4", "int4-g32", "int4-g128")
LITTER = (".cache/huggingface/x.lock", "original/params.json", ".DS_Store", "optimizer.pt", "config.json~")


def masters(number):
    rng = np.random.default_rng(number)
    return {name: rng.normal(0, 0.02, (128,) if name == NORM else (128, 256)).astype("f4")
            for name in (EMBED, HEAD, UP, DOWN, NORM)}


def bf16(tensors):
    bits = {name: x.astype("f4").view("u4").astype("u8") for name, x in tensors.items()}
    return {name: ((b + 0x7FFF + (b >> 16 & 1)) >> 16).astype("u2") for name, b in bits.items()}


def f16(tensors):
    return {name: x.astype("f2") for name, x in tensors.items()}


def write(path, tensors):
    header, at = {}, 0
    for name, x in tensors.items():
        header[name] = {"dtype": DTYPES[x.dtype.name], "shape": x.shape, "data_offsets": [at, at + x.nbytes]}
        at += x.nbytes
    text = json.dumps(header).encode()
    path.write_bytes(struct.pack("<Q", len(text)) + text + b"".join(x.tobytes() for x in tensors.values()))


def tensors_in(folder):
    """The dtype and bytes of each tensor, in whichever file of the directory it is."""
    found = {}
    for path in folder.glob("*.safetensors"):
        data = path.read_bytes()
        start = 8 + struct.unpack_from("<Q", data)[0]
        for name, row in json.loads(data[8:start]).items():
            if name != "__metadata__":
                found[name] = row["dtype"], data[start + row["data_offsets"][0]:start + row["data_offsets"][1]]
    return found


def stored(tensors):
    return {name: (DTYPES[x.dtype.name], x.tobytes()) for name, x in tensors.items()}


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}


def littered(folder):
    for name in LITTER:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(os.urandom(100))
    return folder


class Story:
    def __init__(self, host, prefix="place"):
        self.host, self.prefix, self.count = host, prefix, 0

    def place(self):
        self.count += 1
        return self.host.fleet.root / f"{self.prefix}-{self.count}"

    def save(self, tensors, shards=0, **config):
        folder = self.place()
        folder.mkdir()
        files = {name: f"model-{i % shards + 1:05}-of-{shards:05}.safetensors" if shards else SINGLE
                 for i, name in enumerate(tensors)}
        for file in set(files.values()):
            write(folder / file, {name: x for name, x in tensors.items() if files[name] == file})
        if shards:
            (folder / INDEX).write_text(json.dumps({"weight_map": files}))
        (folder / "config.json").write_text(json.dumps(config))
        return folder

    def save_twice(self, tensors):
        folder = self.save(tensors, 2)
        write(folder / "consolidated.safetensors", {f"c.{name}": x for name, x in tensors.items()})
        return folder

    def linked(self, folder):
        snapshot = self.place()
        snapshot.mkdir()
        for path in folder.iterdir():
            (snapshot / path.name).symlink_to(Path("..") / folder.name / path.name)
        return snapshot

    def tool(self, *args, status=0, says=()):
        done = run([self.host.fleet.tools.godwit, *map(str, args)], 120)
        said = done.stdout + done.stderr
        check(done.returncode == status and all(w in said for w in says), f"{args}: {done.returncode}: {said}")
        return done.stdout

    def diff(self, *args, says=()):
        patch = self.place()
        self.tool("diff", *args, "-o", patch, says=says)
        return patch

    def project(self, *args, status=0, says=()):
        out = self.place()
        self.tool("project", *args, "-o", out, status=status, says=says)
        return out

    def begin(self, folder, *options):
        seed(self.host, "publish", folder, "--run-name", folder.name, *options)
        await_anchor(self.host)

    def publish(self, *args, status=0, says=()):
        ends(self.host, status, says, "seed", "publish", *args)

    def newest(self):
        """The newest version, made by applying the patches in the trainer host's store to its anchor."""
        await_anchor(self.host)
        status, steps = seed(self.host, "status"), {}
        for path in self.host.state.glob("objects/*/manifest"):
            with suppress(FileNotFoundError):  # Old anchors are evicted in the background.
                m = path.read_bytes()
                old, new, size, table = *struct.unpack_from("<QQ", m, 40), *struct.unpack_from("<QQ", m, 136)
                if m[16] in (1, 2) and m[24:40].hex() == status["run"] and (new not in steps or old > steps[new][0]):
                    steps[new] = old, path.with_name("data").read_bytes()[table:size]

        def make(version):
            old, patch, out = steps[version][0], self.place(), self.place()
            patch.write_bytes(steps[version][1])
            self.tool("apply", patch, *([] if old == version else [make(old)]), "-o", out)
            return out

        return make(status["version"])

    def reading(self):
        old, new = self.save(bf16(masters(0)), 2), self.save(bf16(masters(1)), 2)
        patch, messy = self.diff(old, new), littered(self.linked(old))
        os.mkfifo(messy / "pipe")
        (messy / "gone.pt").symlink_to("nowhere")
        (messy / "elsewhere").symlink_to(new)
        shutil.copy(next(new.glob("*.safetensors")), old / "model-00001-of-00003.safetensors")
        shutil.copy(next(new.glob("*.safetensors")), old / "model.fp16.safetensors")
        for folder, words in ((messy, [".cache/", "optimizer.pt", "elsewhere/"]), (old, ["of-00003", "fp16"])):
            check(self.diff(folder, new, says=["left out", *words]).read_bytes() == patch.read_bytes(), "another patch")
            out = self.place()
            self.tool("apply", patch, folder, "-o", out)
            check(files_in(out) == files_in(new), "the result is not the new version")
        check(self.tool("fingerprint", messy) == self.tool("fingerprint", old), "the fingerprints differ")
        self.diff(messy, old, says=["no weight has changed"])
        write(new / "mtp.safetensors", {"mtp.fc.weight": masters(2)[UP]})
        write(new / "audio.safetensors", {"audio.weight": np.random.default_rng(0).random(200_000, "f4")})
        self.diff(old, new, says=["of the patch is not served weights", "audio.safetensors"])

    def refusals(self):
        over = self.save(bf16(masters(0)), 2)
        write(over / SINGLE, bf16(masters(1)))
        self.tool("fingerprint", over, status=2, says=["ambiguous", SINGLE, INDEX])
        self.publish(over, "--run-name", "over", status=2, says=["ambiguous", SINGLE, INDEX])
        for name in (SINGLE, "tokenizer.json"):
            folder = self.save(bf16(masters(0)))
            (folder / name).write_text("version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n")
            self.tool("fingerprint", folder, status=1, says=[name, "Git LFS pointer"])
            (folder / name).unlink()
            (folder / name).symlink_to("nowhere")
            self.tool("fingerprint", folder, status=1, says=[name, "symbolic link"])
        cut = self.save(bf16(masters(0)))
        (cut / "config.json").write_text('{"hidden_size": 2')
        self.publish(cut, "--run-name", "cut", status=1, says=["config.json is not valid JSON"])
        empty = np.zeros(0, "u2")
        self.publish(self.save({**bf16(masters(0)), UP: empty}), "--run-name", "empty", status=1, says=[UP, "is empty"])
        self.begin(self.save(bf16(masters(0))))
        adapter = self.place()
        adapter.mkdir()
        write(adapter / "adapter_model.safetensors", {"q.lora_A.weight": empty, "q.lora_B.weight": empty})
        (adapter / "adapter_config.json").write_text("{}")
        self.publish(adapter, "--adapter", "a", status=1, says=["q.lora_A.weight is empty"])

    def missing_files(self):
        """A step keeps the start-up files that it lacks, but not those that its own files replace."""
        run = {"tokenizer.json": b'{"model": 1}', "vocab.json": b"{}", "tokenizer_config.json": b"{}", "chat_template.jinja": b"A",
               "generation_config.json": b'{"top_k": 2}', "preprocessor_config.json": b"{}", "modeling_x.py": b"x = 1"}

        def step(number, files):
            folder = self.save(bf16(masters(number)))
            (folder / "config.json").unlink()
            for name, content in files.items():
                (folder / name).write_bytes(content)
            return folder

        def serves(number, files):
            newest = self.newest()
            found = {name: content for name, content in files_in(newest).items() if name != SINGLE}
            check(found == files and tensors_in(newest) == stored(bf16(masters(number))), f"step {number} has {found}")

        self.begin(step(0, run | {"config.json": b"{}", "README.md": b"It is not kept."}))
        run["config.json"] = b'{"rope_theta": 5}'
        self.publish(step(1, {"config.json": run["config.json"]}), says=["kept the run's files"])
        serves(1, run)
        for number, options in enumerate((["--anchor"], ["--export"], ["--rewind", "--version", 2]), 2):
            self.publish(step(number, {}), *options)
            serves(number, run)
        self.publish(step(5, {}) / SINGLE)
        serves(5, run)

        for name in "tokenizer.json", "generation_config.json":
            self.publish(step(6, {name: b'{"cut'}), status=1, says=[f"{name} is not valid JSON"])
        for options in ["--run-name", "bare"], ["--rewind", "--version", 0], ["--rewind", "--version", 0, "--export"]:
            self.publish(step(6, {"config.json": b"{}"}), *options, status=6, says=["would begin a run without tokenizer.json"])
        self.publish(step(6, {"tokenizer.json": b"{}"}), "--run-name", "bare", status=6, says=["without config.json"])

        own = {"tokenizer.json": b'{"model": 2}', "tokenizer_config.json": b'{"chat_template": "B"}', "processor_config.json": b"{}"}
        self.publish(step(6, own))
        serves(6, own | {name: run[name] for name in ("config.json", "generation_config.json", "modeling_x.py")})
        self.publish(step(7, {"tokenizer_config.json": b"{}"}), status=6, says=["without the run's chat template"])
        self.publish(step(7, {}), "--as-is")
        serves(7, {})

    def private_link(self):
        if os.geteuid():
            print("SKIP: only root can make a link that belongs to another user")
            return
        folder, secret = self.save(bf16(masters(0))), self.place()
        secret.touch(0o600)
        (folder / "vocab.txt").symlink_to(secret)
        os.lchown(folder / "vocab.txt", 1234, 1234)
        self.publish(folder, "--run-name", "link", status=2, says=["vocab.txt", "private file"])
        secret.chmod(0o644)
        self.begin(folder)
        self.publish(self.save(bf16(masters(0))), "--as-is")  # Later runs need no vocabulary.

    def file_for_file(self):
        """Patches of commit 1af9e97 list litter, as those made with --as-is do."""
        old, new = self.save_twice(bf16(masters(0))), self.save_twice(bf16(masters(1)))
        for folder in (old, new):
            (folder / ".gitattributes").write_text("*")
        patch, out = self.diff(old, new, "--as-is"), self.place()
        self.tool("apply", patch, old, "-o", out)
        self.tool("fold", patch, self.diff(new, old, "--as-is"), "--base", old, "-o", self.place())
        self.tool("apply", self.diff(old, new), old, "--in-place", status=2, says=["consolidated.safetensors"])
        self.tool("apply", patch, old, "--in-place")
        check(files_in(out) == files_in(old) == files_in(new), "a file is missing or out of date")

    def shared_files(self):
        old, new = self.save(bf16(masters(0))), self.save(bf16(masters(1)))
        patch, before = self.diff(old, new), files_in(old)
        hard = [shutil.copytree(old, self.place(), copy_function=os.link) for _ in range(2)]
        for target in (hard[0], hard[1] / SINGLE, littered(self.linked(old)), self.linked(old) / SINGLE):
            self.tool("apply", self.diff(old / SINGLE, new / SINGLE) if target.is_file() else patch, target, "--in-place")
            folder = target.parent if target.is_file() else target
            check(tensors_in(folder) == tensors_in(new), f"{target} does not hold the new version")
            check(files_in(old) == before, f"patching {target} changed the original")

    def second_copy(self):
        self.begin(self.save_twice(bf16(masters(0))), "--as-is")
        self.publish(littered(self.linked(self.save_twice(bf16(masters(1))))), "--export", says=["left out"])
        island = Island(self.host)
        island.equals(1, bf16(masters(1)))
        island.host.stop()
        check(tensors_in(self.newest()) == stored(bf16(masters(1))), "the version still has an old copy of the weights")
        self.publish(self.save(bf16(masters(1))), "--export", "--version", 2, says=["no weight has changed"])

    def publisher(self):
        base = self.save(bf16(masters(0)))
        with godwit.Publisher("from-the-cache", checkpoint=str(littered(self.linked(base)))) as publisher:
            publisher.publish(bf16(masters(0)))
        self.publish(self.save(bf16(masters(0))), "--export", "--version", 2)
        check(files_in(self.newest()) == files_in(base), "the run did not begin with the model's files")

    def rounding(self):
        finite = np.arange(0x7C00, dtype="u2").view("f2").astype("f4")
        midpoints = (finite[:-1] + finite[1:]) / 2
        edges = np.concatenate([finite, midpoints, np.nextafter(midpoints, 0), np.nextafter(midpoints, 1e9), [np.inf]])
        new = {**masters(1), "edges": np.concatenate([edges, -edges]).astype("f4")}
        old = {name: np.zeros_like(x) for name, x in new.items()}
        for base, saved, served in ((bf16(old), new, bf16(new)), (bf16(old), f16(new), bf16(f16(new))),
                                    (f16(old), new, f16(new))):
            self.begin(self.save(base, dtype="the base's"))
            self.publish(littered(self.save(saved, 2)), says=["converted", "optimizer.pt"])
            check(tensors_in(self.newest()) == stored(served), "the weights were not rounded to the nearest value")
            check(set(files_in(self.newest())) == {SINGLE, "config.json"}, "the base's files were not kept")
        self.publish(self.save(bf16(new)), status=6, says=["is now BF16"])
        self.publish(self.save({**new, UP: new[UP] * 1e9}), status=1, says=[UP, "too large"])

    def quantising(self):
        old, new = self.save(masters(0)), self.save(masters(1), 2)
        halves = f16(masters(2))
        widened = self.save({name: x.astype("f4") for name, x in halves.items()})
        for name in FORMATS:
            options = "--to", name, "--skip", "layers.*.down"
            base = self.project(old, *options, says=["left unquantised", "model.layers.*.down.weight"])
            expected = tensors_in(self.project(new, *options))
            check(expected[DOWN][0] == "BF16", "a skipped weight was quantised")
            check(tensors_in(self.project(new, "--like", base)) == expected, f"--like does not give {name}")
            self.begin(base)
            self.publish(new)
            check(tensors_in(self.newest()) == expected, f"{name}: the published weights differ from the projection")
            self.publish(self.save(halves), "--export")
            check(tensors_in(self.newest()) == tensors_in(self.project(widened, *options)), f"{name} from F16 differs")
        self.tool("project", old, "--to", "nvfp4", "--skip", "typo", "-o", self.place(), status=2, says=["typo"])
        self.tool("project", old, "--to", "nvfp4", "--leave", "down,typo", "-o", self.place(), says=["no tensor has 'typo'"])

    def left_unquantised(self):
        names = ["mtp.fc.weight", *(f"model.layers.0.{module}.weight" for module in (
            "eh_proj", "self_attn.indexer.weights_proj", "linear_attn.in_proj_ba", "linear_attn.in_proj_a",
            "linear_attn.in_proj_b", "mlp.shared_expert_gate"))]
        w = masters(0)
        out = tensors_in(self.project(self.save({**w, **dict.fromkeys(names, w[UP])}), "--to", "fp8-block128"))
        check({out[name][0] for name in names} == {"BF16"} and out[UP][0] == "F8_E4M3", "the wrong weights were left")

    def prediction_layers(self):
        counts = {"num_hidden_layers": 1, "num_nextn_predict_layers": 1}
        old, new = bf16(masters(0)), bf16(masters(1))
        for prefix, config in (("model.layers.1", counts), ("model.language_model.layers.1", {"text_config": counts}),
                               ("mtp", {})):
            extra = {f"{prefix}.eh_proj.weight": old[UP], f"{prefix}.embed_tokens.weight": old[EMBED]}
            self.begin(self.save({**old, **extra}, **config))
            self.publish(self.save({**new, f"{prefix}.embed_tokens.weight": new[EMBED]}), status=6, says=["eh_proj"])
            self.publish(self.save({k: x for k, x in new.items() if k != UP}), status=6, says=[f"1 missing ({UP})"])
            self.publish(self.save(masters(1)), says=["multi-token prediction"])
            check(tensors_in(self.newest()) == stored({**new, **extra}), f"{prefix} did not keep its weights")
        self.begin(self.save({**old, "model.layers.1.eh_proj.weight": old[UP]}, vision_config=counts))
        self.publish(self.save(new), status=6, says=["1 missing"])

    def tied_setting(self):
        old, new = bf16(masters(0)), bf16(masters(1))
        del new[HEAD]
        tied, untied = {"tie_word_embeddings": True}, {"tie_word_embeddings": False}
        for config, status in (({"vision_config": untied, **tied}, 0), ({"text_config": untied, **tied}, 0),
                               ({"vision_config": tied, **untied}, 6), ({"audio_config": tied, "text_config": untied}, 6)):
            self.begin(self.save({**old, HEAD: old[EMBED]}, **config))
            self.publish(self.save(new), status=status, says=[HEAD])


def test():
    with trainer_host() as host:
        s = Story(host)
        in_order(s.reading, s.file_for_file, s.shared_files, s.second_copy, s.refusals, s.missing_files, s.private_link, s.publisher,
                 s.rounding, s.quantising, s.left_unquantised, s.prediction_layers, s.tied_setting)


if __name__ == "__main__":
    main(test)
