"""Connections to the nodes of one region."""
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import grpc

from ._shared import Shared
from ._types import Login, Tls, _Password
from .v1.aggregates_pb2 import OperateManyRequest
from .v1.aggregates_pb2_grpc import AggregatesStub
from .v1.classes_pb2_grpc import ClassesStub
from .v1.cluster_pb2_grpc import ClusterStub
from .v1.conflicts_pb2_grpc import ConflictsStub
from .v1.events_pb2 import AppendManyRequest
from .v1.events_pb2_grpc import EventsStub
from .v1.groups_pb2_grpc import GroupsStub
from .v1.residency_pb2_grpc import ResidencyStub
from .v1.retention_pb2_grpc import RetentionStub
from .v1.timers_pb2_grpc import TimersStub
from .v1.transactions_pb2_grpc import TransactionsStub
from .v1.workers_pb2_grpc import WorkersStub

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


class Node:
    """Connection to one node. It opens with the first call."""

    def __init__(self, endpoint: str, tls: Tls | None, login: Login | None) -> None:
        scheme, _, address = endpoint.rstrip("/").partition("://")
        if scheme == "https":
            tls = tls or Tls()
            credentials = grpc.ssl_channel_credentials(system_roots() if tls.ca is None else tls.ca, tls.key, tls.cert)
            self.channel = grpc.secure_channel(address, credentials, OPTIONS)
        elif scheme == "http" and not tls and not login:
            self.channel = grpc.insecure_channel(address, OPTIONS)
        else:
            raise ValueError(f"{endpoint} must begin with https://, or with http:// if there is no tls and no login")
        self.events = EventsStub(self.channel)
        self.aggregates = AggregatesStub(self.channel)
        self.groups = GroupsStub(self.channel)
        self.transactions = TransactionsStub(self.channel)
        self.timers = TimersStub(self.channel)
        self.cluster = ClusterStub(self.channel)
        self.classes = ClassesStub(self.channel)
        self.conflicts = ConflictsStub(self.channel)
        self.residency = ResidencyStub(self.channel)
        self.retention = RetentionStub(self.channel)
        self.workers = WorkersStub(self.channel)
        self.events.Append = Shared(self.events.Append, self.events.AppendMany, lambda one: AppendManyRequest(append=one))
        self.aggregates.Operate = Shared(
            self.aggregates.Operate, self.aggregates.OperateMany, lambda one: OperateManyRequest(operate=one)
        )
        stubs = [each for each in vars(self).values() if each is not self.channel]
        # gRPC's own credentials for calls would start a thread for each call.
        for stub in stubs if login else ():
            vars(stub).update({name: LoggedIn(method, login) for name, method in vars(stub).items()})
        # It needs no log-in and no disk, so a busy node answers it too.
        self.health_check = self.channel.unary_unary("/grpc.health.v1.Health/Check")
        self.region: str | None = None  # the node's own answer, once it was asked


def system_roots() -> bytes | None:
    """Returns the authorities that the system trusts. With None, gRPC uses its own list or its variable."""
    file = ssl.get_default_verify_paths().cafile
    return Path(file).read_bytes() if file and "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH" not in os.environ else None


class LoggedIn:
    """Method of a stub that sends a password or a token."""

    def __init__(self, method: Any, login: Login) -> None:
        self._method = method
        self._login = login
        self.may_block = not isinstance(login, _Password)

    def __call__(self, request: Any, **options: Any) -> Any:
        return self._method(request, **self._with_login(**options))

    def future(self, request: Any, **options: Any) -> Any:
        return self._method.future(request, **self._with_login(**options))

    def _with_login(self, metadata: Sequence[Any] = (), **options: Any) -> dict[str, Any]:
        return {"metadata": [*metadata, ("authorization", self._login.authorization())], **options}


class Nodes:
    """Nodes of one region. Calls go to the same node until it fails."""

    def __init__(self, name: str, endpoints: Sequence[str], tls: Tls | None, login: Login | None) -> None:
        if not endpoints or isinstance(endpoints, str):
            raise ValueError("endpoints must be a list of at least one address")
        self.name = name
        self.endpoints = tuple(endpoints)
        self.all = [Node(endpoint, tls, login) for endpoint in endpoints]
        self.current = self.all[0]
        # Regions that the nodes have named, in the order of their answers. Only the first one gets writes.
        self.named: list[str] = []

    def __reduce__(self) -> NoReturn:
        raise TypeError("connections cannot be pickled or copied; make a new Client, and pass it the session token")
