"""Measures a case and its yardstick in alternating rounds, and formats the result as a row of the table."""

from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

HEAD = "| case | yardstick | measured | case's cost | yardstick's cost | ratio |\n|---|---|---|---|---|---|"

Measurement = Callable[[], float]
"""Does one round of work, and returns its cost."""


@dataclass(frozen=True)
class Scale:
    """Chooses between the sizes of a report and those of a quick test run."""

    is_smallest: bool

    def size(self, full: int, smallest: int) -> int:
        return smallest if self.is_smallest else full

    def compare(
        self, unit: str, case: tuple[str, Measurement], yardstick: tuple[str, Measurement], rounds: int = 3
    ) -> str:
        """Returns a row with the median costs, and the median of the ratios within each round.

        `case` and `yardstick` each consist of a name and a measurement. `unit` says what the measurements return.
        """
        case_name, measure_case = case
        yardstick_name, measure_yardstick = yardstick
        pairs = [(measure_case(), measure_yardstick()) for _ in range(self.size(rounds, 1))]

        costs = [_rounded(median(costs)) for costs in zip(*pairs, strict=True)]
        ratio = median(of_case / of_yardstick for of_case, of_yardstick in pairs)
        return f"| {' | '.join([case_name, yardstick_name, unit, *costs, _rounded(ratio)])} |"


def _rounded(figure: float) -> str:
    return f"{figure:.1f}" if figure < 10 else f"{figure:.0f}"
