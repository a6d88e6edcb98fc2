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
    # Go
    ("at_rest", "go", "requests", "it polls its nodes, renews each registration, and sends PINGs"),
    ("full_disks", "go", "lock leader ephemeral", "it drops its stream, and cannot attach another"),
    ("full_disks", "go", "writes", "a write takes effect after a read has shown that it did not"),
    ("throttled", "go", "log_entries", "each caller repeats its write, and each rejection is a transaction"),
    ("crowd", "go", "waiters", "each waiter lists the queue"),
    ("distant_link", "go", "large_cache", "the cache publishes nothing while any value is newer than its event"),
    # Rust and Python
    ("at_rest", "python rust", "requests", "it sends PINGs and requests, and Python six heartbeats in a TTL"),
    ("silence", "rust", "waiters lock leader ephemeral registration shards writes", "its heartbeats are 3.3 s apart"),
    ("short_of_watches", "python rust", "shards", "an instance that cannot restore its watches gives its shards up"),
]


def reason(rules: list[Rule], *cell: str) -> str | None:
    """Returns the reason of the first rule that matches a fault, a library and an activity."""
    for *patterns, why in rules:
        if all(pattern == "*" or name in pattern.split() for pattern, name in zip(patterns, cell)):
            return why
    return None
