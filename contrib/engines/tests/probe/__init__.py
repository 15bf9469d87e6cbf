"""A plugin for vLLM and SGLang that only the tests install. It reports the tensors of every rank's models."""
