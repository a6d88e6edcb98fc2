"""The cost of many registered instances, as in the check `fleet`."""

from ..checks.fleet import Fleet
from ..run import Figures, Run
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
]
TABLE = Table("fleets", COSTS, tuple(FLEETS), ROWS)


def measure(run: Run) -> None:
    run.step("fleets", lambda: {column: costs(run, fleet) for column, fleet in FLEETS.items()})


def costs(run: Run, fleet: Fleet) -> Figures:
    with fleet.empty_cluster() as client:
        return fleet.register(run, client)
