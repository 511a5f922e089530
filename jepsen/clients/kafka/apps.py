"""Whole applications: each keeps state in its topics, ends, and starts again in another region with an empty disk."""

import json
import os
import signal
import subprocess
import time
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from cluster import SOON, eventually
from confluent_kafka import KafkaException
from librdkafka import numbered, same, send, values

HERE = Path(__file__).parent
PYTHON = "apps/bin/python"
# These programs would take the CPU from other checks.
STAGE = "applications run"


@contextmanager
def running(name, *command, **variables):
    """Runs a program, and ends it in order. Yields a function that waits for something while the program lives."""
    log = Path(f"{name}.log")
    # The second start is much quicker with bytecode.
    variables["PYTHONDONTWRITEBYTECODE"] = ""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | variables)

    def wait(what, happened):
        def check():
            assert process.poll() is None, f"{name} has ended"
            # A topic may be half created.
            with suppress(KafkaException):
                return happened()

        return eventually(f"{name}: {what}", check, within=4 * SOON, pause=0.5)

    try:
        yield wait
        process.send_signal(signal.SIGTERM)
        process.wait(2 * SOON)
    except BaseException as failure:
        raise AssertionError(f"the log of {name} ends:\n{log.read_text()[-4000:]}") from failure
    finally:
        process.kill()
        process.wait()


def size(region, topic):
    return sum(region.ends(topic).values())


def quix_moves_to_another_region_and_counts_exactly(world):
    """Follows examples/quix/README.md."""
    yield STAGE
    eu, us, asia = world.regions

    def count(region):
        return running(
            f"quix-{region.name}", PYTHON, HERE / "../../../examples/quix/count.py", region.brokers, f"state-{region.name}"
        )

    world.category_topic("visit", numbered("visit", 300))
    with count(eu) as wait:
        wait("the first events are counted", lambda: size(eu, "totals") >= 300)
        asia.append("visit", numbered("while it stops", 100))
    us.anabranch("kafka", "move", "counter", "us")
    for category in ["totals", "changelog__counter~~visit~~default"]:
        eu.anabranch("homes", "move", category, "us")
    us.append("visit", numbered("later", 100))
    with count(us) as wait:
        wait("all events are counted", lambda: size(us, "totals") >= 500)
    events = Counter(message.key() for message in asia.messages("visit", 500))
    totals = [(message.key(), int(message.value())) for message in us.messages("totals", 500)]
    same(totals, [(key, nth + 1) for key, total in events.items() for nth in range(total)])
    return "500 events of three regions; each total comes once"


def faust_restores_its_windows(world):
    yield STAGE
    world.log_topic("clicks", world.eu, partitions=8)
    world.log_topic("click_counts", world.eu)
    now_ms = int(time.time() * 1000)
    clicks = [
        {"key": key, "value": f'"{key} {minute}"', "timestamp": now_ms - minute * 60_000}
        for key in "abc"
        for minute in [2, 1]
    ]

    def work(turn, region):
        worker = [HERE / "windows.py", f"--datadir=faust-{turn}", "worker", "--without-web", "--loglevel=info"]
        with running(f"faust-{region.name}", PYTHON, *worker, BROKER=region.brokers) as wait:
            # Faust clears its queues at the end of a restore, with the records that it has fetched meanwhile.
            wait("the table is restored", lambda: "Worker ready" in Path(f"faust-{region.name}.log").read_text())
            send(region.producer(), "clicks", clicks * 2)
            wait("the clicks are counted", lambda: size(region, "click_counts") >= 12 * turn)
            wait("the clicks are committed", lambda: region.lag("windows", "clicks") == 0)

    work(1, world.us)
    work(2, world.asia)
    expected = [f'"{key} {minute} {count}"' for key in "abc" for minute in [2, 1] for count in [1, 2, 3, 4]]
    same(values(world.eu.read("click_counts", 24)), expected)
    return "tumbling windows, in two regions"


def connect_goes_on_after_a_restart(world):
    yield STAGE
    topic = world.log_topic("connected", world.eu)
    java = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
    url = "http://127.0.0.1:21493"
    connector = {"connector.class": "FileStreamSource", "file": "lines.txt", "topic": topic}

    def rest(path, body=None):
        data = body and json.dumps(body).encode()
        request = Request(f"{url}/connectors/lines/{path}", data, {"Content-Type": "application/json"})
        request.method = "PUT" if body else "GET"
        with suppress(OSError), build_opener(ProxyHandler({})).open(request, timeout=SOON) as answer:
            return json.load(answer)

    def work(turn, region):
        lines = numbered("line", 10 * turn)
        end = Path("lines.txt").write_text("\n".join(lines) + "\n")
        Path("worker.properties").write_text(f"""
            bootstrap.servers={region.brokers}
            group.id=connect
            config.storage.topic=connect-configs
            offset.storage.topic=connect-offsets
            status.storage.topic=connect-status
            key.converter=org.apache.kafka.connect.storage.StringConverter
            value.converter=org.apache.kafka.connect.storage.StringConverter
            listeners={url}
            # These two only save time.
            plugin.discovery=service_load
            offset.flush.interval.ms=1000
        """)
        worker = ["-cp", "jars/*", "org.apache.kafka.connect.cli.ConnectDistributed", "worker.properties"]
        with running(f"connect-{region.name}", "java", *java, *worker) as wait:
            if turn == 1:
                wait("the connector is created", lambda: rest("config", connector))
            stored = {"offsets": [{"partition": {"filename": "lines.txt"}, "offset": {"position": end}}]}
            wait("the lines are copied", lambda: size(region, topic) >= len(lines) and rest("offsets") == stored)

    work(1, world.eu)
    work(2, world.us)
    assert values(world.us.read(topic, 20)) == numbered("line", 20)
    return "a distributed worker finds its connector and its offset in another region"


CHECKS = [connect_goes_on_after_a_restart, faust_restores_its_windows, quix_moves_to_another_region_and_counts_exactly]
