"""Reads the manual's table of what each kind of caller follows."""


from support.tools import ROOT

PAGE = ROOT / "docs/develop/policies.md"


def read_table() -> dict[str, dict[str, str]]:
    """Returns the cells by row and column, in lower case and without backticks."""
    section = PAGE.read_text().split("## What each client applies\n")[1].split("\n#")[0]
    lines = [line for line in section.lower().replace("`", "").splitlines() if line.startswith("| ")]
    header, *rows = (line.strip("| ").split(" | ") for line in lines)
    return {row[0]: dict(zip(header, row, strict=True)) for row in rows}


TABLE = read_table()
