"""Makes vLLM and SGLang take this machine for one with an NVIDIA GPU, far enough to load a model. See test_gpu_paths.py."""
