"""The blocking `Client` behind the interface of `AsyncClient`, so that the same steps check both."""
import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from anabranch import Client, Delivery

THREADS = ThreadPoolExecutor(64)


class InThreads:
    """Makes each call in a thread. It has no `update`, `in_region`, `homes` or `conflicts`."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._client, name)
        if inspect.isgeneratorfunction(method):
            return lambda *args, **options: each_in_thread(method(*args, **options))
        return partial(in_thread, method)

    def with_session(self, token: bytes = b"") -> "InThreads":
        return InThreads(self._client.with_session(token))

    async def consume(self, group: str, handler: Callable[[Delivery], Any], stop: asyncio.Event, **options: Any) -> None:
        loop = asyncio.get_running_loop()
        stopping = threading.Event()

        def handle(delivery: Delivery) -> None:
            try:
                asyncio.run_coroutine_threadsafe(handler(delivery), loop).result()
            finally:
                if stop.is_set():
                    stopping.set()

        await in_thread(self._client.consume, group, handle, stopping, **options)


async def in_thread(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    return await asyncio.wrap_future(THREADS.submit(function, *args, **options))


async def each_in_thread(items: Iterator[Any]) -> AsyncIterator[Any]:
    while (item := await in_thread(next, items, None)) is not None:
        yield item
