"""The cost of many registered instances, which the check `fleet` measures."""

from ..checks.fleet import Fleet
from ..run import Run
from ..tables import COSTS, Row, Table

FLEETS = {
    "1,000 clients with 100 instances each": Fleet(instances=100_000, clients=1000, subscriptions=3),
    "10,000 clients with one instance each": Fleet(instances=10_000, clients=10_000, subscriptions=1),
}
ROWS = [
    Row("Cores used without the clients", "fleets", "empty_cores"),
    Row("Cores used while the clients are idle", "fleets", "idle_cores"),
    Row("Cores used while 20 instances are replaced each second", "fleets", "deploy_cores"),
    Row("Memory that the fleet adds", "fleets", "added_mib", "MiB"),
    Row("Time until a new client can write after the leader is killed", "fleets", "outage_seconds", "s"),
]
TABLE = Table("fleets", COSTS, tuple(FLEETS), ROWS)


def measure(run: Run) -> None:
    run.step("fleets", lambda: {column: fleet.measure(run) for column, fleet in FLEETS.items()})
