"""Checks the alerts and the dashboard with promtool."""

import json

import pytest

from support.tools import ROOT, call, require

MONITORING = ROOT / "deploy/monitoring"


@pytest.fixture(autouse=True)
def installed():
    require("prometheus", "promtool")


def test_the_alerts_pass_their_rule_tests():
    call("promtool", "check", "rules", MONITORING / "alerts.yml")
    call("promtool", "test", "rules", *MONITORING.glob("*.test.yml"))


def test_each_panel_has_a_description_a_unit_and_valid_queries(work):
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    for panel in panels:
        assert panel["description"] and panel["fieldConfig"]["defaults"]["unit"], panel["title"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(queries)]
    (work / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    call("promtool", "check", "rules", work / "rules.yml")
