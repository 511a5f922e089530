#!/usr/bin/env python3
"""Checks the alerts and dashboards of a Helm chart on a real scrape. Called by scripts/alerts.sh: check-scrape.py CHART

Prometheus scrapes two regions by the chart's ServiceMonitor, with the labels that the Prometheus operator gives to
targets. Then one region is killed, and calls fail in the other. The nodes and Prometheus use the ports 21960 to 21968.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import yaml
from helm_python.chart import Chart

sys.path.append(str(Path(__file__).resolve().parents[1] / "jepsen/clients"))
from regions import BINARY, Regions, eventually

Object = dict[str, Any]

FIRST_PORT = 21960
PROMETHEUS = "127.0.0.1:21968"
INSTALLATION = "scraped"
NAMESPACE = "events"
# Name, severity and region of the alerts that the loss of us must raise. Pending counts, because most wait for minutes.
RAISED = {
    ("AnabranchCallsFail", "page", "eu"),
    ("AnabranchCallsFail", "ticket", "eu"),
    ("AnabranchLinkDown", "ticket", "eu"),
    ("AnabranchRegionNotServing", "page", "us"),
}
# Longest wait for these alerts, in seconds.
WITHIN = 40
# An append that fails while the other region is down.
APPEND = ("append", "cart-1", "ItemAdded", "--regions", "2")


def main(chart: str) -> None:
    if not Path(BINARY).exists():
        sys.exit(f"error: there is no binary at {BINARY}; build it: cargo checked")
    objects = render(chart)
    rules = objects["PrometheusRule"]["spec"]
    with (
        tempfile.TemporaryDirectory() as folder,
        Regions(INSTALLATION, FIRST_PORT, "console", {"eu": 1, "us": 1}, folder=folder) as cluster,
    ):
        cluster.start("eu", "us")
        cluster.must("eu", *APPEND)
        consoles = {region: cluster.listens_at(region, 1)[3] for region in cluster.ports}
        exported = set(re.findall(r"^\w+", get(f"{consoles['eu']}/metrics"), re.MULTILINE))
        wanted = selectors(rules, objects["ConfigMap"]["data"], exported)
        with prometheus(Path(folder), scrape_config(objects["ServiceMonitor"]["spec"], consoles), rules):
            # A rate needs samples from before the failures.
            scraped = "count(sum_over_time(up[1m]) >= 3) == 2"
            eventually("both regions are scraped three times", lambda: ask("query", query=scraped)["result"])
            eventually("the alerts are quiet while calls succeed", lambda: not RAISED & alerts())
            cluster.kill("us")
            deadline = time.monotonic() + WITHIN
            while (found := problems(wanted)) and time.monotonic() < deadline:
                # The alerts ignore a few failed calls.
                with ThreadPoolExecutor(10) as callers:
                    list(callers.map(lambda _: cluster.anabranch("eu", *APPEND, "--within", "1"), range(10)))
    if found:
        sys.exit("\n".join(f"error: {problem}" for problem in found))
    print(f"On a real scrape, {len(wanted)} selectors match, and {len(RAISED)} alerts are raised.")


def render(folder: str) -> dict[str, Object]:
    """Returns the chart's objects for monitoring, by their kind."""
    values = {"monitoring": {"metrics": True, "alerts": True, "dashboards": True, "labels": {"monitoring": "yes"}}}
    with Chart.load(folder) as chart:
        rendered = chart.render(values, name="eu", namespace=NAMESPACE)
    objects = [item for path, text in rendered.items() if path.endswith(".yaml") for item in yaml.safe_load_all(text)]
    return {item["kind"]: item for item in objects if item and "monitoring" in item["metadata"]["labels"]}


def scrape_config(monitor: Object, consoles: dict[str, str]) -> Object:
    """Translates a ServiceMonitor as the operator does, but with fixed targets and the global interval."""
    (endpoint,) = monitor["endpoints"]
    known = {"selector", "endpoints", "port", "path", "interval", "honorLabels", "relabelings", "metricRelabelings"}
    unknown = {*monitor, *endpoint} - known
    assert not unknown, f"this check cannot translate {unknown} of the ServiceMonitor"

    def target(region: str) -> Object:
        # The operator sets these before the endpoint's own relabelings. Prometheus adds `instance`.
        labels = {
            "job": f"{region}-nodes",
            "namespace": NAMESPACE,
            "service": f"{region}-nodes",
            "pod": f"{region}-1",
            "container": "anabranch",
            "endpoint": endpoint["port"],
        }
        return {"targets": [consoles[region]], "labels": labels}

    def relabelings(key: str) -> list[Object]:
        names = {"sourceLabels": "source_labels", "targetLabel": "target_label"}
        return [{names.get(name, name): value for name, value in step.items()} for step in endpoint.get(key, [])]

    return {
        "job_name": "serviceMonitor",
        "metrics_path": endpoint.get("path", "/metrics"),
        "honor_labels": endpoint.get("honorLabels", False),
        "static_configs": [target(region) for region in consoles],
        "relabel_configs": relabelings("relabelings"),
        "metric_relabel_configs": relabelings("metricRelabelings"),
    }


def selectors(rules: Object, dashboards: dict[str, str], exported: set[str]) -> set[str]:
    """Returns the selectors of the exported metrics in all rules and panels."""
    queries = [rule["expr"] for group in rules["groups"] for rule in group["rules"]]
    for dashboard in dashboards.values():
        queries += [target["expr"] for panel in json.loads(dashboard)["panels"] for target in panel.get("targets", [])]
    text = "\n".join(queries).replace("$installation", INSTALLATION).replace("$region", "eu")
    found = re.findall(r"([\w:]+)(\{[^}]*\})?", text)
    return {name + labels for name, labels in found if name in exported}


@contextmanager
def prometheus(folder: Path, scrape: Object, rules: Object) -> Iterator[None]:
    """Runs a Prometheus that scrapes and evaluates each second."""
    often = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config = {"global": often, "rule_files": ["rules.yaml"], "scrape_configs": [scrape]}
    (folder / "prometheus.yaml").write_text(yaml.safe_dump(config))
    (folder / "rules.yaml").write_text(yaml.safe_dump(rules))
    flags = ["--config.file=prometheus.yaml", "--storage.tsdb.path=series", f"--web.listen-address={PROMETHEUS}"]
    process = subprocess.Popen(["prometheus", *flags, "--log.level=error"], cwd=folder)

    def is_ready() -> bool:
        assert process.poll() is None, "Prometheus has ended"
        try:
            return bool(get(f"{PROMETHEUS}/-/ready"))
        except URLError:
            return False

    try:
        eventually("Prometheus is ready", is_ready)
        yield
    finally:
        process.kill()
        process.wait()


def problems(wanted: set[str]) -> list[str]:
    """Returns what Prometheus still lacks, now that us is down."""
    found = [f"Prometheus has renamed a label to {label}" for label in ask("labels") if label.startswith("exported_")]
    for group in ask("rules")["groups"]:
        for rule in group["rules"]:
            if rule["health"] != "ok":
                found.append(f"the rule {rule['name']} fails: {rule.get('lastError')}")
            elif rule["type"] == "recording" and not ask("query", query=rule["name"])["result"]:
                found.append(f"the rule {rule['name']} records no series")
    found += [f"no series matches {each}" for each in sorted(wanted) if not ask("series", **{"match[]": each})]
    quiet = sorted(RAISED - alerts())
    return found + [f"{name} ({severity}) is not raised in {region}" for name, severity, region in quiet]


def alerts() -> set[tuple[str, str, str]]:
    """Returns the name, severity and region of the alerts that are pending or firing."""
    active = [alert["labels"] for alert in ask("alerts")["alerts"]]
    return {(labels["alertname"], labels["severity"], labels.get("region", "")) for labels in active}


def ask(path: str, **parameters: str) -> Any:
    return json.loads(get(f"{PROMETHEUS}/api/v1/{path}?{urlencode(parameters)}"))["data"]


def get(address: str) -> str:
    with urlopen(f"http://{address}", timeout=WITHIN) as answer:
        return answer.read().decode()


if __name__ == "__main__":
    main(*sys.argv[1:])
