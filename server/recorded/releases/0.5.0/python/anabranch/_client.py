"""The client and its calls."""
import copy
import json
import math
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeVar, overload
import grpc
from . import _cursors, _json, _regions
from ._attempts import Attempts, refusal_of
from ._calls import Calls, Method
from ._classes import Classes
from ._conflicts import Conflicts
from ._errors import Refused, RegionsShort, Unknown
from ._health import Health
from ._member import HELD_MAX, Member
from ._nodes import Node, Nodes
from ._operations import Operations, Support, fit_one_call
from ._process import PerProcess
from ._query import TAG_PREFIX, Condition, EventQuery, texts, wire_condition, wire_query
from ._recorded import event_of
from ._session import Session
from ._states import StateCache
from ._types import Aggregate, Appended, Batch, ChangePage, Comparison, Delivery, Event, Expected, GivenUp, Login, NewEvent, Order, RetryKey, Tls
from ._update import Update, listed
from ._waits import blocking, finish, nested
from .v1 import aggregates_pb2, events_pb2, groups_pb2, residency_pb2, retention_pb2, timers_pb2, transactions_pb2, types_pb2
S = TypeVar('S')
_OMITTED: Any = object()
_ERASURE_WITHIN = 6

class Client:
    """Client of a region and its fallback regions. Threads and forked processes may share it. Times are in seconds.

    `endpoints` are nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, or does not answer
    within `attempt_timeout`, a call tries the next one. No attempt begins after `timeout`.

    `region` names that region. If it accepts no connection, or fails for `region_patience`, calls move to the
    `fallback_regions`, in their order. They return when the own region is healthy.

    A client cannot be pickled, so a spawned process makes its own.
    """

    def __init__(self, endpoints: Sequence[str], *, tls: Tls | None=None, login: Login | None=None, timeout: float=10, attempt_timeout: float=4, region: str='', fallback_regions: Mapping[str, Sequence[str]] | None=None, region_patience: float=3) -> None:
        own = Nodes(region, endpoints, tls, login)
        regions = _regions.connect(own, fallback_regions or {}, region_patience, tls, login)
        self._calls = Calls(regions, Session(), timeout, attempt_timeout)
        self._idle_producers: PerProcess[list[events_pb2.Producer]] = PerProcess(list)
        self._one_call = Support()

    def close(self) -> None:
        pass

    @blocking
    async def session_token(self) -> bytes:
        pass

    def with_session(self, token: bytes=b'') -> 'Client':
        pass

    @blocking
    async def give_up(self, cursor: bytes | None=None, *, missing: bool=False) -> GivenUp:
        pass

    def in_region(self, name: str) -> 'Client':
        pass

    @blocking
    async def append(self, events: Iterable[NewEvent], *, expect: Mapping[str, Expected] | None=None, condition: Condition | None=None, done: Delivery | None=None, regions: int=1, regions_within: float=5, first_sent_ago: float=0, timeout: float | None=None, expect_elsewhere: bool=False, retry_elsewhere: bool=False, own_rights_only: bool=False, fail_fast: bool=False) -> Appended:
        pass

    @blocking
    async def retry(self, key: RetryKey, *, retry_elsewhere: bool=False) -> Appended:
        pass

    @overload
    def update(self, stream: str, decide: Callable[[S], Iterable[NewEvent]], *, upcast: bool=False, cache: StateCache[S], **options: Any) -> Appended | None:
        pass

    @overload
    def update(self, stream: str | EventQuery, decide: Callable[[list[Event]], Iterable[NewEvent]], *, upcast: bool=False, strict: bool=False, **options: Any) -> Appended | None:
        pass

    def update(self, stream: str | EventQuery, decide: Callable[[Any], Iterable[NewEvent]], *, upcast: bool=False, strict: bool=False, cache: StateCache[Any] | None=None, **options: Any) -> Appended | None:
        pass

    @blocking
    async def prepare_transaction(self, name: str, events: Iterable[NewEvent], *, regions: int=1) -> bytes:
        pass

    @blocking
    async def commit(self, ticket: bytes) -> None:
        pass

    @blocking
    async def abort(self, ticket: bytes) -> None:
        pass

    def in_doubt(self, prefix: str='') -> Generator[transactions_pb2.Transaction, None, None]:
        pass

    def timers(self, stream: str='') -> Generator[timers_pb2.Timer, None, None]:
        pass

    def read(self, stream: str | EventQuery | None=_OMITTED, *, category: str | None=_OMITTED, types: Sequence[str]=(), order: Order='regional', from_revision: int | None=None, backwards: bool=False, limit: int=0, upcast: bool=False, with_conflicts: bool=False, payloads_required: bool | None=None) -> Generator[Event, None, None]:
        pass

    def read_with_cursor(self, stream: str | EventQuery, *, cursor: bytes | None=None, from_revision: int | None=None, limit: int=0, upcast: bool=False, payloads_required: bool | None=None, backwards: bool=False) -> tuple[list[Event], bytes]:
        pass

    def follow(self, stream: str | EventQuery | None=_OMITTED, *, category: str | None=_OMITTED, types: Sequence[str]=(), order: Order='regional', cursor: bytes | None=None, upcast: bool=False, with_conflicts: bool=False, with_health: bool=False, payloads_required: bool | None=None, from_end: bool=False) -> Generator[Batch, None, None]:
        pass

    @blocking
    async def save(self, name: str, cursor: bytes) -> None:
        pass

    @blocking
    async def savepoint(self, name: str) -> bytes:
        pass

    @blocking
    async def create_group(self, group: str, *, category: str='', regional: bool=False, timeout: float=30, attempts: int=10, home: str='', types: Sequence[str]=(), cursor: bytes | None=None, from_end: bool=False) -> None:
        pass

    def consume(self, group: str, handler: Callable[[Delivery], object], stop: threading.Event, *, upcast: bool=False, at_once: int=1) -> None:
        pass

    @blocking
    async def define(self, definition: Mapping[str, Any], *, force: bool=False) -> None:
        pass

    @blocking
    async def prepare(self, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes=b'') -> NewEvent:
        pass

    @blocking
    async def operate(self, /, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes=b'', **options: Any) -> Appended:
        pass

    @blocking
    async def aggregate(self, stream: str, *, final: bool=False, select: Iterable[str]=(), top: int=0) -> Aggregate:
        pass

    def watch(self, stream: str, *, select: Iterable[str]=(), top: int=0) -> Generator[Aggregate, None, None]:
        pass

    def query(self, category: str, where: Iterable[tuple[str, Comparison, Any]]=(), *, select: Iterable[str]=(), top: int=0) -> Generator[Aggregate, None, None]:
        pass

    @blocking
    async def changes(self, category: str, cursor: bytes=b'', *, limit: int=100, wait: float=0) -> ChangePage:
        pass

    @blocking
    async def delete(self, /, stream: str, **options: Any) -> Appended:
        pass

    @blocking
    async def tombstone(self, /, stream: str, **options: Any) -> Appended:
        pass

    @blocking
    async def truncate(self, stream: str, before: int) -> None:
        pass

    @blocking
    async def set_retention(self, *, stream: str | None=None, category: str | None=None, max_events: int | None=None, max_age: float | None=None, max_idle: float | None=None) -> None:
        pass

    @blocking
    async def retention(self) -> list[retention_pb2.RetentionRule]:
        pass

    @blocking
    async def forget(self, /, subject: str, **options: Any) -> Appended:
        pass

    @blocking
    async def erasure(self, subject: str) -> retention_pb2.ErasureResponse:
        pass

    @blocking
    async def set_residency(self, category: str, regions: Sequence[str], *, keep_existing: bool=False) -> None:
        pass

    @blocking
    async def remove_residency(self, category: str) -> None:
        pass

    @blocking
    async def residency(self) -> list[residency_pb2.ResidencyRule]:
        pass

    def conflicts(self) -> Conflicts:
        pass

    def homes(self) -> Classes:
        pass

    def classes(self) -> Classes:
        pass

    def _read(self, request: events_pb2.ReadRequest, payloads_required: bool | None, ends: list[bytes] | None=None) -> Generator[Event, None, None]:
        pass

    def _attempts(self, key: RetryKey, only: Nodes | None, timeout: float) -> Attempts:
        pass

    async def _send(self, key: RetryKey, tokens: list[bytes], timeout: float, attempts: Attempts) -> Appended:
        pass

    def _appended(self, answer: events_pb2.AppendResponse, tokens: list[bytes], attempts: Attempts) -> Appended:
        pass
_STEPS_OF_OPERATE = [Client.prepare, Client.append]

def _texts_of(operations: Iterable[Mapping[str, Any]]) -> list[str]:
    pass

def _reading(request: events_pb2.ReadRequest, attempts: Attempts, payloads_required: bool | None) -> Method:
    pass

def _is_checked_here(request: events_pb2.AppendRequest) -> bool:
    pass

def _ms(seconds: float) -> int:
    pass

def _expectation(stream: str, expected: Expected) -> events_pb2.Expectation:
    pass

def _selection(stream: str | EventQuery | None, category: str | None, types: Sequence[str], order: Order) -> events_pb2.ReadRequest:
    pass

def _new_event(new: NewEvent) -> events_pb2.NewEvent:
    pass

def _aggregate(wire: aggregates_pb2.Aggregate, token: bytes) -> Aggregate:
    pass
