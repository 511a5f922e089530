"""State that a forked process must not inherit."""
import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

# Number of forks that led to this process. A process id alone may be that of an ancestor that has ended.
_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


class PerProcess(Generic[T]):
    """Value that each process makes for itself. Its threads share it."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        # A server that forks in C may not run Python's hooks, so the id counts too.
        process = (os.getpid(), _forks)
        if process not in self._values:
            self._values.setdefault(process, self._make())
        return self._values[process]
