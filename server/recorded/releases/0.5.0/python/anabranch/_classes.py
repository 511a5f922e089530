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
        pass

    @blocking
    async def hand_over(self, *, to: str, category: str | None=None, stream: str | None=None, epoch: int=0) -> None:
        pass
    move = hand_over

    @blocking
    async def end(self, category: str) -> None:
        pass

    @blocking
    async def get(self, category: str) -> classes_pb2.HomedCategory | None:
        pass

    @blocking
    async def await_all(self, category: str, within: float) -> list[str]:
        pass

    def list(self) -> Generator[classes_pb2.HomedCategory, None, None]:
        pass

    async def _get(self, category: str) -> classes_pb2.GetClassResponse:
        pass
