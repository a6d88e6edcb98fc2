"""What the checks `aged` and `soak` share: clusters with all frontends, and Go's users, which send every request."""

from ..client import Client
from ..systems import Member, Quorate

FRONTENDS = ("zookeeper", "consul", "dns")
# The number of contenders for a user's lock, and of its registered leases, in a cluster that is not aged.
SHORT_QUEUE = 3


def quorate_for_users(*flags: str) -> Quorate:
    # The users' leases last an hour, because their renewals would hide the cost of a request.
    long_leases = "--session-timeout-max-ms=3600000"
    # An election that a busy machine causes would count as the cost of a request.
    stable_leader = ["--election-min-ms=3000", "--election-max-ms=4000"]
    return Quorate(long_leases, *stable_leader, *flags, frontends=FRONTENDS)


def add_user(client: Client, member: Member, queue_length: int = SHORT_QUEUE) -> None:
    client.call("user", queue_length, *map(member.address, ("client", *FRONTENDS, "http")))


def move_leader(client: Client, member: Member) -> None:
    client.call("move-leader", member.id, member.address())
