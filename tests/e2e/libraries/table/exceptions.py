"""The cells that do not apply, and those that are known to fail. All others must pass.

A rule names faults, libraries and activities, each as words or `*`, and then gives the reason.
"""

Rule = tuple[str, str, str, str]

NOT_APPLICABLE: list[Rule] = [
    ("throwing_callbacks", "python rust", "*", "the SDK has streams, and never calls the application"),
    ("deletion", "python rust", "ephemeral", "the SDK has no handle that keeps an ephemeral node"),
    ("closed", "*", "watch small_cache large_cache transactions configuration", "a closed client follows nothing"),
    ("restore", "*", "log_entries", "a restore starts another log"),
]

# These cells run, and fail the table once they pass.
EXPECTED_FAILURES: list[Rule] = [
    ("at_rest", "python", "requests", "it needs six heartbeats in a TTL to report a loss a tenth of the TTL early"),
    ("silence", "rust", "lock leader shards", "with four heartbeats and a tenth of the TTL to stop, they outlast only 6.5 s"),
    ("short_of_watches", "python rust", "shards", "an instance that cannot restore its watches gives its shards up"),
]


def reason(rules: list[Rule], *cell: str) -> str | None:
    """Returns the reason of the first rule that matches a fault, a library and an activity."""
    for *patterns, why in rules:
        if all(pattern == "*" or name in pattern.split() for pattern, name in zip(patterns, cell)):
            return why
    return None
