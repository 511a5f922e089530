"""A distributed worker of Kafka Connect copies a file through a topic, and continues in another region."""

import json
from contextlib import suppress
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from apps import running
from cluster import SOON
from installation import Installation
from jvm import KAFKA
from librdkafka import numbered

USER = "connector"
URL = "http://127.0.0.1:24140"
SOURCE, SINK = Path("source.txt"), Path("sink.txt")
CONNECTORS = {
    "source": {"connector.class": "FileStreamSource", "file": str(SOURCE), "topic": "lines"},
    "sink": {"connector.class": "FileStreamSink", "file": str(SINK), "topics": "lines"},
}
SETTINGS = f"""
    group.id=connect
    config.storage.topic=connect-configs
    offset.storage.topic=connect-offsets
    status.storage.topic=connect-status
    key.converter=org.apache.kafka.connect.storage.StringConverter
    value.converter=org.apache.kafka.connect.storage.StringConverter
    exactly.once.source.support=enabled
    listeners={URL}
    # These two only save time.
    plugin.discovery=service_load
    offset.flush.interval.ms=1000
"""


def create(name: str) -> bool:
    """Returns whether the worker has accepted the connector."""
    body = json.dumps(CONNECTORS[name]).encode()
    request = Request(f"{URL}/connectors/{name}/config", body, {"Content-Type": "application/json"}, method="PUT")
    with suppress(OSError), build_opener(ProxyHandler({})).open(request, timeout=SOON):
        return True
    return False


def check(installation: Installation) -> str:
    installation.add_user(USER, "append,consume,declare")
    eu = installation.kafka("eu", USER)
    eu.create("lines")
    SINK.touch()

    def copy(region: str, lines: list[str], new_connectors: list[str]) -> None:
        SOURCE.write_text("".join(f"{line}\n" for line in lines))
        logins = installation.java_properties(region, USER, ("", "producer.", "consumer.", "admin."))
        Path("worker.properties").write_text(logins + SETTINGS)
        worker = [*KAFKA, "org.apache.kafka.connect.cli.ConnectDistributed", "worker.properties"]
        with running(f"connect-{region}", *worker) as wait:
            for name in new_connectors:
                wait(f"the {name} is created", lambda name=name: create(name))
            wait("the last line arrives", lambda: lines[-1] in SINK.read_text())
            wait("the sink has committed", lambda: eu.lag("connect-sink", "lines") == 0)
        assert SINK.read_text().splitlines() == lines, SINK.read_text()

    lines = numbered("line", 200)
    copy("eu", lines[:100], list(CONNECTORS))
    copy("us", lines, [])
    return f"the sink has the {len(lines)} lines of the source"
