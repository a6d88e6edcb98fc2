"""The cells that do not apply, and those in which the manual promises one library less. All that apply must pass.

A rule names faults, libraries and activities, each as words or `*`, and then gives the reason. The word for a fault
may also name a pair as FAULT+CONDITION, or all pairs of a standing condition.

These behaviours of the libraries have no cell:
- Futures that are dropped in a `select!` exist only in Rust. The SDK's own tests poll each such method that way.
- Only Java has a pool for callbacks, and a method that drains within a window. See CallbacksTest and ClosingTest.
- A channel's first call needs a server, which the drivers for Rust and Python lack. Go and Java test it themselves.
"""

from functools import partial
from typing import Any

from .faults import silence

Rule = tuple[str, str, str, str]

CLOSED = "closed closed_after_expiry"

NOT_APPLICABLE: list[Rule] = [
    ("throwing_callbacks", "python rust", "*", "the SDK has streams, and never calls the application"),
    (CLOSED, "*", "observer watch small_cache large_cache transactions configuration", "the client follows nothing"),
    (CLOSED, "*", "revisions", "the client writes nothing"),
    (f"{CLOSED} deletion", "*", "health", "the instance is gone for good"),
    ("withdrawn_right", "*", "health", "a member checks the right again when it writes a report"),
    ("at_rest at_rest+long_ttl", "*", "health", "an idle client reports nothing"),
    ("at_rest+starved at_rest+narrow_link at_rest+one_address at_rest+no_threads", "*", "*", "at_work covers it"),
    ("at_work+one_address at_work+long_ttl", "*", "*", "these conditions matter only if a member fails"),
    ("no_threads", "go", "*", "Go's runtime ends the process"),
    ("no_threads", "python rust", "*", "the SDK starts no threads for callbacks or jobs"),
    ("restore", "*", "log_entries", "a restore starts another log"),
]

# By a fault and a library, the fields of the `Fault` that differ. Clients in detail, in the manual, states each.
STATED: dict[tuple[str, str], dict[str, Any]] = {
    ("at_rest", "python"): {"heartbeats_in_ttl": 6},
    ("silence", "rust"): {"inject": partial(silence, seconds=6)},
    ("short_of_watches", "python"): {"takes": ("shards",)},
    ("short_of_watches", "rust"): {"takes": ("shards",)},
}


def reason(rules: list[Rule], *cell: str) -> str | None:
    """Returns the reason of the first rule that matches a fault, a library and an activity."""
    for *patterns, why in rules:
        if all(matches(pattern, name) for pattern, name in zip(patterns, cell)):
            return why
    return None


def matches(pattern: str, name: str) -> bool:
    condition = name.partition("+")[2]
    return pattern == "*" or name in pattern.split() or condition in pattern.split()
