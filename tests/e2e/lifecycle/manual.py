"""Takes commands from the pages of docs/operate, so that the test runs what a reader would."""

import re
import textwrap

from support.tools import ROOT

# A block is matched as a whole, so that a comment in it cannot pass for a heading.
HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]+)|^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```", re.MULTILINE | re.DOTALL
)


def blocks(link: str) -> list[str]:
    """Returns the code blocks of a section such as `tls.md#rotate-a-ca`, without prompts and sample output."""
    page, wanted = link.split("#")
    found = []
    anchor = None
    for match in HEADING_OR_BLOCK.finditer((ROOT / "docs/operate" / page).read_text()):
        if match["heading"]:
            anchor = re.sub(r"[^\w -]", "", match["heading"]).lower().replace(" ", "-")
        elif anchor == wanted and match["language"] == "console":
            found.append("".join(re.findall(r"^ *\$ (.*\n)", match["text"], re.MULTILINE)))
        elif anchor == wanted and match["language"] != "text":
            found.append(textwrap.dedent(match["text"]))
    assert found, f"{link} has no commands"
    return found


def adapt(commands: str, replacements: dict[str, str]) -> str:
    """Replaces the page's sample addresses and names. Fails if the page does not have one of them."""
    for sample in replacements:
        assert sample in commands, f"{sample!r} is not in:\n{commands}"
    # One pass, because a replacement may contain another sample.
    return re.sub("|".join(map(re.escape, replacements)), lambda match: replacements[match[0]], commands)
