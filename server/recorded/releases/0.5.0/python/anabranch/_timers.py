"""Scheduled events (docs/develop/timers.md)."""
import math
from dataclasses import replace
from datetime import datetime, timedelta
from ._types import NewEvent

def schedule(event: NewEvent, timer: str, *, after: float | timedelta | None=None, at: datetime | None=None) -> NewEvent:
    pass

def cancel_timer(stream: str, timer: str, *, if_waiting: bool=False) -> NewEvent:
    pass

def cancel_timers(stream: str) -> NewEvent:
    pass

def delay_ms(name: str, delay: float | timedelta | None) -> int:
    pass

def _id(timer: str) -> str:
    pass
