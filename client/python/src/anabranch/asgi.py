"""Sessions in cookies, for FastAPI, Starlette and other ASGI frameworks (docs/develop/web-applications.md).

A browser sends requests side by side, and their answers come in any order. So each token has a cookie of its own, and
an answer removes only the cookies that its token covers, and those of another installation.
"""
import base64
import hashlib
import re
from collections.abc import Awaitable, Callable, MutableMapping
from dataclasses import replace
from typing import Any

from ._asyncio import AsyncClient
from ._client import Client
from ._session import Session

__all__ = ["SessionMiddleware"]

_Message = MutableMapping[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]

_COOKIE = re.compile(r"(?:^|;)\s*(anabranch-[0-9a-f]{12}(?:-[0-9])?)=([A-Za-z0-9_-]+)\s*(?=;|$)")
# Browsers drop a cookie of more than 4,096 bytes.
_PIECE = 3800


class SessionMiddleware:
    """Gives each request a client with the browser's session, as `request.state.anabranch`.

    A cookie lasts `max_age` seconds after the session's last change. Set `domain` if regions have their own host names.
    """

    def __init__(
        self, app: Callable[[Any, Any, Any], Awaitable[None]], client: Client | AsyncClient, *, max_age: int = 900,
        domain: str = "",
    ) -> None:
        if type(max_age) is not int or max_age < 1:
            raise ValueError(f"max_age must be a whole number of seconds from 1, not {max_age!r}")
        if not re.fullmatch(r"[A-Za-z0-9.-]*", domain):
            raise ValueError(f"domain must be a host name, not {domain!r}")
        self._app = app
        self._client = client
        self._max_age = max_age
        self._attributes = "; Path=/; HttpOnly; SameSite=Lax" + (f"; Domain={domain}" if domain else "")

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            return await self._app(scope, receive, send)
        header = ";".join(value.decode("latin-1") for name, value in scope["headers"] if name == b"cookie")
        cookies = dict(_COOKIE.findall(header))
        given = _tokens_in(cookies)
        session = Session.of_cookies(given)
        client = self._client.with_session()
        blocking = client._blocking if isinstance(client, AsyncClient) else client
        blocking._calls = replace(blocking._calls, session=session)
        attributes = self._attributes + ("; Secure" if scope.get("scheme") == "https" else "")

        async def send_with_cookies(message: _Message) -> None:
            tokens = [each for part in session.parts() for each in part]
            if message["type"] == "http.response.start" and b"".join(tokens) != b"".join(given):
                new = {name: value for each in tokens for name, value in _cookies_of(each).items()}
                lines = [f"{name}=; Max-Age=0" for name in cookies if name not in new]
                lines += [f"{name}={value}; Max-Age={self._max_age}" for name, value in new.items()]
                added = [(b"set-cookie", (line + attributes).encode()) for line in lines]
                message = {**message, "headers": [*message.get("headers", ()), *added]}
            await send(message)

        scope.setdefault("state", {})["anabranch"] = client
        await self._app(scope, receive, send_with_cookies)


def _name_of(text: str) -> str:
    return "anabranch-" + hashlib.sha256(text.encode()).hexdigest()[:12]


def _cookies_of(token: bytes) -> dict[str, str]:
    text = base64.urlsafe_b64encode(token).decode().rstrip("=")
    pieces = enumerate(text[at : at + _PIECE] for at in range(0, len(text), _PIECE))
    return {_name_of(text) + (f"-{nth}" if nth else ""): piece for nth, piece in pieces}


def _tokens_in(cookies: dict[str, str]) -> list[bytes]:
    """Returns the tokens that fit their names. The others are damaged."""
    texts: dict[str, str] = {}
    for name, value in sorted(cookies.items()):
        first = name[: len(_name_of(""))]
        texts[first] = texts.get(first, "") + value
    whole = (text for name, text in texts.items() if name == _name_of(text) and len(text) % 4 != 1)
    return [base64.urlsafe_b64decode(text + "==") for text in whole]
