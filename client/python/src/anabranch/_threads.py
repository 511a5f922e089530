"""Threads for the work that blocks under asyncio: gRPC's streams, and functions of the application."""
import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import TypeVar

from . import _cancel
from ._process import PerProcess

T = TypeVar("T")
Pool = PerProcess[ThreadPoolExecutor]

# Work that waits must not keep a thread from other work. Threads start only when needed.
_pool = PerProcess(lambda: ThreadPoolExecutor(2**20, "anabranch"))


def start(
    work: Callable[[], T], cancellation: _cancel.Cancellation | None = None, pool: Pool = _pool
) -> asyncio.Future[T]:
    context = copy_context()
    context.run(_cancel.current.set, cancellation)
    return asyncio.get_running_loop().run_in_executor(pool.get(), context.run, work)


async def run(work: Callable[[], T], pool: Pool = _pool) -> T:
    """Runs a call. After a cancellation, the present attempt may still succeed, but no further one begins."""
    cancellation = _cancel.Cancellation()
    try:
        return await start(work, cancellation, pool)
    finally:
        cancellation.cancel()
