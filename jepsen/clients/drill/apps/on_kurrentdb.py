"""The shop and the bank on KurrentDB's client for Python. All their streams have a default home."""

import json
import time
from collections.abc import Callable
from functools import cache
from uuid import NAMESPACE_URL, uuid5

from kurrentdbclient import KurrentDBClient, NewEvent, StreamState
from kurrentdbclient.exceptions import (
    AbortedByServerError, AlreadyExistsError, CancelledByClientError, DeadlineExceededError, DiscoveryFailedError,
    NodeIsNotLeaderError, NotFoundError, ServiceUnavailableError, WrongCurrentVersionError,
)
from service import OUTPUTS, SETTINGS, Json, ReadModel, booked, note, sale, serve

# Errors after which any application of KurrentDB tries again. An append may have been written.
# The client cancels its other calls when it connects again.
PASSING = (
    ServiceUnavailableError, DeadlineExceededError, DiscoveryFailedError, NodeIsNotLeaderError, AbortedByServerError,
    CancelledByClientError,
)


@cache
def client(task: str) -> KurrentDBClient:
    """Returns the client of one task. Threads that share a client can fail while it connects again."""
    port = SETTINGS["regions"][0]["global" if task == "projection" else "api"]
    return KurrentDBClient(f"kurrentdb://{SETTINGS['user']}:{SETTINGS['password']}@localhost:{port}?tlsCAFile={SETTINGS['ca']}")


def append(task: str, stream: str, kind: str, data: Json, expected: int | StreamState) -> None:
    event = NewEvent(kind, json.dumps(data).encode(), id=uuid5(NAMESPACE_URL, f"{stream}/{data['id']}"))
    client(task).append_to_stream(stream, current_version=expected, events=event)


def answering(call: Callable[[Json], None]) -> Callable[[Json], Json]:
    def answer(request: Json) -> Json:
        try:
            call(request)
            return {"outcome": "done"}
        except WrongCurrentVersionError:
            return {"outcome": "refused"}
        except PASSING as error:
            note(error)
            return {"outcome": "unknown"}

    return answer


def order(request: Json) -> None:
    append("order", f"kurrentdborder-{request['id']}", "Placed", sale(request), StreamState.NO_STREAM)


def transfer(request: Json) -> None:
    try:
        history = client("transfer").get_stream("kurrentdbledger-1")
    except NotFoundError:
        history = ()
    # A recovered transfer was decided on other balances, so it does not count. Only its revision tells it here.
    ledger = [data for each in history if (data := json.loads(each.data))["revision"] == each.stream_position]
    expected = history[-1].stream_position if history else StreamState.NO_STREAM
    transferred = booked(request, ledger) | {"revision": len(history)}
    append("transfer", "kurrentdbledger-1", "Transferred", transferred, expected)


def issue(group: str, placed: Json) -> None:
    """Writes the output of an order. Each return of the event would count as a retry, and the eleventh would park it."""
    is_retry = False
    while True:
        try:
            # This protocol has no session. So only a read tells if the order was lost with the region meanwhile.
            if is_retry:
                client(f"output of {group}").get_stream(f"kurrentdborder-{placed['id']}")
            # An event can come twice. The id and the expected revision make the second append harmless.
            stream = f"kurrentdb{OUTPUTS[group]}-{placed['id']}"
            return append(f"output of {group}", stream, "Issued", placed, StreamState.NO_STREAM)
        except NotFoundError:
            return
        except PASSING as error:
            is_retry = True
            note(error)
            time.sleep(0.5)


def work(group: str) -> None:
    name = f"kurrentdb{group}"
    while True:
        try:
            try:
                client(group).create_subscription_to_stream(name, "$ce-kurrentdborder", resolve_links=True)
            except AlreadyExistsError:
                pass
            with client(group).read_subscription_to_stream(name, "$ce-kurrentdborder") as subscription:
                for event in subscription:
                    issue(group, json.loads(event.data))
                    subscription.ack(event)
        except PASSING as error:
            note(error)
            time.sleep(0.5)


def project() -> None:
    model = ReadModel()
    orders = {"filter_include": ["kurrentdborder-.*"], "filter_by_stream_name": True}
    while True:
        try:
            with client("projection").subscribe_to_all(commit_position=model.cursor, **orders) as subscription:
                for event in subscription:
                    model.rows.append(json.loads(event.data))
                    model.save(event.commit_position)
        except PASSING as error:
            note(error)
            time.sleep(0.5)


serve({call.__name__: answering(call) for call in (order, transfer)}, project, work)
