"""A real Prometheus that monitors a cluster with the shipped rules."""

import json
import re
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from support.cluster import Cluster
from support.polling import TIMEOUT, eventually
from support.ports import free_port
from support.programs import Program
from support.tools import ROOT

RULES = ROOT / "deploy/monitoring/alerts.yml"
WAIT = re.compile(r"(for:|offset) (\d+)m")
# All waits shrink by one factor, so the rules fire in their usual order.
SECONDS_PER_MINUTE = 5


class Prometheus(Program):
    def __init__(self, cluster: Cluster, directory: Path) -> None:
        rules = WAIT.sub(lambda wait: f"{wait[1]} {int(wait[2]) * SECONDS_PER_MINUTE}s", RULES.read_text())
        (directory / "alerts.yml").write_text(rules)
        configuration = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "quorate", "static_configs": [{"targets": cluster.addresses("http")}]}],
        }
        (directory / "prometheus.yml").write_text(json.dumps(configuration))
        port = free_port()
        options = [
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=series",
            f"--web.listen-address=127.0.0.1:{port}",
        ]
        super().__init__("prometheus", ["prometheus", *options], port, directory)

    def get(self, path: str) -> Any:
        with urlopen(f"http://127.0.0.1:{self.port}/api/v1/{path}", timeout=TIMEOUT) as response:
            return json.load(response)["data"]

    def values(self, query: str) -> list[float]:
        return [float(series["value"][1]) for series in self.get("query?" + urlencode({"query": query}))["result"]]

    def next_values(self, selector: str) -> list[float]:
        """Waits for samples from a later scrape or evaluation."""
        query = f"{selector} and timestamp({selector}) > {time.time()}"
        return eventually(lambda: self.values(query), interval=0.2)

    def alerts(self, severity: str) -> list[tuple[str, str]]:
        """Returns the name and the state, `pending` or `firing`, of each active alert of a severity."""
        alerts = [alert for alert in self.get("alerts")["alerts"] if alert["labels"]["severity"] == severity]
        return sorted((alert["labels"]["alertname"], alert["state"]) for alert in alerts)

    def wait_for_pages(self, *names: str) -> None:
        """Waits until exactly these critical alerts fire, and no other is about to."""
        expected = [(name, "firing") for name in names]
        eventually(lambda: self.alerts("critical"), expected, seconds=2 * TIMEOUT, interval=0.5)

    def summary(self, name: str) -> str:
        (alert,) = (alert for alert in self.get("alerts")["alerts"] if alert["labels"]["alertname"] == name)
        return str(alert["annotations"]["summary"])
