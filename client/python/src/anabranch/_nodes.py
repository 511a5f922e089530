"""Connections to the nodes of one region, and the decisions after a failed attempt.

The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
answer may still be on its way. After such an attempt, a write either succeeds or is unknown.
"""
import random
import time
from collections.abc import Callable, Sequence
from typing import NoReturn

import grpc
from google.rpc.status_pb2 import Status
from grpc import StatusCode as Code

from ._errors import Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Refused, Unavailable, Unknown
from ._types import Login, RetryKey, Tls
from .v1.aggregates_pb2_grpc import AggregatesStub
from .v1.events_pb2 import Refusal
from .v1.events_pb2_grpc import EventsStub
from .v1.groups_pb2_grpc import GroupsStub
from .v1.transactions_pb2_grpc import TransactionsStub

OPTIONS = [
    ("grpc.max_receive_message_length", 64 << 20),
    # Pings end a read whose node has become silent.
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    # Despite its name, this is the time limit for connecting.
    ("grpc.min_reconnect_backoff_ms", 3000),
    ("grpc.max_reconnect_backoff_ms", 1000),
]
# Codes that mean a refusal even without details. A proxy can send the others after the node has written.
REFUSING = {
    Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
    Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
}
# Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe.
NEVER_SENT = ("failed to connect to all addresses", "errors resolving")


class Node:
    """Connection to one node. It opens with the first call."""

    def __init__(self, endpoint: str, tls: Tls | None, login: Login | None) -> None:
        scheme, _, address = endpoint.rstrip("/").partition("://")
        if scheme == "https":
            tls = tls or Tls()
            credentials = grpc.ssl_channel_credentials(tls.ca, tls.key, tls.cert)
            self.channel = grpc.secure_channel(address, credentials, OPTIONS)
        elif scheme == "http" and not tls and not login:
            self.channel = grpc.insecure_channel(address, OPTIONS)
        else:
            raise ValueError(f"{endpoint} must begin with https://, or with http:// if there is no tls and no login")
        self.events = EventsStub(self.channel)
        self.aggregates = AggregatesStub(self.channel)
        self.groups = GroupsStub(self.channel)
        self.transactions = TransactionsStub(self.channel)
        # gRPC's own credentials for calls would start a thread for each call.
        for stub in (self.events, self.aggregates, self.groups, self.transactions) if login else ():
            vars(stub).update({name: logged_in(method, login) for name, method in vars(stub).items()})


def logged_in(method: Callable, login: Login) -> Callable:
    return lambda *args, metadata=(), **options: method(
        *args, metadata=[*metadata, ("authorization", login.authorization())], **options
    )


class Nodes:
    """Nodes of one region. Calls go to the same node until it fails."""

    def __init__(self, endpoints: Sequence[str], tls: Tls | None, login: Login | None) -> None:
        if not endpoints or isinstance(endpoints, str):
            raise ValueError("endpoints must be a list of at least one address")
        self.endpoints = tuple(endpoints)
        self.all = [Node(endpoint, tls, login) for endpoint in endpoints]
        self.current = self.all[0]

    def __reduce__(self) -> NoReturn:
        raise TypeError("connections cannot be pickled or copied; make a new Client, and pass it the session token")


def refusal_of(error: grpc.RpcError) -> Refusal:
    """Returns the details of a failed call. They are empty if the server sent none."""
    refusal = Refusal()
    for key, value in error.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            for detail in Status.FromString(value).details:
                detail.Unpack(refusal)
    return refusal


class Attempts:
    """Attempts of one call. `node` is the node to ask next."""

    def __init__(self, nodes: Nodes, timeout: float, *, writes: bool = False, key: RetryKey | None = None) -> None:
        self.node = nodes.current
        self.in_doubt = False  # true once an attempt may have written
        self._nodes = nodes
        self._writes = writes
        self._key = key
        self._timeout = timeout
        self.restart()

    def restart(self) -> None:
        """Forgets the failures so far, and starts the time limit again."""
        self._deadline = time.monotonic() + self._timeout
        self._failures = 0

    def failed(self, error: grpc.RpcError) -> None:
        """Waits until the next attempt is due, or raises the error of the whole call."""
        refusal = refusal_of(error)
        reason = refusal.WhichOneof("reason")
        message = error.details() or error.code().name
        if reason == "forgotten":
            raise Forgotten(message) from None
        if reason == "unknown" or (reason is None and error.code() not in REFUSING):
            self.in_doubt |= self._writes and not message.startswith(NEVER_SENT)
        elif error.code() not in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
            other = NoDefinition if error.code() == Code.NOT_FOUND else Refused
            kind = {"wrong_revisions": Conflict, "invalid": Invalid, "group": GroupRefused}.get(reason, other)
            raise self._outcome(kind(message, refusal)) from None
        # Waiting does not repair damaged data, so each node is asked only once.
        if error.code() == Code.DATA_LOSS and self._failures + 1 >= len(self._nodes.all):
            raise self._outcome(Refused(message)) from None
        self.move_on(message, refusal)

    def move_on(self, message: str, refusal: Refusal) -> None:
        """Chooses the next node and waits. Raises the error of the whole call if no time is left."""
        nodes = self._nodes.all
        self.node = self._nodes.current = nodes[(nodes.index(self.node) + 1) % len(nodes)]
        backoff = 0.01 * 2 ** min(self._failures, 6)
        pause = max(backoff, refusal.overload.retry_after_ms / 1000) * random.uniform(1, 1.5)
        self._failures += 1
        if time.monotonic() + pause >= self._deadline:
            raise self._outcome(Unavailable(message, refusal)) from None
        time.sleep(pause)

    def _outcome(self, refused: Refused) -> Refused | Unknown:
        if self.in_doubt:
            return Unknown(f"an attempt was not answered; the last failure: {refused}", self._key)
        return refused
