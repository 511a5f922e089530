"""Client of Anabranch, an event store that several regions write at once. Start with `Client`."""
from ._client import Client
from ._errors import (
    AnabranchError, Conflict, Forgotten, Invalid, NoDefinition, Refused, RegionsShort, Unavailable, Unknown,
)
from ._types import Aggregate, Appended, Batch, Comparison, Event, Expected, NewEvent, Order, RetryKey, Tls, event

__all__ = [
    "Aggregate", "AnabranchError", "Appended", "Batch", "Client", "Comparison", "Conflict", "Event", "Expected",
    "Forgotten", "Invalid", "NewEvent", "NoDefinition", "Order", "Refused", "RegionsShort", "RetryKey", "Tls",
    "Unavailable", "Unknown", "event",
]
