#!/usr/bin/env python3
"""Renders a Helm chart and checks what comes out. Called by scripts/helm.sh: check-chart.py CHART BINARY"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml
from helm_python import HelmError
from helm_python.chart import Chart, lint

KUBERNETES = "1.37"
OTHERS = [
    {"name": "us", "gossip": ["us-1.example.com:7103", "us-2.example.com:7103"]},
    {"name": "asia", "gossip": ["asia-1.example.com:7103"]},
]
PAGE = (Path(__file__).parents[1] / "docs/deploy/kubernetes.md").read_text()
EXAMPLES = [yaml.safe_load(block.split("```")[0]) for block in PAGE.split("```yaml")[1:]]
WEBHOOKS = yaml.safe_load((Path(__file__).parents[1] / "docs/develop/webhooks.md").read_text().split("```yaml")[1].split("```")[0])
TABLES = yaml.safe_load((Path(__file__).parents[1] / "docs/develop/sql.md").read_text().split("```yaml")[1].split("```")[0])
HOOK = {"url": "http://shop/hook?a=$(B)", "secret": "hook"}
# Values that must render, with the number of objects that come out.
GOOD = {
    "defaults": ({}, 8),
    "one of three regions": ({"regions": OTHERS}, 8),
    "outside clients, as in the manual": (EXAMPLES[0], 11),
    "a company's rules, as in the manual": (EXAMPLES[1], 8),
    "keys under their new names": (
        {"plan": {"config": 'park-after = "1h"'}, "config": 'suspend-after = "2h"\ntls.revoked = "withdrawn.pem"'},
        8,
    ),
    "keys under their aliases": (
        {"plan": {"config": 'suspend-after = "1h"'}, "config": 'park-after = "2h"\ntls.withdrawn = "withdrawn.pem"'},
        8,
    ),
    "no access control": ({"access": False}, 8),
    "jobs and one outside service": (
        {
            "regions": OTHERS[:1],
            "config": 'shards = 2\nbackup.to = "/b"\n[[regions]]\nname = "asia"\ngossip = ["asia-1.example.com:7103"]\n',
            "verify": {"schedule": "@daily"},
            "external": {"protocols": ["api", "console"], "type": "NodePort"},
            "serviceAccount": {"create": True},
            "initContainers": [{"name": "tools", "image": "tools"}],
        },
        11,
    ),
    "restore": ({"firstNode": 4, "restore": {"from": "/b", "as": "installation", "until": "2026-03-10"}}, 10),
    "a webhook, as in the manual": (WEBHOOKS, 11),
    "webhooks without TLS": ({"access": False, "webhooks": {"a": HOOK, "b": HOOK | {"replicas": 0, "maxReplicas": 2}}}, 11),
    "a table, as in the manual": (TABLES, 9),
    "recovery": ({"restore": {"as": "region", "survivor": 3}}, 9),
    "node ports": (
        {
            "config": 'listen.kafka = "0.0.0.0:7105"',
            "external": {"protocols": ["kafka"], "type": "NodePort", "host": "eu", "nodePorts": {"kafka": "3090{node}"}},
        },
        11,
    ),
    "everything": (
        {
            "region": "eu-west",
            "regions": OTHERS,
            "nodes": 5,
            "join": True,
            "config": '[log]\ncache-size = "128MiB"\n',
            "image": {"tag": "dev", "pullSecrets": ["registry"]},
            "tls": {"api": True, "clientCa": "made by check_config"},
            "storage": {"className": "fast"},
            "gossip": {
                "type": "NodePort",
                "annotations": {"external-dns.alpha.kubernetes.io/hostname": "eu-{node}.example.com"},
            },
            "monitoring": {"metrics": True, "alerts": True, "dashboards": True, "labels": {"release": "prometheus"}},
            "podAnnotations": {"team": "events"},
            "nodeSelector": {"disk": "nvme"},
            "tolerations": [{"key": "events", "operator": "Exists"}],
            "priorityClassName": "high",
        },
        13,
    ),
}
# Values that must be refused, with a word of the message.
BAD = [
    ({"region": "EU"}, "region"),
    ({"regions": [{"name": "us"}]}, "gossip"),
    ({"regions": [{"name": "us", "gossip": ["us-1.example.com"]}]}, "gossip"),
    ({"nodes": 0}, "nodes"),
    ({"node": 3}, "node"),
    ({"config": "shards ="}, "not TOML"),
    ({"config": "learner = true"}, "use the value guest"),
    ({"config": 'data-dir = "/tmp"'}, "data-dir"),
    ({"config": "[access]\nenabled = false"}, "access.enabled"),
    ({"config": 'listen.http = "127.0.0.1:7106"'}, "listen.http"),
    ({"external": {"protocols": ["raft"]}}, "protocols"),
    ({"external": {"protocols": ["kafka"]}}, "external.host"),
    ({"external": {"host": "eu.example.com"}}, "host"),
    ({"external": {"protocols": ["api"], "type": "NodePort", "host": "eu"}}, "nodePorts.api"),
    ({"verify": {"schedule": "@daily"}}, "backup.to"),
    ({"restore": {"as": "region"}}, "restore.from"),
    ({"restore": {"as": "region", "survivor": 4}}, "no such node"),
    ({"firstNode": 4, "restore": {"from": "/b"}}, "restore.as"),
    ({"commonLabels": {"app.kubernetes.io/name": "mine"}}, "app.kubernetes.io/name"),
    ({"webhooks": {"a": {"url": "http://shop"}}}, "secret"),
    ({"webhooks": {"a": HOOK | {"replicas": 3, "maxReplicas": 2}}}, "webhooks.a.maxReplicas"),
    ({"tables": {"a-b": {"secret": "db"}}}, "tables.a-b needs a category"),
    ({"probes": {"ready": {}}}, "ready"),
    ({"patches": [{"kind": "Statefulset", "patch": {}}]}, "kind"),
    ({"patches": [{"kind": "Service", "name": "us", "patch": {}}]}, "there is no Service us"),
]


def main(folder: str, binary: str) -> None:
    for name, (values, expected) in GOOD.items():
        report = lint(folder, values, strict=True, kube_version=f"v{KUBERNETES}.0")
        complaints = [message["error"] for message in report["messages"] if message["severity"] > 1]
        assert not complaints + report["errors"], (name, complaints, report["errors"])
        objects = render(folder, values)
        assert len(objects) == expected, (name, [(item["kind"], item["metadata"]["name"]) for item in objects])
        check_objects(objects)
        check_config(objects, binary)
        print(f"{name}: {len(objects)} objects are valid")
    for values, word in BAD:
        refuses(folder, values, word)
    print(f"{len(BAD)} wrong values are refused")
    check_adapted(folder)
    check_patches(folder)
    print("a company's values and patches reach their objects")
    check_webhook(folder, binary)
    print("a webhook's pod has valid arguments, and no key of the region")
    check_table(folder, binary)
    print("a table's pod has valid arguments, and not the nodes' service account")
    check_tenants(folder, binary)
    print("two installations share no object, address or CA")


def render(folder: str, values: dict, namespace: str = "events") -> list[dict]:
    with Chart.load(folder) as chart:
        rendered = chart.render(values, name="eu", namespace=namespace)
    texts = [text for path, text in rendered.items() if path.endswith(".yaml")]
    return [item for text in texts for item in yaml.safe_load_all(text) if item]


def check_adapted(folder: str) -> None:
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]}}
    values = EXAMPLES[1] | {
        "affinity": affinity,
        "securityContext": {"privileged": False},
        "probes": {"startup": {"failureThreshold": 360}},
        "gossip": {"sourceRanges": ["192.0.2.0/24"]},
        "config": 'backup.to = "/b"',
        "verify": {"schedule": "@daily"},
        "monitoring": {"metrics": True, "alerts": True, "dashboards": True, "docsUrl": "https://git.example/docs/"},
    }
    objects = render(folder, values)
    check_objects(objects)
    of_kind = {item["kind"]: item["spec"] for item in objects if "spec" in item}
    node, job = of_kind["StatefulSet"]["template"], of_kind["CronJob"]["jobTemplate"]["spec"]["template"]
    assert all(item["metadata"]["labels"]["team"] == "events" for item in [*objects, node, job])
    for pod in node["spec"], job["spec"]:
        assert (pod["securityContext"], pod["affinity"]) == (values["podSecurityContext"], affinity)
        assert pod["containers"][0]["securityContext"] == {"privileged": False}
    own, sidecar = node["spec"]["containers"]
    assert (own["startupProbe"]["failureThreshold"], own["startupProbe"]["periodSeconds"]) == (360, 5)
    assert sidecar["name"] == "log-shipper"
    assert node["spec"]["topologySpreadConstraints"][0]["minDomains"] == 3
    assert of_kind["Service"]["loadBalancerSourceRanges"] == ["192.0.2.0/24"]
    alerts = [rule for group in of_kind["PrometheusRule"]["groups"] for rule in group["rules"] if "alert" in rule]
    assert all(alert["annotations"]["runbook_url"].startswith("https://git.example/docs/runbooks/") for alert in alerts)


def check_patches(folder: str) -> None:
    container = {"name": "anabranch", "args": ["serve"], "livenessProbe": None, "env": [{"name": "A", "value": "1"}]}
    patches = [
        {"kind": "StatefulSet", "patch": {"spec": {"minReadySeconds": 0, "template": {"spec": {"containers": [container]}}}}},
        {"kind": "Service", "patch": {"spec": {"ipFamilyPolicy": "PreferDualStack"}}},
        {"kind": "Service", "name": "eu", "patch": {"spec": {"sessionAffinity": "ClientIP"}}},
        {"kind": "Job", "patch": {"spec": {"backoffLimit": 1}}},
    ]
    wanted = render(folder, {})
    for item in wanted:
        if item["kind"] == "Service":
            item["spec"]["ipFamilyPolicy"] = "PreferDualStack"
            item["spec"] |= {"sessionAffinity": "ClientIP"} if item["metadata"]["name"] == "eu" else {}
        if item["kind"] == "StatefulSet":
            item["spec"]["minReadySeconds"] = 0
            (own,) = item["spec"]["template"]["spec"]["containers"]
            own |= {"args": ["serve"], "env": own["env"] + container["env"]}
            del own["livenessProbe"]
    assert render(folder, {"patches": patches}) == wanted


def check_webhook(folder: str, binary: str) -> None:
    of_kind = {item["kind"]: item for item in render(folder, WEBHOOKS)}
    deployment, scaled = of_kind["Deployment"], of_kind["ScaledObject"]["spec"]
    assert scaled["scaleTargetRef"]["name"] == deployment["metadata"]["name"] and "replicas" not in deployment["spec"]
    assert scaled["triggers"][0]["authenticationRef"]["name"] == of_kind["TriggerAuthentication"]["metadata"]["name"]
    pod = deployment["spec"]["template"]["spec"]
    assert pod["volumes"][0]["secret"]["items"] == [{"key": "ca.crt", "path": "ca.crt"}]
    (container,) = pod["containers"]
    env = {each["name"]: each["value"] for each in container["env"]}
    # The command gets as far as the first file, which only the pod has.
    ended = subprocess.run([binary, *container["args"]], env=env, capture_output=True, text=True)
    assert "read /webhook/signing-secret" in ended.stderr, ended.stderr


def check_table(folder: str, binary: str) -> None:
    values: dict = {"tables": {"all-budgets": {"secret": "db", "category": "budget", "databaseCa": True}}}
    values |= {"serviceAccount": {"create": True, "mountToken": True}}
    (deployment,) = (item for item in render(folder, values) if item["kind"] == "Deployment")
    pod = deployment["spec"]["template"]["spec"]
    assert "serviceAccountName" not in pod and not pod["automountServiceAccountToken"]
    (container,) = pod["containers"]
    assert "--table=all_budgets" in container["args"] and container["args"][-1] == "budget", container["args"]
    env = {each["name"]: each.get("value", "postgres://shop@db/shop") for each in container["env"]}
    # The command gets as far as the first file, which only the pod has.
    ended = subprocess.run([binary, *container["args"]], env=env, capture_output=True, text=True)
    assert "read /table/database-ca.crt" in ended.stderr, ended.stderr


def check_tenants(folder: str, binary: str) -> None:
    """Runs the manual's commands for two installations, and renders the region `eu` of each."""
    commands = [line.split()[1:] for line in PAGE.splitlines() if line.startswith("anabranch init ") and "--out" in line]
    assert len(commands) == 2, commands
    # An object outside a namespace would belong to both.
    namespaced = {"ConfigMap", "Service", "StatefulSet", "PodDisruptionBudget", "ServiceMonitor", "PrometheusRule"}
    authorities = set()
    with tempfile.TemporaryDirectory() as work:
        for command in commands:
            tenant = command[-1]
            hosts = [f"eu-{node}.{tenant}.example.com" for node in (1, 2, 3)]
            Path(work, f"{tenant}.toml").write_text(f'cluster = "{tenant}"\nregions.eu.hosts = {json.dumps(hosts)}\n')
            subprocess.run([Path(binary).resolve(), *command], cwd=work, check=True, capture_output=True)
            values = json.loads(Path(work, tenant, "eu/values.json").read_bytes())
            objects = render(folder, values | {"monitoring": {"metrics": True, "alerts": True}}, tenant)
            assert {item["kind"] for item in objects} == namespaced, tenant
            assert all(item["metadata"].get("namespace", tenant) == tenant for item in objects)
            config = next(item for item in objects if item["metadata"]["name"] == "eu-config")["data"]["region.toml"]
            assert f'cluster = "{tenant}"' in config and config.count(f".eu-nodes.{tenant}.svc") == config.count(".svc") > 0
            authorities.add(Path(work, tenant, "keys/ca.pem").read_bytes())
    assert len(authorities) == 2


def check_objects(objects: list[dict]) -> None:
    names = [(item["kind"], item["metadata"]["name"]) for item in objects]
    assert len(set(names)) == len(names), names
    of_kind = {item["kind"]: item for item in objects}
    pods = of_kind["StatefulSet"]["spec"]["template"]["metadata"]["labels"]
    for item in objects:
        # Kubernetes has no schemas for what the Prometheus operator and KEDA add.
        if not item["apiVersion"].startswith(("monitoring.coreos.com/", "keda.sh/")):
            kubernetes_validate.validate(item, KUBERNETES, strict=True)
        selector = item["spec"].get("selector", {}) if "spec" in item else {}
        if item["kind"] in ("Service", "PodDisruptionBudget"):
            wanted = selector.get("matchLabels", selector)
            # This one is set by Kubernetes.
            wanted = {name: value for name, value in wanted.items() if name != "apps.kubernetes.io/pod-index"}
            assert wanted.items() <= pods.items(), (item["metadata"]["name"], wanted)
        if item["kind"] in ("Job", "CronJob", "Deployment"):
            labels = item["spec"].get("jobTemplate", item)["spec"]["template"]["metadata"]["labels"]
            assert not of_kind["StatefulSet"]["spec"]["selector"]["matchLabels"].items() <= labels.items(), labels
    if "ServiceMonitor" in of_kind:
        wanted = of_kind["ServiceMonitor"]["spec"]["selector"]["matchLabels"]
        found = [item for item in objects if item["kind"] == "Service" and wanted.items() <= item["metadata"]["labels"].items()]
        assert [item["metadata"]["name"] for item in found] == ["eu-nodes"], found
        assert of_kind["PrometheusRule"]["spec"]["groups"], "there are alerts"
        dashboards = next(item for item in objects if item["metadata"]["name"] == "eu-dashboards")
        assert dashboards["data"], "there are dashboards"


def check_config(objects: list[dict], binary: str) -> None:
    """Lets the binary check the configuration, as each node would read it."""
    files = next(item for item in objects if item["metadata"]["name"] == "eu-config")["data"]
    text = files["region.toml"]
    region = next(line for line in text.splitlines() if line.startswith("region = ")).split('"')[1]
    nodes = next(item for item in objects if item["kind"] == "StatefulSet")["spec"]["replicas"]
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([binary, "certs", "init", folder, "--regions", region], check=True, stdout=subprocess.DEVNULL)
        for mounted, made in [("ca.crt", "ca.pem"), ("tls.crt", f"{region}.pem"), ("tls.key", f"{region}-key.pem")]:
            text = text.replace(f'"/certs/{mounted}"', f'"{folder}/{made}"')
        Path(folder, "withdrawn.pem").write_text(files["withdrawn.pem"])
        if "client-ca.pem" in files:
            subprocess.run([binary, "certs", "client", "ann", "--dir", folder], check=True, stdout=subprocess.DEVNULL)
        file = Path(folder, "region.toml")
        file.write_text(text)
        for node in range(1, nodes + 1):
            command = [binary, "serve", "--check", "--config", str(file), "--node", str(node)]
            checked = subprocess.run(command, capture_output=True, text=True)
            assert checked.returncode == 0, (checked.stderr, text)


def refuses(folder: str, values: dict, word: str) -> None:
    with Chart.load(folder) as chart:
        try:
            chart.validate_schema(values)
            chart.render(values, name="eu")
        except HelmError as error:
            assert word in str(error), (values, error)
            return
    raise AssertionError(f"these values must be refused: {values}")


if __name__ == "__main__":
    main(*sys.argv[1:])
