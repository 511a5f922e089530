"""Single nodes of their own: one with TLS and access control, and one without Kafka's port."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

from cluster import BINARY, SOON, Cluster, Regions, eventually
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import NewPartitions
from librdkafka import Region, refused, result, take, values

TESTDATA = Path(__file__).parents[3] / "server/login/testdata"
PASSWORD = "correct horse, battery=staple"
# The users with a password, by the mechanism that they log in with.
USERS = {
    "PLAIN": ("pat", []),
    "SCRAM-SHA-256": ("sam", ["--scram", "sha-256"]),
    "SCRAM-SHA-512": ("sue", ["--scram", "sha-512"]),
}


class SecureCluster(Cluster):
    def __init__(self, first: int = 21320, name: str = "secure"):
        issuer = f'issuer = "https://login.example", audience = "anabranch", keys-file = "{TESTDATA}/jwks.json"'
        settings = f'tls.client-ca = "client-ca.pem"\naccess.issuers.corp = {{{issuer}}}'
        super().__init__(first, name, sizes={"eu": 1}, settings=settings)
        for user in ["carol", "reader", "writer", "stranger"]:
            subprocess.run([BINARY, "certs", "client", user, "--dir", self.folder], check=True, capture_output=True)

    def endpoint_flags(self, region, ports):
        files = ["--ca", f"{self.name}/ca.pem", "--cert", f"{self.name}/eu.pem", "--key", f"{self.name}/eu-key.pem"]
        return ["--endpoint", f"https://127.0.0.1:{ports[0]}", *files]

    def client(self, **settings):
        return Region(self, "eu", ssl_ca_location=f"{self.name}/ca.pem", **settings)

    def with_certificate(self, user):
        files = {
            "ssl_certificate_location": f"{self.name}/users/{user}.pem",
            "ssl_key_location": f"{self.name}/users/{user}-key.pem",
        }
        return self.client(security_protocol="SSL", **files)

    def with_password(self, mechanism, user, password):
        return self.client(
            security_protocol="SASL_SSL", sasl_mechanism=mechanism, sasl_username=user, sasl_password=password
        )

    def with_token(self, token):
        return self.client(
            security_protocol="SASL_SSL", sasl_mechanism="OAUTHBEARER", oauth_cb=lambda _: (token, time.time() + 3600)
        )


def is_turned_away(client):
    errors = []
    producer = client.producer(error_cb=errors.append, enable_idempotence=False)
    producer.produce("vault", "intruder")
    codes = lambda: [error.code() for error in errors]
    eventually("the log-in is refused", lambda: (producer.poll(0), KafkaError._AUTHENTICATION in codes())[1])
    producer.purge()


def log_in(cluster, topic):
    """Writes and reads with each way to log in. Returns the values that were written."""
    token = (TESTDATA / "alice.jwt").read_text().strip()
    clients = {mechanism: cluster.with_password(mechanism, user, PASSWORD) for mechanism, (user, _) in USERS.items()}
    clients |= {"OAUTHBEARER": cluster.with_token(token), "certificate": cluster.with_certificate("carol")}
    for way, client in clients.items():
        client.write(topic, [way])
        assert values(client.consume("keepers", topic, 1)) == [way]

    for mechanism, (user, _) in USERS.items():
        is_turned_away(cluster.with_password(mechanism, user, "wrong"))
    is_turned_away(cluster.with_password("SCRAM-SHA-256", "nobody", PASSWORD))
    is_turned_away(cluster.with_token(token[:-8] + "A" * 8))
    for protocol in ["SSL", "PLAINTEXT"]:
        anonymous = cluster.client(security_protocol=protocol)
        refused(
            lambda: anonymous.write(topic, ["intruder"], message_timeout_ms=1_000, enable_idempotence=False),
            "_MSG_TIMED_OUT",
        )
    return list(clients)


def fetch(client, topic):
    with closing(client.consumer("never-joined")) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        take(consumer, 1)


def lack_permissions(cluster, topic):
    carol, reader, writer, stranger = map(cluster.with_certificate, ["carol", "reader", "writer", "stranger"])
    denied = "TOPIC_AUTHORIZATION_FAILED"
    refused(lambda: reader.write(topic, ["intruder"], enable_idempotence=False), denied)
    refused(lambda: reader.create("vault2"), denied)
    refused(lambda: result(reader.admin.create_partitions([NewPartitions(topic, 2)], request_timeout=SOON)), denied)
    refused(lambda: reader.consume("readers", topic, 1), "GROUP_AUTHORIZATION_FAILED")
    refused(lambda: reader.committed("keepers", topic), "GROUP_AUTHORIZATION_FAILED")
    refused(
        lambda: result(reader.admin.delete_consumer_groups(["keepers"], request_timeout=SOON)),
        "GROUP_AUTHORIZATION_FAILED",
    )
    refused(lambda: fetch(writer, topic), denied)
    refused(lambda: stranger.write(topic, ["intruder"], enable_idempotence=False), denied)
    assert topic not in stranger.admin.list_topics(timeout=SOON).topics
    for user, sees in [("carol", True), ("reader", False)]:
        flags = [flag.replace("/eu", f"/users/{user}") for flag in cluster.endpoint_flags("eu", cluster.ports["eu"])]
        assert ("kafka:keepers" in subprocess.check_output([BINARY, "groups", "list", *flags], text=True)) == sees
    carol.transactional("carols")
    refused(
        lambda: cluster.with_password("PLAIN", "pat", PASSWORD).transactional("carols"),
        "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
    )


def create_while_permissions_change(cluster):
    carol = cluster.with_certificate("carol")
    allow = lambda *rule: cluster.must("eu", "access", "allow", "keepers", *rule)
    allow("append,declare", "shelf*")
    with ThreadPoolExecutor(1) as operator:
        changes = [operator.submit(allow, "read", f"other{nth}") for nth in range(20)]
        topics = []
        while not changes[-1].done():
            topics.append(carol.create(f"shelf{len(topics)}"))
    for change in changes:
        change.result()
    assert topics and set(topics) <= set(carol.admin.list_topics(timeout=SOON).topics)


def users_log_in_and_need_permissions(_):
    with SecureCluster() as cluster:
        cluster.start("eu")
        access = lambda *args, **options: cluster.must("eu", "access", *args, **options)
        access("allow", "keepers", "append,consume,declare", "vault")
        for user, *rule in [
            ("reader", "read", "vault"),
            ("writer", "append", "vault"),
            ("stranger", "read,append", "other"),
        ]:
            access("allow", f"{user}s", *rule)
            access("assign", user, f"{user}s")
        for user in ["pat", "sam", "sue", "corp:alice", "carol"]:
            access("assign", user, "keepers")
        for user, flags in USERS.values():
            access("password", user, *flags, input=PASSWORD)

        topic = cluster.with_certificate("carol").create("vault")
        written = log_in(cluster, topic)
        lack_permissions(cluster, topic)
        create_while_permissions_change(cluster)
        assert values(cluster.with_certificate("reader").read(topic, len(written))) == written
    return ", ".join(written)


def listening_ports(pid):
    sockets = set()
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            sockets.add(os.readlink(file))
    rows = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()[1:]]
    # The columns are in proc(5). The state 0A is LISTEN.
    return {int(row[1].split(":")[1], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets}


def the_port_is_off_by_default(_):
    with Regions("plain", 21324, extra=None, sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        ports = listening_ports(cluster.running["eu", 1].pid)
    assert ports == {21324, 21325}, ports
    return "the node listens for its API and for Raft only"


CHECKS = [users_log_in_and_need_permissions, the_port_is_off_by_default]
