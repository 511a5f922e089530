"""Scheduled events (docs/develop/timers.md)."""
import math
from dataclasses import replace
from datetime import datetime, timedelta

from ._types import NewEvent


def schedule(
    event: NewEvent, timer: str, *, after: float | timedelta | None = None, at: datetime | None = None
) -> NewEvent:
    """Returns the request to append an event later: `after` so many seconds, or `at` a time. Pass it to `append`.

    The stream needs a home. `timer` is the id for `cancel_timer`, and a stream can use each id only once.
    """
    if not isinstance(event, NewEvent):
        raise TypeError(f"this {type(event).__name__} is not an event; make one with `event`")
    if (after is None) == (at is None):
        raise TypeError("schedule needs either after or at")
    if at is None:
        due = {"$after": str(delay_ms("after", after))}
    elif isinstance(at, datetime) and at.utcoffset() is not None:
        due = {"$at": str(max(0, math.ceil(at.timestamp() * 1000)))}
    else:
        raise ValueError(f"at must be a datetime with a time zone, not {at!r}")
    return replace(event, type="", metadata={**(event.metadata or {}), "$timer": _id(timer), "$type": event.type, **due})


def cancel_timer(stream: str, timer: str, *, if_waiting: bool = False) -> NewEvent:
    """Returns the cancellation of a timer. If the timer does not wait, its append raises `TimerRefused`.

    With `if_waiting`, the append also succeeds if the timer has ended or is unknown.
    """
    if not if_waiting:
        return NewEvent(stream, "", metadata={"$timer": _id(timer), "$cancel": ""})
    if timer == "*":
        raise ValueError("'*' is not the id of a timer; use cancel_timers to cancel all timers of a stream")
    return NewEvent(stream, "", metadata={"$timer": "*", "$cancel": _id(timer)})


def cancel_timers(stream: str) -> NewEvent:
    """Returns the cancellation of all timers of a stream that wait. Those that the same append schedules stay."""
    return NewEvent(stream, "", metadata={"$timer": "*", "$cancel": "*"})


def delay_ms(name: str, delay: float | timedelta | None) -> int:
    """Checks the argument `name`, and returns it in whole milliseconds."""
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise ValueError(f"{name} must be a number of seconds from 0, or a timedelta, not {delay!r}")
    return math.ceil(seconds * 1000)


def _id(timer: str) -> str:
    if not isinstance(timer, str):
        raise TypeError(f"timer must be a string, not {timer!r}")
    return timer
