"""States of streams that are kept between updates, so that an update reads only the new events."""
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from threading import Lock
from typing import Generic, TypeVar
from ._process import PerProcess
from ._types import Event
S = TypeVar('S')

@dataclass
class Folded(Generic[S]):
    """State with the first event of each origin, and the last event.

    Every deletion begins with one of those. So while a region shows them in their places, it has the same between them.
    """
    state: S
    firsts: dict[object, Event] = field(default_factory=dict)
    last: Event | None = None
    has_subject: bool = False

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

    def __init__(self, initial: Callable[[], S], evolve: Callable[[S, Event], S], *, capacity: int=1000) -> None:
        if not callable(initial) or not callable(evolve):
            raise TypeError('initial and evolve must be functions, such as `dict` and `lambda state, event: state`')
        if type(capacity) is not int or capacity < 0:
            raise ValueError(f'capacity must be a whole number from 0, not {capacity!r}')
        self._initial = initial
        self._evolve = evolve
        self._capacity = capacity
        self._idle: PerProcess[_Idle[S]] = PerProcess(_Idle)

    def _fold(self, folded: Folded[S] | None, events: Iterable[Event]) -> Folded[S]:
        pass

    def _take(self, stream: str) -> Folded[S] | None:
        pass

    def _keep(self, folded: Folded[S]) -> None:
        pass

    @staticmethod
    def _pop(idle: _Idle[S], stream: str) -> Folded[S]:
        pass
