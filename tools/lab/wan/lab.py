"""The laboratory of mesh.py with its regions apart: what crosses a border is capped, delayed and counted by the kernel."""
from pathlib import Path
from typing import List, Sequence

from mesh import Lab

from wan.regions import Regions


class WanLab(Lab):
    """After regions.enter_own_network()."""

    def __init__(self, build: Path, regions: Sequence[str], policies: Sequence[str], mbit: float, round_trip_ms: float,
                 keep: bool = False, loss_percent: float = 0) -> None:
        super().__init__(build, regions, policies, keep)
        self.far = Regions(regions, mbit, round_trip_ms, str(self.tools.build / "tools/lab/wan/delay"), self.logs / "delay.log",
                           loss_percent)
        self.at_end.callback(self.far.delay.kill)
        self.others.append(self.far.delay)

    def address(self, region: str, number: int) -> str:
        self.far.add_address(region, number)
        return self.far.address(region, number)

    def inside(self, region: str) -> List[str]:
        return self.far.inside(region)
