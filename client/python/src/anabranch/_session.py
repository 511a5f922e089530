"""Sessions: everything that a client has written and seen.

Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of
its request, and replaces them. So a session holds one token for each call that ran at the same time.

The token of an append also covers the earlier events of its origin. So it replaces the token of an earlier append of
that origin, unless that append began with a later version of the session.

A session may begin with the tokens of a browser's cookies. Some of those may be of another installation.
"""
import math
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from threading import Lock
from typing import NamedTuple

from ._process import PerProcess

# Most tokens in one request, and the bytes that a node accepts. Tokens grow with the regions and shards.
TOKENS_MAX = 16
BYTES_MAX = 16 * 1024


def _most(tokens: list[bytes]) -> int:
    return max(2, min(TOKENS_MAX, BYTES_MAX // max(map(len, tokens), default=1)))


class _Tokens(list[bytes]):
    """All tokens of a session. They never change. A later version covers an earlier one, except for what was given up."""

    version = 0


class _Append(NamedTuple):
    token: bytes
    version: int  # of the tokens of its request
    seq: int

    def covers(self, other: "_Append") -> bool:
        return self.version >= other.version and self.seq >= other.seq


class Session:
    def __init__(self, token: bytes = b"") -> None:
        self._tokens = _Tokens([token] if token else [])
        # Append that was added last, by its origin.
        self._appends: dict[object, _Append] = {}
        self.has_cookies = False
        # Tokens of the cookies, until a node has accepted them. The session holds them as one token.
        self.unchecked: list[bytes] = []
        self.gave_up_at: float = -math.inf  # monotonic time at which events were last given up
        # A fork copies a lock, but not the thread that would release it.
        self._changing = PerProcess(Lock)
        self._combining = PerProcess(Lock)
        # Under asyncio, calls queue for this thread, so that none holds a thread while it waits for the lock.
        self.combiner = PerProcess(lambda: ThreadPoolExecutor(1, "anabranch-session"))

    @staticmethod
    def of_cookies(tokens: list[bytes]) -> "Session":
        session = Session(b"".join(tokens))
        session.has_cookies = True
        session.unchecked = tokens
        return session

    def drop_cookies(self, foreign: list[bytes]) -> None:
        """Removes tokens of cookies, and keeps the others."""
        with self._changing.get():
            old = b"".join(self.unchecked)
            self.unchecked = [each for each in self.unchecked if each not in foreign]
            self._set({*self._tokens} - {old}, b"".join(self.unchecked))

    def add(self, token: bytes, covered: Iterable[bytes]) -> None:
        """Adds the token of an answer, and removes the tokens that it covers."""
        if token:
            self.replace(covered, token)

    def add_append(self, token: bytes, sent: list[bytes], origin: object, seq: int) -> None:
        """Does as `add`, for a token that covers only `sent`, and the events of `origin` up to the append at `seq`."""
        if not token or not isinstance(sent, _Tokens):
            return self.add(token, sent)
        new = _Append(token, sent.version, seq)
        with self._changing.get():
            old = self._appends.get(origin)
            if old and old.covers(new) and old.token in self._tokens:
                return
            self._appends[origin] = new
            self._replace([*sent, old.token] if old and new.covers(old) else sent, token)

    def replace(self, old: Iterable[bytes], token: bytes) -> None:
        """Removes tokens, even if the new one covers less or is empty."""
        with self._changing.get():
            self._replace(old, token)

    def _replace(self, old: Iterable[bytes], token: bytes) -> None:
        others = set(self._tokens).difference(old)
        if b"".join(self.unchecked) not in others:
            self.unchecked = []
        self._set(others, token)

    def _set(self, others: set[bytes], token: bytes) -> None:
        tokens = _Tokens(others | {token} if token else others)
        tokens.version = self._tokens.version + 1
        self._tokens = tokens

    def parts(self) -> list[list[bytes]]:
        """Returns all tokens, as one list for each request that they need. There is at least one list."""
        tokens = self._tokens
        if len(tokens) < 2 or len(tokens) <= (most := _most(tokens)):
            return [tokens]
        return [tokens[at : at + most] for at in range(0, len(tokens), most)]

    def tokens(self, combine: Callable[[bytes], bytes]) -> list[bytes]:
        """Returns the tokens for a request. If there are too many, `combine` makes one out of several."""
        with self._combining.get():
            while len(tokens := self._tokens) > _most(tokens):
                some = tokens[: _most(tokens)]
                self.add(combine(b"".join(some)), some)
            return tokens
