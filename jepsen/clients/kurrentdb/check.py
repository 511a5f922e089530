"""Runs KurrentDB's clients against three regions, one of which dies. `scripts/kurrentdb.sh` installs them."""
import json
import os
import subprocess
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Barrier
from uuid import uuid4

import grpc
from cluster import SOON, Cluster, Regions, eventually
from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import KurrentDBClientError, NotFoundError, WrongCurrentVersionError
from kurrentdbclient.protos.v1.gossip_pb2_grpc import GossipStub
from kurrentdbclient.protos.v1.shared_pb2 import Empty
from residency import payloads_stay_with_their_holder

RACES = 1_000
HERE = Path(__file__).parent


def append(client, stream, expected=StreamState.ANY, count=1):
    events = [NewEvent(type="Happened", data=b"{}") for _ in range(count)]
    return client.append_to_stream(stream, current_version=expected, events=events, timeout=SOON)


def ids(events):
    return [event.id for event in events]


def shown(client, stream):
    try:
        return ids(client.get_stream(stream))
    except NotFoundError:
        return []


def at_once(*works):
    """Returns the results of works that begin at the same moment."""
    start = Barrier(len(works))
    with ThreadPoolExecutor(len(works)) as threads:
        return list(threads.map(lambda work: (start.wait(), work())[1], works))


def settle(clients):
    """Waits until all regions hold everything that any of them holds now."""
    streams = [f"settle-{uuid4()}" for _ in clients]
    for client, stream in zip(clients, streams):
        append(client, stream)
    eventually("the regions agree", lambda: all(shown(client, one) for client in clients for one in streams))


def winners(clients, stream):
    """Returns how many of the clients create a stream at once."""

    def create(client):
        try:
            return bool(append(client, stream, StreamState.NO_STREAM))
        except WrongCurrentVersionError:
            assert shown(client, stream), "the loser must find the event of the winner"
            return False

    return sum(at_once(*(lambda client=client: create(client) for client in clients)))


def settings_are_the_same_for_all(us, asia):
    streams = [f"limited-{nth}" for nth in range(20)]
    for stream in streams:
        at_once(lambda: append(us, stream, count=3), lambda: append(asia, stream, count=3))
        limit = lambda client, most: client.set_stream_metadata(stream, metadata={"$maxCount": most, "by": most})
        at_once(lambda: limit(us, 2), lambda: limit(asia, 4))
    settle([us, asia])
    for stream in streams:
        settings = us.get_stream_metadata(stream)[0]
        assert settings == asia.get_stream_metadata(stream)[0] and settings["$maxCount"] == settings["by"], stream
        # Only a leader that knew the lower limit alone, for a moment, can have deleted more.
        eventually(f"{stream} is equal", lambda: set(shown(us, stream)) == set(shown(asia, stream)))
        assert 2 <= len(shown(us, stream)) <= settings["$maxCount"], stream
    return f"{len(streams)} streams got two limits at once"


def ledger(client, **where):
    return list(client.read_all(filter_include=["ledger-.*"], filter_by_stream_name=True, **where))


def a_position_means_one_place(read_there, here, exact):
    """Takes places of another region's order to this one. Nothing may be skipped."""
    repeated = []
    for nth in range(0, len(read_there), 7):
        handled = set(ids(read_there[:nth]))
        rest = ids(ledger(here, commit_position=read_there[nth].commit_position))
        assert set(ids(read_there[nth:])) <= set(rest), f"events after number {nth} were skipped"
        repeated.append(len(handled.intersection(rest)))
    assert max(repeated) <= (0 if exact else len(read_there) // 4), repeated
    return f"{len(repeated)} moves, at most {max(repeated)} events repeated"


def the_global_order_has_equal_positions(cluster, count):
    def read(region):
        with KurrentDBClient(cluster.global_address(region)) as client:
            events = eventually("all is final", lambda: (events := ledger(client)) and len(events) == count and events)
            assert ledger(client, commit_position=events[9].commit_position) == events[9:]
            return [(event.commit_position, event.id) for event in events]

    assert read("eu") == read("us") == read("asia")
    return f"{count} events"


def what_cannot_be_honest_is_refused(client):
    for call, words in [
        (lambda: list(client.read_all(commit_position=12_345)), "not given out by Anabranch"),
        (lambda: client.create_projection(name="mine", query="fromAll()"), "no custom projections"),
        (lambda: append(client, "$settings"), "belongs to the store"),
    ]:
        try:
            call()
        except KurrentDBClientError as error:
            assert words in str(error), error
        else:
            raise AssertionError(f"not refused: {words}")
    return "three calls"


def tags_are_metadata(cluster, client):
    def write(metadata):
        event = NewEvent(type="Loaded", data=b"{}", metadata=metadata)
        client.append_to_stream("van-1", current_version=StreamState.ANY, events=[event], timeout=SOON)

    sent = b'{"$tag:van:1": "",  "$tag:by": 1, "\\u0024tag:depot": ""}'
    write(sent)
    for wrong in [b'{"$tag:": ""}', b'{"$tag:van:1": "", "by": NaN}']:
        try:
            write(wrong)
        except KurrentDBClientError as error:
            assert "tag" in str(error), error
        else:
            raise AssertionError(f"not refused: {wrong}")
    found = eventually("a query finds it", lambda: cluster.must("us", "read", "--tag", "van:1", "--json"))
    assert json.loads(found)["tags"] == ["depot", "van:1"], found
    cluster.must("us", "append", "van-1", "Left", "--tag", "road")
    eventually("both are there", lambda: len(shown(client, "van-1")) == 2)
    assert [event.metadata for event in client.get_stream("van-1")] == [sent, b'{"$tag:road":""}']
    return "in both directions"


def expected_revisions_hold(us, asia):
    with ThreadPoolExecutor(4) as threads:
        won = list(threads.map(lambda _: winners([us, asia], str(uuid4())), range(RACES)))
    assert set(won) == {1}, f"{won.count(2)} races had two winners, {won.count(0)} none"
    return f"{RACES} races, each with one winner"


def strangers_learn_only_the_leader(cluster):
    credentials = grpc.ssl_channel_credentials((cluster.folder / "ca.pem").read_bytes())
    leader = cluster.ports["eu"][cluster.leader("eu") - 1]
    for port in cluster.ports["eu"]:
        with grpc.secure_channel(f"localhost:{port}", credentials) as channel:
            read = GossipStub(channel).Read
            assert {member.http_end_point.port for member in read(Empty(), timeout=SOON).members} == {port, leader}
            append = channel.stream_unary("/event_store.client.streams.Streams/Append")
            wrong = [("authorization", "Basic " + b64encode(b"ada:wrong").decode())]
            for refused in [append.future(iter([b""]), timeout=SOON), read.future(Empty(), timeout=SOON, metadata=wrong)]:
                assert refused.code() == grpc.StatusCode.UNAUTHENTICATED, refused
    return "and may not append"


def order_service(cluster):
    command = ["node", "orders.mjs", *map(cluster.address, cluster.ports)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as service:
        try:
            assert service.stdout.readline() == "kill\n"
            cluster.kill("asia")
            said, _ = service.communicate("done\n", timeout=2 * SOON)
        finally:
            service.kill()
    assert service.returncode == 0
    return said.strip()


def run(*command, **variables):
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=5 * SOON)
    assert done.returncode == 0, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split()[-10:])


def rust_crate(suite, cluster):
    with Regions("open", first=21220, sizes={"eu": 1, "us": 1}) as unguarded:
        unguarded.start(*unguarded.ports)
        unguarded.must("us", "append", "settle-1", "Settled", "--regions=2", "--within=60")
        unguarded.must("us", "homes", "declare", "*", "eu", f"--wait={SOON}")
        return run(suite, f"kurrentdb://127.0.0.1:{unguarded.ports['us'][0]}?tls=false", cluster.address("us"))


def step(work, *args, name=None, **named):
    began = time.monotonic()
    said = work(*args, **named)
    print(f"ok {time.monotonic() - began:5.1f} s  {name or work.__name__.replace('_', ' ')}: {said}", flush=True)


def write_ledger(clients):
    at_once(*(lambda client=client: [append(client, f"ledger-{nth % 3}") for nth in range(60)] for client in clients))
    settle(clients)


def main(rust_suite=None):
    with Cluster() as cluster, ExitStack() as stack:
        cluster.start(*cluster.ports)
        cluster.accept_conflicts()
        cluster.add_user()
        logins = ["node", "--no-deprecation", "logins.mjs", cluster.address("eu"), str(cluster.leader("eu"))]
        step(run, *logins, name="log-ins and discovery")
        step(strangers_learn_only_the_leader, cluster)
        clients = eu, us, asia = [stack.enter_context(KurrentDBClient(cluster.address(region))) for region in cluster.ports]
        write_ledger(clients)
        step(a_position_means_one_place, ledger(asia), us, exact=False, name="positions with three writers")
        step(the_global_order_has_equal_positions, cluster, 180)
        step(settings_are_the_same_for_all, us, asia)
        step(what_cannot_be_honest_is_refused, us)
        step(tags_are_metadata, cluster, us)

        cluster.must("us", "homes", "declare", "*", "eu", f"--wait={SOON}")
        step(expected_revisions_hold, us, asia)
        contract = [sys.executable, HERE / "contract.py"]
        step(run, *contract, KURRENTDB_URI=cluster.address("asia"), name="eventsourcing, in asia")
        write_ledger(clients)
        read_in_asia = ledger(asia)[180:]

        step(order_service, cluster)
        step(a_position_means_one_place, read_in_asia, us, exact=True, name="positions of the dead region")
        if rust_suite:
            step(rust_crate, rust_suite, cluster, name="the Rust crate, in us")
        step(run, "node", "doubles.mjs", cluster.address("us"), name="positions as doubles")

        cluster.start("asia")
        step(payloads_stay_with_their_holder, cluster, eu, us)
        cluster.must("eu", "verify", f"--wait={SOON}")
        print("asia is back, and the regions agree")


if __name__ == "__main__":
    main(*sys.argv[1:])
