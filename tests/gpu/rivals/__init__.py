"""Re-implementations of other systems' sparse weight updates, which the GPU benchmark runs beside Godwit.

They follow published descriptions and contain no code of those systems. `prime_rl` and `miles` each have a `Sender` for the
trainer and a `Receiver` for the engine, and `worker` puts a receiver into vLLM. With TRITON_INTERPRET=1, all of it runs on a CPU.
"""
