#!/usr/bin/env bash
# Runs the alert rule tests, and checks that every dashboard query is valid PromQL. Requires promtool, from Debian's
# prometheus package.
set -euo pipefail
cd "$(dirname "$0")"
promtool check rules alerts.yml
promtool test rules ./*.test.yml
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
python3 - "$work/dashboard.yml" <<'PY'
import json
import sys

with open("dashboard.json", encoding="utf-8") as file:
    panels = [panel for panel in json.load(file)["panels"] if panel["type"] != "row"]
for panel in panels:
    assert panel["description"] and panel["fieldConfig"]["defaults"]["unit"], panel["title"]
queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(queries)]
with open(sys.argv[1], "w", encoding="utf-8") as file:
    json.dump({"groups": [{"name": "dashboard", "rules": rules}]}, file)
PY
promtool check rules "$work/dashboard.yml"
