"""Kafka Streams counts exactly once while a leader is killed, regions are cut off, and its local state is lost."""

import re
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event, Thread

from apps import running, size
from cluster import SOON
from confluent_kafka.admin import OffsetSpec
from installation import Installation
from jvm import KAFKA
from librdkafka import Region

USER = "counter"
PARTITIONS = 2
REPARTITION = "counter-pages-repartition"
# Longer than the 10 s after which Kafka Streams' transactions time out.
CUT_SECONDS = 12
SETTINGS = """
    application.id=counter
    processing.guarantee=exactly_once_v2
    state.dir=state
    # Without a cache, each input has one output.
    statestore.cache.max.bytes=0
    # The group waits this long for an instance that has crashed.
    session.timeout.ms=10000
    # This only saves time.
    repartition.purge.interval.ms=1000
"""


class Visitors:
    """Produces ten visits a second, until it is closed."""

    def __init__(self, region: Region) -> None:
        self._producer = region.producer()
        self._ended = Event()
        self._thread = Thread(target=self._produce)
        self._thread.start()

    def _produce(self) -> None:
        nth = 0
        while not self._ended.wait(0.1):
            nth += 1
            self._producer.produce("visits", key=f"visitor {nth}", value=f"page {nth % 7}")

    def close(self) -> None:
        self._ended.set()
        self._thread.join()
        assert self._producer.flush(SOON) == 0, "visits got no answer"


@contextmanager
def counter(installation: Installation, region: Region) -> Iterator[Callable[..., object]]:
    """Runs the application on an empty disk."""
    shutil.rmtree("state", ignore_errors=True)
    Path("count.properties").write_text(installation.java_properties(region.name, USER) + SETTINGS)
    with running(f"streams-{region.name}", *KAFKA, "Count", "count.properties") as wait:
        yield wait


def check(installation: Installation) -> str:
    installation.add_user(USER, "append,consume,declare,delete")
    eu, us, asia = (installation.kafka(region, USER) for region in installation.ports)
    for topic in ["visits", "totals"]:
        eu.create(topic, PARTITIONS)

    def counts_more(wait: Callable[..., object], when: str) -> None:
        goal = sum(wait("the input has an end", lambda: eu.ends("visits")).values()) + 10
        wait(f"it counts {when}", lambda: size(eu, "totals") >= goal)

    with closing(Visitors(eu)) as visitors:
        with counter(installation, eu) as wait:
            counts_more(wait, "at first")
            installation.kill_node("eu", installation.leader("eu"))
            # Our admin client would wait for the dead node, for as long as the others name it.
            installation.leader("eu")
            counts_more(wait, "with a new leader")
            installation.start("eu")
            with installation.links.cut("eu"):
                counts_more(wait, "in the home, which is cut off")
                assert size(us, "totals") < size(eu, "totals") - 5, "the cut has no effect"
            counts_more(wait, "after the home is back")

        with counter(installation, us) as wait:
            counts_more(wait, "in another region")
            restored = sum(map(int, re.findall(r"^restored (\d+)", Path("streams-us.log").read_text(), re.MULTILINE)))
            assert restored > 0, "the state has not come from the changelog"
            with installation.links.cut("us"):
                time.sleep(CUT_SECONDS)
            counts_more(wait, "after its region is back")
            visitors.close()
            inputs = size(eu, "visits")
            wait("all is counted", lambda: size(eu, "totals") >= inputs)
            for topic in ["visits", REPARTITION]:
                wait(f"{topic} is committed", lambda topic=topic: eu.lag("counter", topic) == 0)
            wait("old records are purged", lambda: all(eu.offsets(REPARTITION, OffsetSpec.earliest()).values()))

    visits = Counter(message.value() for message in asia.messages("visits", inputs))
    totals = defaultdict(list)
    for message in asia.messages("totals", inputs, isolation_level="read_committed"):
        totals[message.key()].append(int(message.value()))
    assert totals == {page: list(range(1, count + 1)) for page, count in visits.items()}, (visits, totals)
    return f"{inputs} inputs, each counted once; {restored} records restored"
