"""The drawing of study.py: plots with two logarithmic axes, two abreast."""
from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

COLOURS = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000", "#888888"]
WIDTH, HEIGHT, CELL_WIDTH, CELL_HEIGHT = 290, 220, 500, 300


class Plot(NamedTuple):
    title: str
    axis: str
    ticks: list[float]
    lines: dict[str, list[tuple[float, float]]]


def elements(plot: Plot) -> Iterator[str]:
    decades = [math.log10(y) for line in plot.lines.values() for _, y in line]
    low, high = math.floor(min(decades)), math.ceil(max(decades))

    def across(x: float) -> float:
        return round(WIDTH * math.log(x / plot.ticks[0], plot.ticks[-1] / plot.ticks[0]), 1)

    def down(y: float) -> float:
        return round(HEIGHT * (high - math.log10(y)) / (high - low), 1)

    yield f"<text y='-14' font-weight='bold'>{plot.title}</text>"
    yield f"<text x='{WIDTH / 2}' y='{HEIGHT + 34}' text-anchor='middle'>{plot.axis}</text>"
    for y in (10.0**e for e in range(low, high + 1)):
        yield f"<path d='M0 {down(y)}h{WIDTH}' stroke='#ddd'/><text x='-8' y='{down(y)}' dy='4' text-anchor='end'>{y:g}</text>"
    for x in plot.ticks:
        label = f"{x:g}" if x >= 0.1 else f"1e{math.log10(x):.0f}"
        yield f"<path d='M{across(x)} 0v{HEIGHT}' stroke='#ddd'/><text x='{across(x)}' y='{HEIGHT + 17}' text-anchor='middle'>{label}</text>"
    for i, (name, line) in enumerate(plot.lines.items()):
        yield f"<g fill='{COLOURS[i]}'><text x='{WIDTH + 10}' y='{10 + 16 * i}'>● {name}</text>"
        yield f"<polyline fill='none' stroke='{COLOURS[i]}' points='{' '.join(f'{across(x)},{down(y)}' for x, y in line)}'/>"
        yield "".join(f"<circle cx='{across(x)}' cy='{down(y)}' r='2'/>" for x, y in line) + "</g>"


def drawing(plots: list[Plot]) -> str:
    out = [f"<svg xmlns='http://www.w3.org/2000/svg' width='{2 * CELL_WIDTH}' height='{(len(plots) + 1) // 2 * CELL_HEIGHT}' "
           "font-family='sans-serif' font-size='11'><rect width='100%' height='100%' fill='white'/>"]
    for i, plot in enumerate(plots):
        out += [f"<g transform='translate({i % 2 * CELL_WIDTH + 50} {i // 2 * CELL_HEIGHT + 34})'>", *elements(plot), "</g>"]
    return "\n".join([*out, "</svg>\n"])
