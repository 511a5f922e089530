#!/usr/bin/env python3
"""Runs the chart's pods as processes: serves outside clients, and loses one volume, then two, then all.

Called by scripts/helm.sh: helm-nodes.py CHART BINARY

Arguments, variables and files come from the rendered objects. Only mount points become folders, and pod N gets the
address 127.0.43.N. Its load balancer is a relay at 127.0.44.N.
"""

import asyncio
import base64
import http.client
import json
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]
from helm_python.chart import Chart

# mypy takes a folder of this name for the package.
from kafka import KafkaConsumer  # type: ignore[attr-defined]

Object = dict[str, Any]
CHART, BINARY = sys.argv[1:]
VALUES = yaml.safe_load(Path(__file__).with_name("helm-values.yaml").read_bytes())
PLAN = Path(__file__).with_name("helm-plan.toml")
BACKUP = "backup/it's: $(AWS_REGION) $$ {{ x }} #é"


class Release:
    """Rendered objects. Each secret and each claim is a folder of `root`."""

    def __init__(self, root: Path, **values: Any) -> None:
        self.root = root
        made = json.loads((root / "site/eu/values.json").read_bytes())
        with Chart.load(CHART) as chart:
            files = chart.render(made | VALUES | values, name="eu", namespace="events")
        texts = [text for path, text in files.items() if path.endswith(".yaml")]
        self.objects = [item for text in texts for item in yaml.safe_load_all(text) if item]

    def find(self, kind: str, prefix: str = "") -> Object:
        (found,) = (it for it in self.objects if it["kind"] == kind and it["metadata"]["name"].startswith(prefix))
        return found


class Pod:
    """What a kubelet would make of the template in `owner`."""

    def __init__(self, release: Release, owner: Object, node: int = 0) -> None:
        spec = owner["template"]["spec"]
        (container,) = spec["containers"]
        self.node = node
        self.ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
        self.probe = container.get("readinessProbe", {}).get("httpGet")
        config = Path(tempfile.mkdtemp(dir=release.root))
        folders = {"config": config, "data": release.root / f"data-eu-{node}"}
        for volume in spec["volumes"]:
            if source := volume.get("secret") or volume.get("persistentVolumeClaim"):
                folders[volume["name"]] = release.root / (source.get("secretName") or source["claimName"])
        self.mounts = {mount["mountPath"]: folders[mount["name"]] for mount in container["volumeMounts"]}
        for folder in self.mounts.values():
            (folder / "lost+found").mkdir(parents=True, exist_ok=True)
        for name, text in release.find("ConfigMap", "eu-config")["data"].items():
            (config / name).write_text(self.local(text))
        self.env = {it["name"]: self.local(it.get("value", str(node))) for it in container["env"]}
        for source in container["envFrom"]:
            self.env |= {file.name: file.read_text() for file in (release.root / source["secretRef"]["name"]).iterdir()}
        self.args = [self.local(self.expand(argument)) for argument in container["args"]]

    def expand(self, text: str) -> str:
        return re.sub(r"\$\$|\$\((\w+)\)", lambda it: self.env.get(it[1], it[0]) if it[1] else "$", text)

    def local(self, text: str) -> str:
        text = re.sub(r"eu-(\d+)\.eu-nodes\.events\.svc", r"127.0.43.\1", text)
        text = re.sub(r"(0\.0\.0\.0|127\.0\.0\.1):", f"127.0.43.{self.node}:", text)
        return re.sub(rf'(?<![^"=])({"|".join(self.mounts)})\b', lambda it: str(self.mounts[it[0]]), text)

    def run(self, command: str = "") -> str:
        """Runs a command in the pod, or else the pod's own."""
        args = [self.local(word) for word in command.split()] or self.args
        return subprocess.check_output([BINARY, *args], env=self.env, encoding="utf-8", timeout=120)

    def await_ready(self) -> None:
        for _ in range(1200):
            console = http.client.HTTPConnection(f"127.0.43.{self.node}", self.ports[self.probe["port"]], timeout=5)
            with suppress(OSError), closing(console):
                console.request("GET", self.probe["path"])
                if console.getresponse().status == 200:
                    return
            time.sleep(0.1)
        raise TimeoutError(f"pod {self.node} is not ready")


async def balance(service: Object, pod: Pod) -> None:
    """Relays the ports of a service to its pod, until this script ends."""
    assert service["selector"]["apps.kubernetes.io/pod-index"] == str(pod.node)
    targets = {port["port"]: pod.ports[port["targetPort"]] for port in service["ports"]}

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(sink):
            while data := await source.read(65536):
                sink.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = targets[writer.get_extra_info("sockname")[1]]
        with suppress(OSError), closing(writer):
            answers, requests = await asyncio.open_connection(f"127.0.43.{pod.node}", target)
            await asyncio.gather(copy(reader, requests), copy(answers, writer))

    for port in targets:
        await asyncio.start_server(relay, f"127.0.44.{pod.node}", port)


def pods_of(release: Release) -> list[Pod]:
    spec = release.find("StatefulSet")["spec"]
    return [Pod(release, spec, spec["ordinals"]["start"] + nth) for nth in range(spec["replicas"])]


def start_balancers(release: Release) -> None:
    loop = asyncio.new_event_loop()
    for pod in pods_of(release):
        loop.run_until_complete(balance(release.find("Service", f"eu-{pod.node}-external")["spec"], pod))
    threading.Thread(target=loop.run_forever, daemon=True).start()


@contextmanager
def running(release: Release, only_voter: int = 0) -> Iterator[list[Pod]]:
    """Yields the pods once all are ready."""
    pods = pods_of(release)
    log = release.root / "log"
    with log.open("w") as out:
        nodes = [subprocess.Popen([BINARY, *pod.args], env=pod.env, stdout=out, stderr=out) for pod in pods]
    try:
        if only_voter:
            pods[only_voter - 1].await_ready()
            pods[only_voter - 1].run("members --config /etc/anabranch/region.toml --voters 1,2,3 --within 600")
        for pod in pods:
            pod.await_ready()
        yield pods
    except Exception:
        print(log.read_text()[-6000:], file=sys.stderr)
        raise
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def init(root: Path) -> ssl.SSLContext:
    """Makes values and secrets. Returns the TLS settings of a client."""
    subprocess.check_output([BINARY, "init", PLAN, "--kubernetes", "events", "--out", root / "site"])
    for secret in json.loads((root / "site/eu/secrets.json").read_bytes())["items"]:
        folder = root / secret["metadata"]["name"]
        folder.mkdir()
        for name, text in secret["data"].items():
            (folder / name).write_bytes(base64.b64decode(text))
            (folder / name).chmod(0o440)
    certs = root / "eu-keys"
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(certs / "ca.crt")
    tls.load_cert_chain(certs / "tls.crt", certs / "tls.key")
    return tls


def use_from_outside(pods: list[Pod], tls: ssl.SSLContext) -> None:
    """The certificate has only the outside names, so a client fails if it is sent to another one."""
    for pod in pods:
        with closing(http.client.HTTPSConnection(f"127.0.44.{pod.node}", pod.ports["http"], context=tls)) as web:
            web.request("POST", "/v1/streams/order-1", '{"events": [{"type": "Placed", "data": 1}]}')
            answer = web.getresponse()
            assert answer.status < 300, answer.read()
    broker = f"127.0.44.1:{pods[0].ports['kafka']}"
    options = {"security_protocol": "SSL", "auto_offset_reset": "earliest", "consumer_timeout_ms": 60000}
    with closing(KafkaConsumer("order", bootstrap_servers=broker, ssl_context=tls, **options)) as consumer:
        assert [next(consumer).key for _ in pods] == [b"order-1"] * len(pods)
    for name in ["api", "global"]:
        assert "Placed" in pods[0].run(f"read --stream order-1 --endpoint https://127.0.44.3:{pods[2].ports[name]}")


def await_backup(root: Path) -> None:
    """Waits for a backup with all events so far."""
    now = time.time() * 1000
    for _ in range(1200):
        if any(int(file.read_text().split()[1]) > now for file in (root / "backup").glob("*/eu/*/whole")):
            return
        time.sleep(0.1)
    raise TimeoutError("the nodes make no backup")


def main(root: Path) -> None:
    tls = init(root)
    (root / BACKUP).mkdir(parents=True)
    release = Release(root)
    start_balancers(release)
    with running(release) as pods:
        assert pods[0].env["ODD"] == 'it\'s "$HOME"'
        use_from_outside(pods, tls)
        pods[0].run('append user-1 Named --subject p-1 --data "Ada"')
        await_backup(root)
    assert (root / "data-eu-1/data-keys").exists(), "the disk is encrypted"
    assert "whole: " in Pod(release, release.find("CronJob")["spec"]["jobTemplate"]["spec"]).run()
    print("three nodes have served outside clients, and made a backup")

    losses: list[tuple[list[int], int, Object]] = [
        ([2], 0, {}),
        ([1, 2], 3, {"survivor": 3}),
        ([1, 2, 3], 1, {"from": f"/{BACKUP}/eu", "keys": "/saved/eu/keys"}),
    ]
    for paid, (lost, only_voter, restore) in enumerate(losses):
        for node in lost:
            shutil.rmtree(root / f"data-eu-{node}")
        if restore:
            stopped = Release(root, restore={"as": "installation"} | restore)
            assert not pods_of(stopped)
            Pod(stopped, stopped.find("Job")["spec"]).run()
        with running(release, only_voter) as pods:
            session = f"--session {root}/session"
            pods[0].run(f"append order-1 Paid {session}")
            for pod in pods:
                assert pod.run(f"read --stream order-1 {session}").count("order-1@") == 4 + paid
                assert "Ada" in pod.run("read --stream user-1")
            if restore:
                pods[0].run("backup take-over --config /etc/anabranch/region.toml")
            await_backup(root)
        print(f"after the loss of volumes {lost}, three pods are ready, have all events and keys, and make backups")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(folder))
