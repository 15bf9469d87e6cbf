"""The start of a rank that a test has forked."""

import torch
import torch.distributed as dist


def join_group(directory, rank, size):
    # After a fork, PyTorch replaces its thread pool on first use and without a lock. Do that before there are other threads.
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/group", rank=rank, world_size=size)
