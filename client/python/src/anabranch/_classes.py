"""Homes: categories and streams that only one region writes."""
import time
from collections.abc import Generator

from ._calls import Calls
from ._waits import blocking, sleep
from .v1 import classes_pb2

ASK_AGAIN = 0.1


class Classes:
    """Calls about homes. Changes go through the client's own region."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    @blocking
    async def declare(self, category: str, home: str) -> None:
        """Lets only the region `home` write a category, for all regions. Raises `Invalid` if it has another home."""
        request = classes_pb2.DeclareHomeRequest(category=category, home=home)
        await self._calls.write_here(lambda node: node.classes.Declare, request)

    @blocking
    async def move(self, *, to: str, category: str | None = None, stream: str | None = None, epoch: int = 0) -> None:
        """Moves a category or a stream to another home. With `epoch`, only if that is the next epoch."""
        if (category is None) == (stream is None):
            raise TypeError("name either a stream or a category")
        request = classes_pb2.HandOverRequest(category=category, stream=stream, to=to, epoch=epoch)
        await self._calls.write_here(lambda node: node.classes.HandOver, request)

    @blocking
    async def end(self, category: str) -> None:
        """Lets every region write a category again."""
        await self._calls.write_here(lambda node: node.classes.End, classes_pb2.EndHomeRequest(category=category))

    @blocking
    async def get(self, category: str) -> classes_pb2.HomedCategory | None:
        """Returns a category with its home, or None if it has no home."""
        answer = await self._get(category)
        return getattr(answer, "class") if answer.HasField("class") else None

    @blocking
    async def await_all(self, category: str, within: float) -> list[str]:
        """Waits until all regions have confirmed the home and hold the session. Returns those that are missing."""
        deadline = time.monotonic() + within
        while True:
            answer = await self._get(category)
            missing = sorted({*getattr(answer, "class").waits_for, *answer.behind})
            if not missing or time.monotonic() + ASK_AGAIN >= deadline:
                return missing
            await sleep(ASK_AGAIN)

    def list(self) -> Generator[classes_pb2.HomedCategory, None, None]:
        """Yields the categories that have a home, ordered by name."""
        request = classes_pb2.ListClassesRequest()
        for page in self._calls.pages(lambda node: node.classes.List, request):
            yield from page.categories

    async def _get(self, category: str) -> classes_pb2.GetClassResponse:
        request = classes_pb2.GetClassRequest(category=category, limit=1)
        answer, _ = await self._calls.ask(lambda node: node.classes.Get, request)
        return answer
