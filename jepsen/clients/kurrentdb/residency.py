"""KurrentDB's clients in a region that a residency rule excludes."""

from collections.abc import Callable
from functools import partial

from cluster import SOON, Cluster, eventually
from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import KurrentDBClientError

SECRET = b"\xffAda"


def append(client: KurrentDBClient, stream: str, kind: str, data: bytes) -> None:
    event = NewEvent(type=kind, data=data, metadata=b'{"by":1}', content_type="application/octet-stream")
    client.append_to_stream(stream, current_version=StreamState.ANY, events=[event], timeout=SOON)


def assert_refused(work: Callable[[], object]) -> None:
    try:
        work()
    except KurrentDBClientError as error:
        assert "holders: eu" in str(error), error
    else:
        raise AssertionError("it was not refused")


def check_reads(eu: KurrentDBClient, us: KurrentDBClient) -> None:
    (original,) = eu.get_stream("patient-1")
    assert original.data == SECRET
    for name in ["patient-1", "$ce-patient", "$et-Admitted", "ward-1"]:
        assert_refused(partial(us.get_stream, name, resolve_links=True))
    assert_refused(lambda: list(us.read_all(filter_include=["Admit.*"])))
    assert [event.type for event in us.read_all(filter_include=["Clean.*"])] == ["Cleaned"]


def check_subscriptions(eu: KurrentDBClient, us: KurrentDBClient) -> None:
    with us.read_subscription_to_all("others", timeout=SOON) as events:
        assert next(events).type == "Cleaned"
    for stream, before in [("$et-Admitted", []), ("ward-1", ["Opened"])]:
        with us.read_subscription_to_stream("care", stream, timeout=SOON) as events:
            for kind in before:
                event = next(events)
                assert event.type == kind, event
                events.ack(event)
            assert_refused(events.__next__)
        with eu.read_subscription_to_stream("care", stream, timeout=SOON) as events:
            event = next(events)
            assert (event.data, event.retry_count) == (SECRET, 0), event


def payloads_stay_with_their_holder(cluster: Cluster, eu: KurrentDBClient, us: KurrentDBClient) -> str:
    eventually("the rule is set", lambda: cluster.anabranch("eu", "residency", "set", "patient", "eu").returncode == 0)
    eu.create_subscription_to_all("others", from_end=True, filter_include=["Cleaned"])
    for stream in ["$et-Admitted", "ward-1"]:
        eu.create_subscription_to_stream("care", stream, resolve_links=True)
    append(eu, "patient-1", "Admitted", SECRET)
    append(eu, "ward-1", "Opened", b"")
    append(eu, "ward-1", "$>", b"0@patient-1")
    append(eu, "room-1", "Cleaned", b"")
    eventually("us has all", lambda: us.get_current_version("room-1") == 0)
    check_reads(eu, us)
    check_subscriptions(eu, us)
    assert_refused(lambda: append(us, "patient-2", "Admitted", SECRET))
    us.delete_stream("patient-1", current_version=0, timeout=SOON)
    return "reads and persistent subscriptions stop"
