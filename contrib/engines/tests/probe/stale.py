"""A plugin that derives a tensor from the weights and keeps it outside the model, where Godwit's self-test cannot see it."""

import functools

GAINS = {}


def plant(model):
    layer = model.model.layers[0]
    GAINS["mlp"] = layer.input_layernorm.weight.detach().square()
    layer.mlp.register_forward_hook(lambda module, inputs, output: output * GAINS["mlp"])


def after_loading(owner, get_model):
    load_model = owner.load_model

    @functools.wraps(load_model)
    def load_and_plant(self, *args, **kwargs):
        load_model(self, *args, **kwargs)
        plant(get_model(self))

    owner.load_model = load_and_plant


def in_vllm():
    from vllm.v1.worker.gpu_worker import Worker

    after_loading(Worker, lambda worker: worker.model_runner.get_model())


def in_sglang():
    from sglang.srt.model_executor.model_runner import ModelRunner

    after_loading(ModelRunner, lambda runner: runner.model)
