"""The client and its calls."""
import copy
import json
import math
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any
from uuid import UUID
import grpc
from ._errors import RegionsShort
from ._member import Member
from ._nodes import Attempts, Node, Nodes, refusal_of
from ._session import Session
from ._types import Aggregate, Appended, Batch, Comparison, Delivery, Event, Expected, Login, NewEvent, Order, RetryKey, Tls
from .v1 import aggregates_pb2, events_pb2, groups_pb2, transactions_pb2
Method = Callable[[Node], Any]

class Client:
    """Client of one region. Threads may share it. All times are in seconds.

    `endpoints` are nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, or does not answer
    within `attempt_timeout`, a call tries the next one. No attempt begins after `timeout`.
    """

    def __init__(self, endpoints: Sequence[str], *, tls: Tls | None=None, login: Login | None=None, timeout: float=10, attempt_timeout: float=4) -> None:
        self._nodes = Nodes(endpoints, tls, login)
        self._timeout = timeout
        self._attempt_timeout = attempt_timeout
        self._session = Session()
        self._idle_producers: list[events_pb2.Producer] = []

    def close(self) -> None:
        pass

    def session_token(self) -> bytes:
        pass

    def with_session(self, token: bytes=b'') -> 'Client':
        pass

    def append(self, events: Iterable[NewEvent], *, expect: Mapping[str, Expected] | None=None, done: Delivery | None=None, regions: int=1, regions_within: float=5, first_sent_ago: float=0, timeout: float | None=None) -> Appended:
        pass

    def retry(self, key: RetryKey) -> Appended:
        pass

    def prepare_transaction(self, name: str, events: Iterable[NewEvent]) -> bytes:
        pass

    def commit(self, ticket: bytes) -> None:
        pass

    def abort(self, ticket: bytes) -> None:
        pass

    def in_doubt(self, prefix: str='') -> Generator[transactions_pb2.Transaction, None, None]:
        pass

    def read(self, stream: str | None=None, *, category: str | None=None, types: Sequence[str]=(), order: Order='regional', from_revision: int | None=None, backwards: bool=False, limit: int=0, upcast: bool=False) -> Generator[Event, None, None]:
        pass

    def follow(self, stream: str | None=None, *, category: str | None=None, types: Sequence[str]=(), order: Order='regional', cursor: bytes | None=None, upcast: bool=False) -> Generator[Batch, None, None]:
        pass

    def save(self, name: str, cursor: bytes) -> None:
        pass

    def savepoint(self, name: str) -> bytes:
        pass

    def create_group(self, group: str, *, category: str='', regional: bool=False, timeout: float=30, attempts: int=10) -> None:
        pass

    def consume(self, group: str, handler: Callable[[Delivery], object], stop: threading.Event, *, upcast: bool=False) -> None:
        pass

    def define(self, definition: Mapping[str, Any]) -> None:
        pass

    def prepare(self, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes=b'') -> NewEvent:
        pass

    def aggregate(self, stream: str, *, final: bool=False) -> Aggregate:
        pass

    def watch(self, stream: str) -> Generator[Aggregate, None, None]:
        pass

    def query(self, category: str, where: Iterable[tuple[str, Comparison, Any]]=()) -> Generator[Aggregate, None, None]:
        pass

    def _tokens(self) -> list[bytes]:
        pass

    def _combine(self, tokens: bytes) -> bytes:
        pass

    def _send(self, key: RetryKey, tokens: list[bytes], timeout: float, *, in_doubt: bool) -> Appended:
        pass

    def _appended(self, answer: events_pb2.AppendResponse, tokens: list[bytes]) -> Appended:
        pass

    def _call(self, method: Method, request: Any, *, writes: bool=False) -> Any:
        pass

    def _ask(self, method: Method, request: Any, *, writes: bool=False) -> tuple[Any, list[bytes]]:
        pass

    def _stream(self, method: Method, request: Any, *, endless: bool=False) -> Generator[Any, None, None]:
        pass

def _ms(seconds: float) -> int:
    pass

def _expectation(stream: str, expected: Expected) -> events_pb2.Expectation:
    pass

def _selection(stream: str | None, category: str | None, types: Sequence[str], order: Order) -> events_pb2.ReadRequest:
    pass

def _new_event(new: NewEvent) -> events_pb2.NewEvent:
    pass

def _event(wire: events_pb2.RecordedEvent) -> Event:
    pass

def _aggregate(wire: aggregates_pb2.Aggregate, token: bytes) -> Aggregate:
    pass
