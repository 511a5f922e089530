"""Sessions: everything that a client has written and seen.

Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of
its request, and replaces them. So a session holds one token for each call that ran at the same time.

A session may begin with the tokens of a browser's cookies. Some of those may be of another installation.
"""
import math
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from threading import Lock

from ._process import PerProcess

# Most tokens in one request, and the bytes that a node accepts. Tokens grow with the regions and shards.
TOKENS_MAX = 16
BYTES_MAX = 16 * 1024


def _most(tokens: list[bytes]) -> int:
    return max(2, min(TOKENS_MAX, BYTES_MAX // max(map(len, tokens), default=1)))


class Session:
    def __init__(self, token: bytes = b"") -> None:
        self._tokens = {token} if token else set()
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
            self._tokens = (self._tokens - {old} | {b"".join(self.unchecked)}) - {b""}

    def add(self, token: bytes, covered: Iterable[bytes]) -> None:
        """Adds the token of an answer, and removes the tokens that it covers."""
        if token:
            self.replace(covered, token)

    def replace(self, old: Iterable[bytes], token: bytes) -> None:
        """Removes tokens, even if the new one covers less or is empty."""
        with self._changing.get():
            others = self._tokens.difference(old)
            if b"".join(self.unchecked) not in others:
                self.unchecked = []
            self._tokens = others | ({token} if token else set())

    def parts(self) -> list[list[bytes]]:
        """Returns all tokens, as one list for each request that they need. There is at least one list."""
        tokens = list(self._tokens)
        most = _most(tokens)
        return [tokens[at : at + most] for at in range(0, len(tokens) or 1, most)]

    def tokens(self, combine: Callable[[bytes], bytes]) -> list[bytes]:
        """Returns the tokens for a request. If there are too many, `combine` makes one out of several."""
        with self._combining.get():
            while len(tokens := list(self._tokens)) > _most(tokens):
                some = tokens[: _most(tokens)]
                self.add(combine(b"".join(some)), some)
            return tokens
