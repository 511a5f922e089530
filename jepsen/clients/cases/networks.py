"""Real nodes behind nginx, and nodes that move or are cut off. scripts/networks.sh prepares the folder, and runs this.

Clients trust only a stand-in for a public CA, which has signed `localhost`. Nodes know each other as 127.0.0.1, so a
client that dials an inside address fails.
"""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Thread
from urllib.request import urlopen

from cluster import BINARY, SOON, Pipe, Regions, eventually, running
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import KurrentDBClientError

NODES = (1, 2, 3)
# Node N of eu listens at these ports plus N.
INSIDE = {"api": 21820, "raft": 21824, "gossip": 21828, "kafka": 21832, "global": 21836, "http": 21840}
# nginx maps these ports plus N to node N. The port itself leads to any node.
OUTSIDE = {"api": 21850, "raft": 21854, "gossip": 21864, "kafka": 21860, "global": 21870, "http": 21874}
# Port at which nginx ends TLS, and balances single calls.
GRPC = 21849


class Proxied(Regions):
    """Region eu, whose nodes are reached only through nginx, and region us."""

    advertise = ""

    def listens_at(self, region: str, node: int) -> list[str]:
        if region != "eu":
            return super().listens_at(region, node)
        return [f"127.0.0.1:{port + node}" for port in (INSIDE["api"], OUTSIDE["raft"], OUTSIDE["gossip"])]

    def config(self, region: str, node: int) -> str:
        own = [f'listen.{name} = "127.0.0.1:{port + node}"' for name, port in INSIDE.items()]
        own += ['tls.api-cert = "public.pem"', 'tls.api-key = "public-key.pem"', "tls.api = true", self.advertise]
        return super().config(region, node) + ("\n".join(own) if region == "eu" else "")

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        if region != "eu":
            return super().endpoint_flags(region, ports)
        inside = (INSIDE["api"] + self.ports["eu"].index(port) + 1 for port in ports)
        return ["--ca", "root.pem", "--endpoint", ",".join(f"https://127.0.0.1:{port}" for port in inside)]


class Relayed(Regions):
    """One region, whose nodes reach each other through relays. Clients reach them directly."""

    def __init__(self) -> None:
        super().__init__("relayed", 21800, "kafka", {"eu": 3})
        self.isolated = 0
        self.pipes: list[tuple[set[int], Pipe]] = []

    def config(self, region: str, node: int) -> str:
        routes = []
        for other in set(NODES) - {node}:
            api = self.ports[region][other - 1]
            for port in (api, api + 1):
                listener = socket.create_server(("127.0.0.1", 0))
                Thread(target=self.relay, args=(listener, port, {node, other}), daemon=True).start()
                routes.append(f'{{to = "127.0.0.1:{port}", via = "127.0.0.1:{listener.getsockname()[1]}"}}')
        return super().config(region, node) + f"routes = [{','.join(routes)}]"

    def relay(self, listener: socket.socket, port: int, ends: set[int]) -> None:
        while True:
            with suppress(OSError):
                near, _ = listener.accept()
                far = socket.create_connection(("127.0.0.1", port))
                self.pipes += [(ends, Pipe(near, far)), (ends, Pipe(far, near))]
                self.mute()

    def mute(self) -> None:
        for ends, pipe in self.pipes:
            if self.isolated in ends:
                pipe.muted = True


def issue(name: str, by: str = "", names: str = "") -> None:
    """Makes a certificate for `names`, or else an authority."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
    command += f" -subj /CN={name} -keyout {name}-key.pem -out {name}.pem"
    command += f" -CA {by}.pem -CAkey {by}-key.pem" if by else ""
    command += f" -addext basicConstraints=CA:FALSE -addext subjectAltName={names}" if names else ""
    subprocess.run(command.split(), check=True, capture_output=True)


def issue_all() -> None:
    """Makes a public CA, and a company's root with an intermediate each for nodes and users."""
    issue("public-ca")
    issue("public", "public-ca", "DNS:localhost")
    issue("root")
    issue("ca", "root")
    issue("client-ca", "root")
    for region in ("eu", "us"):
        issue(region, "ca", f"DNS:{region}.region.anabranch,IP:127.0.0.1")
        chain = Path(f"{region}.pem")
        chain.write_text(chain.read_text() + Path("ca.pem").read_text())


def nginx_config() -> str:
    def upstream(name: str) -> str:
        servers = "".join(f"server 127.0.0.1:{INSIDE[name] + node} max_fails=0;" for node in NODES)
        return f"upstream {name} {{ {servers} }}"

    streams = ""
    for name, port in OUTSIDE.items():
        kind = "udp" if name == "gossip" else ""
        streams += upstream(name)
        for nth, to in enumerate([name, *(f"127.0.0.1:{INSIDE[name] + node}" for node in NODES)]):
            streams += f"server {{ listen 127.0.0.1:{port + nth} {kind}; proxy_pass {to}; }}\n"
    folders = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    return f"""
        load_module usr/lib/nginx/modules/ngx_stream_module.so;
        daemon off; master_process off; pid nginx.pid; error_log stderr crit;
        events {{}}
        stream {{ {streams} }}
        http {{
            access_log off; {folders} {upstream("api")}
            server {{
                listen 127.0.0.1:{GRPC} ssl http2;
                ssl_certificate public.pem; ssl_certificate_key public-key.pem;
                client_max_body_size 0;
                location / {{ grpc_pass grpcs://api; }}
            }}
        }}
    """


def outside(port: int, *args: str, roots: str = "public-ca.pem") -> subprocess.CompletedProcess[str]:
    """Runs a command on a machine whose system trusts only `roots`."""
    command = [BINARY, *args, "--endpoint", f"https://localhost:{port}"]
    env = os.environ | {"SSL_CERT_FILE": roots}
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=2 * SOON, check=False)


def count(regions: Regions, region: str, stream: str, node: int | None = None) -> int:
    return len(regions.anabranch(region, "read", "--stream", stream, "--json", node=node).stdout.splitlines())


def check_grpc(regions: Regions, port: int, stream: str) -> None:
    lines = (json.dumps({"stream": stream, "type": "Sent", "data": {"nth": nth}}) + "\n" for nth in range(16))
    Path("events.ndjson").write_text("".join(lines))
    done = outside(port, "import", "events.ndjson", "--batch", "1")
    assert done.returncode == 0, done
    eventually("it is read", lambda: outside(port, "read", "--stream", stream, "--json").stdout.count("\n") == 16)
    eventually("it reaches us", lambda: count(regions, "us", stream) == 16)
    print(f"ok  gRPC: {stream}")


def check_http() -> None:
    context = ssl.create_default_context(cafile="public-ca.pem")
    url = f"https://localhost:{OUTSIDE['http']}/v1/streams/tcp-1"
    eventually("it is read", lambda: len(json.load(urlopen(url, context=context, timeout=SOON))["events"]) == 16)
    print("ok  HTTP")


def has_topic(admin: AdminClient) -> bool:
    error = admin.create_topics([NewTopic("sent", 1)])["sent"].exception(SOON)
    return error is None or error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS


def check_kafka(regions: Regions) -> None:
    settings = {
        "bootstrap.servers": f"localhost:{OUTSIDE['kafka']}",
        "broker.address.family": "v4",
        "security.protocol": "SSL",
        "ssl.ca.location": "public-ca.pem",
        "log_level": 0,
    }
    eventually("the topic exists", lambda: has_topic(AdminClient(settings)))
    producer = Producer(settings | {"enable.idempotence": True})
    brokers = producer.list_topics(timeout=SOON).brokers
    assert {(one.host, one.port - one.id) for one in brokers.values()} == {("localhost", OUTSIDE["kafka"])}, brokers
    producer.produce("sent", b"1", b"sent-1")
    assert producer.flush(SOON) == 0
    regions.kill_node("eu", regions.leader("eu"))
    producer.produce("sent", b"2", b"sent-1")
    assert producer.flush(SOON) == 0
    consumer = Consumer(settings | {"group.id": "outside", "auto.offset.reset": "earliest"})
    consumer.subscribe(["sent"])
    assert [record.value() for record in consumer.consume(2, SOON)] == [b"1", b"2"]
    consumer.close()
    print("ok  Kafka, also after the leader's death")


def with_kurrentdb(port: int, work: Callable[[KurrentDBClient], object], options: str = "") -> None:
    """Repeats `work` until it returns something true. The client passes an election on to its caller."""

    def attempt() -> object:
        uri = f"kurrentdb+discover://any:any@localhost:{port}{options}"
        try:
            with KurrentDBClient(uri, root_certificates=Path("public-ca.pem").read_text()) as client:
                return work(client)
        except KurrentDBClientError as error:
            print("   ", repr(error))
            return None

    eventually(f"KurrentDB's client works at port {port}", attempt, pause=1)


def check_kurrentdb() -> None:
    event = NewEvent("Sent", b"1")

    def append(client: KurrentDBClient) -> object:
        client.append_to_stream("kurrent-1", current_version=StreamState.NO_STREAM, events=event)
        return client.get_stream("kurrent-1")

    for node in (0, *NODES):
        with_kurrentdb(OUTSIDE["api"] + node, append)
    for name, nodes in [("api", NODES), ("global", [2])]:
        named = {("localhost", OUTSIDE[name] + node) for node in nodes}
        with_kurrentdb(OUTSIDE[name] + 2, lambda c, named=named: {(m.address, m.port) for m in c.read_gossip()} == named)
    with_kurrentdb(OUTSIDE["global"], lambda client: event.id in [one.id for one in client.read_all()])
    print("ok  KurrentDB, in both orders")


def check_renewal() -> None:
    issue("next-ca")
    refused = outside(OUTSIDE["api"], "read", "--all", roots="next-ca.pem")
    assert refused.returncode != 0 and "UnknownIssuer" in refused.stderr, refused
    issue("public", "next-ca", "DNS:localhost")
    eventually("the new certificate is shown", lambda: outside(OUTSIDE["api"], "members", roots="next-ca.pem").returncode == 0)
    print("ok  the certificate for clients is renewed without a restart")


def check_expiry(regions: Regions) -> None:
    def sign(days: int) -> subprocess.CompletedProcess[str]:
        for command in (
            "req -new -key public-key.pem -subj /CN=public -addext subjectAltName=DNS:localhost -out csr",
            f"x509 -req -in csr -copy_extensions copy -CA next-ca.pem -CAkey next-ca-key.pem -days {days} -out signed.pem",
        ):
            subprocess.run(["openssl", *command.split()], check=True, capture_output=True)
        # A certificate for 0 days is valid during its first second.
        time.sleep(0 if days else 1.1)
        Path("signed.pem").replace("public.pem")
        return regions.operate("eu", "serve --check")

    soon = sign(10)
    assert soon.returncode == 0 and "public.pem: expires within 30 days" in soon.stderr, soon
    regions.kill_node("eu", 1)
    with open("expiry.log", "w") as log:
        regions.start_node("eu", 1, stdout=log, stderr=log)
    regions.start("eu")
    past = sign(0)
    assert past.returncode == 2 and "public.pem: has expired" in past.stderr, past
    eventually("the file is refused", lambda: "public.pem: has expired" in Path("expiry.log").read_text())
    eventually("the node serves", lambda: outside(OUTSIDE["api"] + 1, "health", roots="next-ca.pem").returncode == 0)
    print("ok  an expired certificate for clients does not replace a valid one")


def check_status() -> None:
    def shows_leader(node: int) -> bool:
        shards = json.loads(outside(OUTSIDE["api"] + node, "status", "--leader", "--json").stdout)
        return any(shard["node"] == shard["leader"] for shard in shards)

    eventually("each node shows the leader's status", lambda: all(map(shows_leader, NODES)))
    print("ok  status --leader")


def check_proxy() -> None:
    settings = 'access.enabled = false\ntls.client-ca = "client-ca.pem"'
    regions = Proxied("proxied", 21800, sizes={"eu": 3, "us": 1}, settings=settings, folder=".")
    issue_all()
    Path("nginx.conf").write_text(nginx_config())
    with regions, running("usr/sbin/nginx", "-p", os.getcwd(), "-c", "nginx.conf", "-e", "stderr"):
        regions.start("eu", "us")
        check_grpc(regions, OUTSIDE["api"], "tcp-1")
        check_grpc(regions, GRPC, "calls-1")
        check_http()
        check_status()
        regions.kill("eu")
        for name in ("api", "kafka", "global"):
            regions.advertise += f'advertise.{name} = "localhost:{OUTSIDE[name] // 10}{{node}}"\n'
        regions.start("eu")
        check_grpc(regions, OUTSIDE["api"], "advertised-1")
        check_kurrentdb()
        check_kafka(regions)
        check_renewal()
        check_expiry(regions)


def move(regions: Regions, ids: str) -> None:
    # An election on a busy machine can interrupt the command, which may be repeated.
    eventually(f"{ids} moves", lambda: regions.operate("eu", f"members --move {ids}").returncode == 0)


def check_all_serve(regions: Regions, name: str) -> None:
    regions.start("eu")
    for node in NODES:
        regions.must("eu", "append", name, "Moved", node=node)
    eventually("all nodes hold all events", lambda: all(count(regions, "eu", name, node) == 3 for node in NODES))


def check_moves() -> None:
    settings = "access.enabled = false\nshards = 2\n"
    with Regions("moving", 21880, sizes={"eu": 3}, settings=settings) as regions, open("moved.log", "w") as log:
        regions.start("eu")
        regions.kill_node("eu", 1)
        regions.ports["eu"][0] = 21892
        (regions.folder / "eu-1.toml").write_text(regions.config("eu", 1))
        assert "must run at its new address first" in regions.operate("eu", "members --move 1").stderr
        regions.start_node("eu", 1, "--log-level", "warn", stdout=log, stderr=log)
        eventually("the node names the remedy", lambda: "members --move 1" in Path("moved.log").read_text())
        move(regions, "1")
        check_all_serve(regions, "one-1")
        print("ok  a node moves while the others run")

        regions.kill("eu")
        old = [regions.listens_at("eu", node)[1] for node in NODES]
        regions.ports["eu"] = [21800, 21804, 21808]
        regions.start_node("eu", 1)
        eventually("health names the remedy", lambda: "members --move" in str(regions.anabranch("eu", "health", node=1)))
        regions.kill("eu")
        routes = (f'{{to = "{old[node - 1]}", via = "{regions.listens_at("eu", node)[1]}"}}' for node in NODES)
        regions.settings += f"routes = [{','.join(routes)}]"
        for node in NODES:
            regions.start_node("eu", node)
        move(regions, "1,2,3")
        check_all_serve(regions, "routed-1")
        regions.kill("eu")
        regions.settings = settings
        check_all_serve(regions, "all-1")
        print("ok  all nodes move at once, and need no routes afterwards")


def check_isolated_leader() -> None:
    with Relayed() as regions:
        regions.start("eu")
        leader = regions.leader("eu")
        api, _, _, kafka = regions.listens_at("eu", leader)
        settings = {"bootstrap.servers": kafka, "log_level": 0}
        eventually("the topic exists", lambda: has_topic(AdminClient(settings)))
        producer = Producer(settings | {"enable.idempotence": True})
        consumer = Consumer(settings | {"group.id": "near", "auto.offset.reset": "earliest"})
        consumer.subscribe(["sent"])

        def deliver(value: bytes) -> None:
            producer.produce("sent", value)
            assert producer.flush(SOON) == 0
            eventually("it is consumed", lambda: value in [record.value() for record in consumer.consume(1, 1)])

        def append() -> bool:
            seeds = ",".join([api, *(regions.listens_at("eu", node)[0] for node in NODES if node != leader)])
            with suppress(KurrentDBClientError), KurrentDBClient(f"kurrentdb://{seeds}?tls=false") as client:
                client.append_to_stream("near-1", current_version=StreamState.ANY, events=NewEvent("Sent", b"1"))
                return True
            return False

        deliver(b"before")
        regions.isolated = leader
        regions.mute()
        eventually("the leader is alone", lambda: regions.anabranch("eu", "health", node=leader).returncode, pause=1)
        deliver(b"after")
        consumer.close()
        eventually("KurrentDB's client appends", append, pause=1)
    print("ok  the clients of Kafka and KurrentDB leave an isolated leader")


class Guarded(Regions):
    """Regions with access control. Commands show the region's certificate."""

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        own = self.folder / region
        return f"-e https://127.0.0.1:{ports[0]} --ca {self.folder}/ca.pem --cert {own}.pem --key {own}-key.pem".split()


def check_cut_off_region() -> None:
    password = "correct horse battery"
    with Guarded("guarded", 21880, "kafka", {"eu": 1, "us": 1, "asia": 1}, 'access.cut-off-limit = "5s"') as regions:
        regions.start("eu", "us", "asia")
        for change in ("allow admins administer", "assign ada admins", "password ada"):
            regions.must("eu", "access", *change.split(), input=password)
        regions.kill("us", "asia")
        eventually("eu is cut off", lambda: "cut-off-limit" in regions.anabranch("eu", "health").stderr, pause=1)
        errors: list[KafkaError] = []
        producer = Producer(
            {
                "bootstrap.servers": regions.listens_at("eu", 1)[3],
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": "guarded/ca.pem",
                "sasl.mechanism": "PLAIN",
                "sasl.username": "ada",
                "sasl.password": password,
                "error_cb": errors.append,
                "log_level": 0,
            }
        )
        eventually("the client names the cause", lambda: producer.poll(1) and "cut-off-limit" in str(errors))
        regions.kill("eu")
        regions.settings = ""
        regions.start("eu")
        assert producer.list_topics(timeout=SOON).brokers
    print("ok  Kafka's client learns why a cut-off region refuses it, and returns")


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
check_proxy()
check_moves()
check_isolated_leader()
check_cut_off_region()
