"""Errors of the client. No error is both `Refused` and `Unknown`."""
from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ._dots import Dot, LostEvents, dot_of, lost_of
from .v1.events_pb2 import Refusal

if TYPE_CHECKING:
    from ._types import Appended, RetryKey


class AnabranchError(Exception):
    """Base of all errors of calls."""


class Refused(AnabranchError):
    """Nothing was written. `refusal` has the server's details, and `reason` names the field that is set there."""

    def __init__(self, message: str, refusal: Refusal | None = None) -> None:
        super().__init__(message)
        self.refusal = refusal or Refusal()
        self.reason: str | None = self.refusal.WhichOneof("reason")


class Conflict(Refused):
    """An expectation does not hold. Read the streams again, and decide again."""

    @property
    def actual(self) -> dict[str, int | None]:
        """Last revision of each stream that is not as expected, or None if the stream has no events."""
        found = self.refusal.wrong_revisions.found
        return {each.expectation.stream: each.actual if each.HasField("actual") else None for each in found}


class ConditionFailed(Conflict):
    """An event after the cursor matches the condition's query. `refusal.condition_failed` names it."""


class Invalid(Refused):
    """The request breaks a rule or a limit."""


class TimerRefused(Invalid):
    """A timer cannot be scheduled or cancelled in its present state."""

    @property
    def state(self) -> str:
        """`unknown`, `waiting`, `fired`, `cancelled` or `dropped`."""
        return self.refusal.invalid.field.removeprefix("timer.")


class Withheld(Refused):
    """A residency rule keeps the payloads out of this region."""

    @property
    def regions(self) -> list[str]:
        """The holders of the payloads, sorted."""
        return list(self.refusal.invalid.withheld.holders)

    @property
    def stream(self) -> str:
        """The stream or the category of the payloads."""
        return self.refusal.invalid.withheld.stream


class NoDefinition(Refused):
    """The category has no definition of aggregates."""


class GroupRefused(Refused):
    """The state of a consumer group does not allow the call."""

    @property
    def why(self) -> str:
        """Name from `Refusal.Group.Why` in events.proto, such as `UNKNOWN`, `EXISTS`, `SETTLED` or `NOT_OWNER`."""
        return Refusal.Group.Why.Name(self.refusal.group.why)


class WriteLost(Refused):
    """The session or the cursor covers events that a region has lost for good. `Client.give_up` drops them."""

    @property
    def lost(self) -> LostEvents:
        """The lost events. If there are several ranges, this is one of them."""
        return lost_of(self.refusal.write_lost)


class Unavailable(Refused):
    """No node accepted the call in time. The same call may succeed later."""

    @property
    def missing(self) -> list[Dot]:
        """If the region lacks events of the session or the cursor: the newest of each origin. Otherwise empty."""
        return [dot_of(each.origin, each.seq) for each in self.refusal.not_caught_up.missing.dots]


class Unknown(AnabranchError):
    """The events may have been written. `Client.retry(retry_key)` cannot write them twice.

    Only appends have a key, and not in `Forgotten`. After `prepare_transaction`, look at `in_doubt`. The other calls
    are safe to make again.

    `last_failure` is the error of the last attempt. It says nothing about the earlier attempt that got no answer.
    If it is a `Conflict`, further retries end the same way: read the streams.
    """

    def __init__(self, message: str, retry_key: RetryKey | None = None, last_failure: AnabranchError | None = None) -> None:
        super().__init__(message)
        self.retry_key = retry_key
        self.last_failure = last_failure


class Forgotten(Unknown):
    """The events were written long ago or never. The region no longer knows: read the streams."""


class RegionsShort(AnabranchError):
    """The events were written, but fewer regions than requested hold them so far.

    A deletion, a retention policy and a residency rule need further regions unasked. `missing` then names those that have not
    confirmed the change. It is still on its way to them.
    """

    def __init__(self, appended: Appended, missing: Iterable[str] = (), message: str = "") -> None:
        self.appended = appended
        self.missing = list(missing)
        super().__init__(message if self.missing else f"written, but so far only in {appended.regions} of the requested regions")


class Park(Exception):
    """Sign from a handler of `Client.consume` to put its event aside. The message is the reason."""


class RetryAfter(Exception):
    """Sign from a handler of `Client.consume` to get its event again only after so many seconds. Its stream waits.

    It uses up an attempt, as any retry does. The longest delay is 7 days.
    """

    def __init__(self, seconds: float, reason: str = "") -> None:
        if not isinstance(seconds, int | float) or not 0 <= seconds <= 7 * 86_400:
            raise ValueError(f"seconds must be a number from 0 to 604800 (7 days), not {seconds!r}")
        super().__init__(reason or f"{seconds} s")
        self.seconds = seconds


class Behind(AnabranchError):
    """A projection has not caught up with a session in time."""
