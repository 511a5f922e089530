"""States of streams that are kept between updates, so that an update reads only the new events."""
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from threading import Lock
from typing import Generic, TypeVar

from ._process import PerProcess
from ._types import Event

S = TypeVar("S")


def is_contested(event: Event) -> bool:
    """Returns true if the event has a rival under a conflict policy, so that a later event can change its outcome."""
    return event.outcome not in (None, "kept")


@dataclass
class Folded(Generic[S]):
    """State with the first event of each origin, and the last event.

    Every deletion begins with one of those. So while a region shows them in their places, it has the same between them.
    """

    state: S
    firsts: dict[object, Event] = field(default_factory=dict)
    last: Event | None = None
    # A subject can be forgotten at any time, and an outcome can change. The end of the stream would not show it.
    may_change: bool = False


class _Idle(Generic[S]):
    """States that no update uses now, by stream, with the stream that was used last at the end."""

    def __init__(self) -> None:
        self.lock = Lock()
        self.states: dict[str, list[Folded[S]]] = {}
        self.count = 0


class StateCache(Generic[S]):
    """Folds the events of streams into states for `Client.update`, and keeps the `capacity` that were used last.

    `initial` makes the state of an empty stream. `evolve` returns the state after an event. It may change the given
    state, because updates that run at the same time each have their own.
    """

    def __init__(self, initial: Callable[[], S], evolve: Callable[[S, Event], S], *, capacity: int = 1000) -> None:
        if not callable(initial) or not callable(evolve):
            raise TypeError("initial and evolve must be functions, such as `dict` and `lambda state, event: state`")
        if type(capacity) is not int or capacity < 0:
            raise ValueError(f"capacity must be a whole number from 0, not {capacity!r}")
        self._initial = initial
        self._evolve = evolve
        self._capacity = capacity
        self._idle: PerProcess[_Idle[S]] = PerProcess(_Idle)

    def _fold(self, folded: Folded[S] | None, events: Iterable[Event]) -> Folded[S]:
        folded = folded or Folded(self._initial())
        for each in events:
            if each.outcome != "lost":
                folded.state = self._evolve(folded.state, each)
            folded.firsts.setdefault(each.dot and (each.dot.region, each.dot.incarnation), each)
            folded.last = each
            folded.may_change |= "$subject" in each.metadata or is_contested(each)
        return folded

    def _take(self, stream: str) -> Folded[S] | None:
        idle = self._idle.get()
        with idle.lock:
            return self._pop(idle, stream) if stream in idle.states else None

    def _keep(self, folded: Folded[S]) -> None:
        if not folded.last or folded.may_change:
            return
        idle = self._idle.get()
        with idle.lock:
            idle.states[folded.last.stream] = [*idle.states.pop(folded.last.stream, []), folded]
            idle.count += 1
            if idle.count > self._capacity:
                self._pop(idle, next(iter(idle.states)))

    @staticmethod
    def _pop(idle: _Idle[S], stream: str) -> Folded[S]:
        folded = idle.states[stream].pop()
        if not idle.states[stream]:
            del idle.states[stream]
        idle.count -= 1
        return folded
