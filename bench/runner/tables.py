"""Formats tables, and writes them into the pages between `<!-- table NAME -->` and `<!-- end -->`."""

import re
from dataclasses import dataclass

from .run import BenchmarkError, Columns

README = "README.md"
PERFORMANCE = "docs/reference/performance.md"
COSTS = "docs/reference/costs.md"


@dataclass(frozen=True)
class Row:
    """Shows one figure of one step. The label says in plain words what was measured."""

    label: str
    step: str
    figure: str
    unit: str = ""


@dataclass(frozen=True)
class Table:
    name: str
    page: str
    columns: tuple[str, ...]
    rows: list[Row]
    # The other systems whose versions the table's caption gives.
    peers: tuple[str, ...] = ()

    @property
    def steps(self) -> set[str]:
        return {row.step for row in self.rows}

    def format(self, results: dict[str, Columns]) -> str:
        lines = [f"| | {' | '.join(self.columns)} |", "|---|" + "--:|" * len(self.columns)]
        for row in self.rows:
            numbers = [two_digits(results[row.step][column][row.figure]) for column in self.columns]
            cells = [f"{number} {row.unit}".strip() for number in numbers]
            lines.append(f"| {row.label} | {' | '.join(cells)} |")
        return "\n".join(lines)

    def insert(self, page_text: str, content: str) -> str:
        """Returns the page with the content in place of the table and its caption."""
        start = f"<!-- table {self.name} -->"
        end = "<!-- end -->"
        text, count = re.subn(f"(?s){start}.*?{end}", lambda _: f"{start}\n{content}\n{end}", page_text)
        if count != 1:
            raise BenchmarkError(f"{self.page} must have {start} once, and {end} after it")
        return text


def two_digits(number: float) -> str:
    """Rounds to two significant digits, because runs differ by more than the third."""
    return f"{float(f'{number:.2g}'):,.10g}"
