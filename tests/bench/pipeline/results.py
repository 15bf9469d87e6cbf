"""The lines in which `make bench-scale` prints its figures."""
MB, GB = 1e6, 1e9


def result(figure: str, value: float, unit: str, **keys: object) -> None:
    words = (f"{key}={v:.4g}" if isinstance(v, float) else f"{key}={v}" for key, v in keys.items())
    print(f"RESULT scale.{figure} {value:.4g} {unit}", *words, flush=True)
