#!/usr/bin/env python3
"""Runs the chart's pods as processes: serves outside clients, backs up, loses all nodes, and restores them.

Called by scripts/helm.sh: helm-nodes.py CHART BINARY

Arguments, variables and files come from the rendered objects. Only mount points become folders, and pod N gets the
address 127.0.43.N. Its load balancer is a relay at 127.0.44.N.
"""

import asyncio
import http.client
import os
import re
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


class Release:
    """Rendered objects. Each secret and each claim is a folder of `root`."""

    def __init__(self, root: Path, **values: Any) -> None:
        self.root = root
        with Chart.load(CHART) as chart:
            files = chart.render(VALUES | values, name="eu", namespace="events")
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
        for _ in range(600):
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


@contextmanager
def running(release: Release) -> Iterator[list[Pod]]:
    spec = release.find("StatefulSet")["spec"]
    pods = [Pod(release, spec, spec["ordinals"]["start"] + nth) for nth in range(spec["replicas"])]
    loop = asyncio.new_event_loop()
    for pod in pods:
        loop.run_until_complete(balance(release.find("Service", f"eu-{pod.node}-external")["spec"], pod))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    log = release.root / "log"
    with log.open("w") as out:
        nodes = [subprocess.Popen([BINARY, *pod.args], env=pod.env, stdout=out, stderr=out) for pod in pods]
    try:
        yield pods
    except Exception:
        print(log.read_text()[-6000:], file=sys.stderr)
        raise
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def make_secrets(root: Path) -> ssl.SSLContext:
    """Returns the TLS settings of a client."""
    certs = root / "anabranch-tls"
    hosts = ",".join(f"127.0.44.{node}" for node in range(1, 7))
    subprocess.check_output([BINARY, "certs", "init", certs, "--regions", "eu", "--hosts", hosts])
    for made, mounted in [("ca.pem", "ca.crt"), ("eu.pem", "tls.crt"), ("eu-key.pem", "tls.key")]:
        (certs / made).rename(certs / mounted)
    (root / "keys").mkdir()
    for name in ["disk", "master"]:
        (root / "keys" / name).write_text(os.urandom(32).hex())
        (root / "keys" / name).chmod(0o440)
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


def scheduled(release: Release, name: str) -> str:
    return Pod(release, release.find("CronJob", name)["spec"]["jobTemplate"]["spec"]).run()


def main(root: Path) -> None:
    tls = make_secrets(root)
    backup = VALUES["backup"]
    release = Release(root)
    with running(release) as pods:
        for pod in pods:
            pod.await_ready()
        use_from_outside(pods, tls)
        pods[0].run('append user-1 Named --subject p-1 --data "Ada"')
        scheduled(release, "eu-backup")
    assert (root / backup["to"].lstrip("/")).is_dir()
    assert (root / "data-eu-1/data-keys").exists(), "the disk is encrypted"
    assert scheduled(release, "eu-verify").startswith("whole")
    print("three nodes have served outside clients, and were backed up")

    after = {"firstNode": 4, "join": True, "backup": backup | {"existing": True}}
    release = Release(root, **after, restore={"from": backup["to"], "as": "installation", "keys": backup["keys"]})
    assert release.find("StatefulSet")["spec"]["replicas"] == 0
    Pod(release, release.find("Job")["spec"]).run()
    release = Release(root, **after)
    with running(release) as pods:
        pods[0].await_ready()
        pods[0].run("members --config /etc/anabranch/region.toml --voters 4,5,6")
        for pod in pods:
            pod.await_ready()
        assert "Ada" in pods[2].run("read --stream user-1")
        assert pods[1].run("read --stream order-1").count("Placed") == 3
        pods[1].run("append order-1 Paid")
        scheduled(release, "eu-backup")
    print("three restored nodes have all events and keys, and continue the backup")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(folder))
