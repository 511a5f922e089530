"""Sends requests with the session, to as many nodes and regions as necessary."""
import threading
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import grpc

from . import _cancel, _threads
from ._attempts import Attempts, refusal_of
from ._dots import LostEvents, lost_of
from ._errors import AnabranchError, Refused, Unavailable
from ._health import is_healthy
from ._nodes import Node, Nodes
from ._regions import Regions
from ._session import Session
from ._types import GivenUp
from ._waits import Wait, finish
from .v1.events_pb2 import GiveUpRequest, ReadRequest
from .v1.residency_pb2 import ListResidencyRequest

Method = Callable[[Node], Any]
# Time between two checks of the own region, and so the longest time that it may be behind when the client returns.
CHECK_EVERY = 2
# Field that a node names when it refuses a token of another installation.
FOREIGN = "session_token.installation"
# Time after which the check of a cookie begins no new attempt.
COOKIE_CHECK_WITHIN = 1


@dataclass(frozen=True)
class Calls:
    """Without `attempts`, a request counts as a read that any region may answer."""

    regions: Regions
    session: Session
    timeout: float
    attempt_timeout: float
    is_side_session: bool = False  # true for a client from `with_session`

    def attempts(self, *, only: Nodes | None = None, writes: bool = False, timeout: float | None = None) -> Attempts:
        """Begins a call."""
        self._check_own_region()
        attempts = Attempts(self.regions, self.timeout if timeout is None else timeout, only=only, writes=writes)
        attempts.is_side_session = self.is_side_session
        return attempts

    async def tokens(self) -> list[bytes]:
        first, *more = self.session.parts()
        if not more:
            return first
        combined = partial(self.session.tokens, self._combine)
        return await Wait(combined, partial(_threads.run, combined, self.session.combiner))

    async def check_cookies(self) -> None:
        """Drops the cookies of other installations, unless a node has already accepted the session."""
        cookies = self.session.unchecked
        if len(cookies) < 2 or await self._is_foreign(b"".join(cookies)):
            await self._drop_foreign()

    async def failed(self, error: grpc.RpcError, attempts: Attempts, sent: list[bytes]) -> list[bytes]:
        """Does as `Attempts.failed`, and returns the tokens for the next attempt. They lack any foreign cookie."""
        if self.session.has_cookies and refusal_of(error).invalid.field == FOREIGN:
            await self._drop_foreign()
            tokens = await self.tokens()
            if tokens != sent:
                return tokens
            if self.session.unchecked:
                await attempts.move_on(Unavailable("no node has told which cookie is of another installation"))
                return sent
        await attempts.failed(error)
        return sent

    async def write(self, method: Method, request: Any, **options: Any) -> Any:
        """Makes a change in any region."""
        return await self.call(method, request, self.attempts(writes=True), **options)

    async def decide(self, request: Any) -> None:
        """Commits or aborts. Prepared events that the region lacks concern one transaction, so the call stays."""
        attempts = self.attempts(writes=True)
        attempts.waits_if_behind = True
        await self.call(lambda node: node.transactions.Decide, request, attempts)

    async def write_here(self, method: Method, request: Any) -> Any:
        """Makes a change in the own region."""
        return await self.call(method, request, self.attempts(only=self.regions.own, writes=True))

    async def call(self, method: Method, request: Any, attempts: Attempts | None = None, **options: Any) -> Any:
        """Returns the answer to a request, and adds its token to the session."""
        answer, tokens = await self.ask(method, request, attempts, **options)
        self.session.add(answer.session_token, tokens)
        return answer

    async def ask(
        self, method: Method, request: Any, attempts: Attempts | None = None, **options: Any
    ) -> tuple[Any, list[bytes]]:
        """Returns the answer to a request, and the session tokens that were sent with it."""
        tokens = await self.tokens()
        return await self._repeat(method, request, tokens, attempts or self.attempts(), **options)

    async def give_up(self, cursor: bytes | None, missing: bool) -> GivenUp:
        """Removes lost events from the session and a cursor. It combines no tokens, since that needs their events."""
        lost: list[LostEvents] = []
        await self.check_cookies()
        for part in self.session.parts():
            request = GiveUpRequest(cursor=cursor, missing=missing)
            answer, tokens = await self._repeat(lambda node: node.events.GiveUp, request, part, self.attempts())
            self.session.replace(tokens, answer.session_token)
            cursor = answer.cursor if cursor else cursor
            lost += map(lost_of, answer.lost)
        if lost:
            self.session.gave_up_at = time.monotonic()
        # Several requests may name the same first event, each with its own last one.
        longest = {replace(each, last=0): each for each in sorted(lost, key=lambda each: each.last)}
        return GivenUp(cursor, list(longest.values()))

    async def _repeat(
        self, method: Method, request: Any, tokens: list[bytes], attempts: Attempts, **options: Any
    ) -> tuple[Any, list[bytes]]:
        attempts.restart()
        first_sent = time.monotonic()
        while True:
            if hasattr(request, "session_token"):
                request.session_token = b"".join(tokens)
            if attempts.in_doubt and hasattr(request, "first_sent_ms_ago"):
                request.first_sent_ms_ago = int((time.monotonic() - first_sent) * 1000) + 1
            try:
                answer = await attempts.send(method, request, self.attempt_timeout, **options)
                attempts.answered()
                return answer, tokens
            except grpc.RpcError as error:
                tokens = await self.failed(error, attempts, tokens)

    def pages(self, method: Method, request: Any) -> Generator[Any, None, None]:
        """Yields each page of a list."""
        while True:
            page, _ = finish(self.ask(method, request))
            yield page
            if not page.next:
                return
            request.after = page.next

    def stream(
        self, method: Method, request: Any, attempts: Attempts, *, endless: bool = False, gaps: bool = False
    ) -> Generator[Any, None, None]:
        """Yields answers. After a failure it sends `request` again, so the caller must keep its place there.

        With `gaps`, it also yields None after each failure.
        """
        tokens = finish(self.tokens())
        attempts.restart()
        while True:
            request.session_token = b"".join(tokens)
            call = method(attempts.node)(request)
            has_returned = False
            try:
                _cancel.check(call)
                if len(self.regions.all) > 1:
                    with attempts.watching(call):
                        self._await_acceptance(call)
                for answer in _counted(call, attempts):
                    if tokens != [answer.session_token]:
                        self.session.add(answer.session_token, tokens)
                        tokens = [answer.session_token]
                    yield answer
                    if endless:
                        self._check_own_region()
                        if has_returned := attempts.follow_client():
                            break
                if not endless:
                    return
                if has_returned:
                    continue
                finish(attempts.move_on(Unavailable("the node ended the call")))
            except grpc.RpcError as error:
                tokens = finish(self.failed(error, attempts, tokens))
            finally:
                call.cancel()
            if gaps:
                yield None

    def _await_acceptance(self, call: Any) -> None:
        """Cancels a call to a silent node. Pings would notice it only when no time is left for another one."""
        timer = threading.Timer(min(self.attempt_timeout, threading.TIMEOUT_MAX), call.cancel)
        timer.start()
        try:
            call.initial_metadata()
        finally:
            timer.cancel()
        if call.cancelled():
            raise call

    def _combine(self, tokens: bytes, only: Nodes | None = None) -> bytes:
        """Returns one token that covers several. A subscription at the end answers with one at once."""
        request = ReadRequest(all={}, end={}, follow=True)
        calls = replace(self, session=Session(tokens))
        return next(calls.stream(lambda node: node.events.Read, request, self.attempts(only=only))).session_token

    async def _drop_foreign(self) -> None:
        self.session.drop_cookies([each for each in self.session.unchecked if await self._is_foreign(each)])

    async def _is_foreign(self, token: bytes) -> bool:
        """Returns true if a node refuses a token as that of another installation. After other failures, it is false."""
        calls = replace(self, session=Session(token), timeout=COOKIE_CHECK_WITHIN)
        try:
            # This call is cheap, and needs no permission.
            await calls.ask(lambda node: node.residency.List, ListResidencyRequest())
        except Refused as refused:
            return refused.refusal.invalid.field == FOREIGN
        return False

    def _check_own_region(self) -> None:
        """Lets a client that has moved find out if it can return, without putting a call at risk."""
        if self.regions.present is not self.regions.own and self.regions.checking.get().acquire(blocking=False):
            threading.Thread(target=self._return_if_healthy, daemon=True).start()

    def _return_if_healthy(self) -> None:
        own = self.regions.own
        try:
            # A closed connection raises ValueError.
            with suppress(AnabranchError, ValueError):
                seen = b"".join(finish(self.tokens()))
                time.sleep(CHECK_EVERY)
                # Only a node that holds the session answers this.
                self._combine(seen, own)
                if is_healthy(own.current, self.attempt_timeout):
                    self.regions.present = own
        finally:
            self.regions.checking.get().release()


def _counted(call: Any, attempts: Attempts) -> Generator[Any, None, None]:
    """Yields the answers of one attempt. If there were any, the time limits begin anew at its end."""
    answered = False
    try:
        while True:
            with attempts.watching(call):
                answer = next(call, None)
            if answer is None:
                return
            answered = True
            attempts.answered()
            yield answer
    finally:
        if answered:
            attempts.restart()
