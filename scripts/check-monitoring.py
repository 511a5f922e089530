#!/usr/bin/env python3
"""Checks that alerts, dashboards, docs/reference/metrics-and-probes.md and the runbooks fit together. Called by scripts/alerts.sh:
check-monitoring.py FILE. Writes the queries of the dashboards to FILE, as rules that promtool can check."""

import json
import re
import sys
from pathlib import Path

METRIC = re.compile(r"\b(?:anabranch|process)_[a-z_]+")


def main(rules: str) -> None:
    problems = []
    reference = Path("docs/reference/metrics-and-probes.md").read_text()
    exported = dict(re.findall(rf"^\| `({METRIC.pattern})` \| (\w+) ", reference, re.MULTILINE))

    alerts = Path("deploy/prometheus/alerts.yaml").read_text()
    expressions = re.sub(r"^ *#.*|^ *(summary|runbook_url):.*|\w+:\w+:\w+", "", alerts, flags=re.MULTILINE)
    used = set(METRIC.findall(expressions))
    queries = []
    for file in sorted(Path("deploy/grafana/dashboards").glob("*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            queries += [target["expr"] for target in panel.get("targets", [])]
    for query in queries:
        used |= set(METRIC.findall(query))
        if len(METRIC.findall(query)) + query.count("ALERTS") != query.count('installation="$installation"'):
            problems.append(f"this query mixes installations: {query}")
    # A histogram is exported as three metrics.
    used = {base if exported.get(base := re.sub("_(bucket|count|sum)$", "", name)) == "histogram" else name for name in used}
    problems += [f"{name} is used, but docs/reference/metrics-and-probes.md does not list it" for name in used - exported.keys()]
    problems += [f"{name} is on no dashboard and in no alert" for name in exported.keys() - used]

    index = Path("docs/runbooks/README.md").read_text()
    tests = Path("deploy/prometheus/alerts_test.yaml").read_text()
    for alert in re.split(r"^ *- alert: ", alerts, flags=re.MULTILINE)[1:]:
        name = alert.split("\n")[0]
        severity = re.search(r"severity: (\w+)", alert)[1]
        fires = rf"alertname: {name}\n *exp_alerts:\n(?: +(?:-|exp_).*\n)*? +- exp_labels: {{severity: {severity},"
        if not re.search(fires, tests):
            problems.append(f"no test in alerts_test.yaml lets {name} fire as a {severity}")
        page = Path(re.search(r"runbook_url: (\S+)", alert)[1])
        if not page.exists() or f"`{name}`" not in page.read_text():
            problems.append(f"{page} does not explain {name}")
        if not re.search(rf"^\| `{name}` .*\({page.name}\)", index, re.MULTILINE):
            problems.append(f"docs/runbooks/README.md does not list {name} with {page.name}")

    queries = [query.replace("$__rate_interval", "1m") for query in queries]
    listed = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries)]
    Path(rules).write_text(json.dumps({"groups": [{"name": "dashboards", "rules": listed}]}))
    if problems:
        sys.exit("\n".join(f"error: {problem}" for problem in sorted(problems)))


if __name__ == "__main__":
    main(*sys.argv[1:])
