"""Rank 0 waits for the fleet for longer than gloo's timeout, in each hook, and the other rank survives. Arguments: cases.

The frameworks' own functions make the collective calls. The daemon is real, and the calls to the pool are replaced by slow ones.
"""

import asyncio
import multiprocessing
import os
import signal
import socket
import sys
import time
from argparse import Namespace
from collections import defaultdict
from datetime import timedelta
from unittest import mock

import torch
import torch._dynamo  # once, for all ranks
import torch.distributed as dist
from accelerate import Accelerator
from accelerate.data_loader import DataLoaderDispatcher
from test_hooks import check, main, quantisable, raises, save, served, trainer_host
from trl.generation.vllm_generation import VLLMClient, VLLMGeneration
from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer
from vllm.distributed.weight_transfer import ModuleSource

from godwit_trainers import slime as slime_hook
from godwit_trainers.pool import Pool
from godwit_trainers.ranks import first_rank_may_wait
from godwit_trainers.trl import WeightTransfer
from godwit_trainers.verl import GodwitCheckpointEngine
from godwit_trainers.vllm_backend import GodwitTrainerEngine, GodwitTrainerInitInfo

TIMEOUT_S = 12
"""It also limits the ordinary collective calls, so it must allow for a busy machine."""


def slowly(result=None):
    """Returns a mock that outlasts the timeout."""
    return mock.Mock(side_effect=lambda *_, **__: time.sleep(TIMEOUT_S + 2) or result)


def on_ranks(host, work):
    """Rank 0 hosts the store, as it does under Ray."""
    def run(rank):
        os.environ.update(GLOO_SOCKET_IFNAME="lo", RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2",
                          MASTER_ADDR="127.0.0.1", OMP_NUM_THREADS="1")
        torch.set_num_threads(1)
        store = dist.TCPStore(*listener.getsockname(), 2, not rank, master_listen_fd=None if rank else listener.fileno())
        store.set_timeout(timeout := timedelta(seconds=TIMEOUT_S))
        dist.init_process_group("gloo", store=store, rank=rank, world_size=2, timeout=timeout)
        with mock.patch.multiple(Pool, resume=mock.DEFAULT, pause=mock.DEFAULT, _report=mock.DEFAULT):
            work(host, rank)
        finished.wait(120)  # gloo can fail on a rank that is still in the last call when its peer exits.

    finished = multiprocessing.get_context("fork").Barrier(2)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ranks = [multiprocessing.get_context("fork").Process(target=run, args=(rank,), daemon=True) for rank in range(2)]
        for rank in ranks:
            rank.start()
        host.fleet.wait("the ranks have ended", 300, lambda: not any(rank.is_alive() for rank in ranks))
    check([rank.exitcode for rank in ranks] == [0, 0], "a rank has failed")


def without_the_block(host, rank):
    """This shows that the other cases can fail."""
    if rank:
        with raises(RuntimeError, "Timed out"):
            dist.barrier()
    else:
        slowly()()


def block(host, rank):
    """Blocks nest, pass rank 0's error on and leave no keys behind. Rank 0 may exit as soon as its block has ended."""
    store = dist.group.WORLD.get_group_store()
    dist.barrier()
    keys = store.num_keys()
    dist.barrier()
    with first_rank_may_wait() as meet:
        with first_rank_may_wait():
            rank or slowly()()
        meet()
        dist.barrier()
    check(rank or store.num_keys() == keys, "keys were left in the store")
    with raises(Exception, "^rank 0 has failed: OSError: no pool" if rank else "^no pool"), first_rank_may_wait():
        if not rank:
            raise OSError("no pool")
    with first_rank_may_wait():
        pass
    os._exit(0)


def frozen_rank(host, rank):
    """The timeout still applies to a rank 0 that has stopped, here while a store of another process lives on."""
    store, pids = dist.FileStore(str(host.fleet.root / "store")), [os.getpid()]
    store.set_timeout(timedelta(seconds=TIMEOUT_S))
    dist.broadcast_object_list(pids, 0)
    with mock.patch("godwit_trainers._long_waits.job_store", lambda: store):
        if not rank:
            with first_rank_may_wait():
                os.kill(os.getpid(), signal.SIGSTOP)
                os._exit(0)
        with raises(TimeoutError, "no sign of life"), first_rank_may_wait():
            pass
    os.kill(pids[0], signal.SIGCONT)
    os._exit(0)


def vllm_backend(host, rank):
    """SkyRL follows each call with a barrier."""
    for wait in True, False:
        client = mock.Mock(update_weights=slowly(), **{"init_weight_transfer_engine": slowly()} if wait else {})
        engine = GodwitTrainerEngine.trainer_init(GodwitTrainerInitInfo(rank=rank, checkpoint=host.base, wait=wait), client=client,
                                                  source=ModuleSource(quantisable(1)))
        calls = [engine.send_weights] * (2 - wait)
        for call in *calls, engine.shutdown:
            dist.barrier()
            call()
        dist.barrier()
        check(client.update_weights.call_count == (0 if rank else len(calls)), "rank 0 has not waited")


def trl(host, rank):
    """GRPOTrainer waits for the first island, for a version and for rollouts."""
    rollouts = {"prompt_ids": [[1], [2]], "completion_ids": [[3], [4]], "logprobs": None}
    with mock.patch.multiple(VLLMClient, __init__=slowly(), generate=slowly(rollouts), session=mock.MagicMock(), create=True), \
            mock.patch("godwit_trainers.trl.spread_batches"), mock.patch.object(Pool, "update", slowly()):
        with WeightTransfer("run", checkpoint=host.base, pool=host.pool).replacing_nccl():
            generation = VLLMGeneration(quantisable(1), Accelerator(cpu=True), None, mode="server")
        generation.sync_weights()
        check(generation.generate([[1 + rank]], None, 1)[1] == [[3 + rank]], "a rank has got other rollouts")


def trl_async(host, rank):
    """With wait=False, AsyncGRPOTrainer waits for rollouts, for a version before it sends the next, and for the last one."""
    class Rollouts(torch.utils.data.IterableDataset):
        def __iter__(self):
            yield slowly({"global_n_tokens": torch.arange(2)})()

    def train():
        batches, _ = trainer.get_batch_samples(iter(DataLoaderDispatcher(Rollouts(), split_batches=True, batch_size=None)), 1, "cpu")
        check([batch["global_n_tokens"].tolist() for batch in batches] == [[rank]], f"rank {rank} has got {batches}")
        trainer._sync_weight()
        trainer._sync_weight()
        rank or trainer.weight_transfer.destroy()

    trainer = AsyncGRPOTrainer.__new__(AsyncGRPOTrainer)
    vars(trainer).update(model=quantisable(1), accelerator=Accelerator(cpu=True), weight_transfer=None, model_version=0, train=train,
                         rollout_worker=None, processing_class=None, _lora_sync=False, _metrics={"train": defaultdict(list)})
    with mock.patch.object(Pool, "update", slowly()) as update:
        WeightTransfer("run", checkpoint=host.base, pool=host.pool, wait=False).attach(trainer)
        trainer.train()
    dist.barrier()
    check(update.call_count == (0 if rank else 2), "rank 0 has not waited")


def verl(host, rank):
    """With wait=False, rank 0 waits for the first version at once, and for the second before it sends the third."""
    engine = GodwitCheckpointEngine(0, not rank, wait=False, run="run", checkpoint=host.base, pool=host.pool)
    Pool.update = update = slowly()  # The last call comes after this function has returned.
    for step in 1, 2, 3:
        asyncio.run(engine.send_weights(iter(served(quantisable(step).state_dict()).items()), step))
        dist.barrier()
    check(update.call_count >= (0 if rank else 2), "rank 0 has not waited")


def slime(host, rank):
    """Only rank 0 is told of the directory of all versions, and a barrier follows each version."""
    args = Namespace(update_weight_disk_dir="/out")
    with mock.patch.object(slime_hook, "_run", mock.Mock(publish=slowly())) as run:
        rank or slime_hook.post_write(args, "/out", [])
        slime_hook.post_write(args, "/out/weight_v000001", [])
        dist.barrier()
    check(run.publish.call_count == (not rank), "rank 0 has not waited")


def test():
    for name in sys.argv[1:] or ("without_the_block", "block", "frozen_rank", "vllm_backend", "trl", "trl_async", "verl", "slime"):
        with trainer_host() as host, socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            host.pool = f"http://127.0.0.1:{refusing.getsockname()[1]}"
            host.base = save(served(quantisable(0).state_dict()), host.fleet.root / "base")
            on_ranks(host, globals()[name])
        print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main(test)
