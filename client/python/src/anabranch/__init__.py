"""Client of Anabranch, an event store that several regions write at once. Start with `Client`."""
from ._client import Client
from ._errors import (
    AnabranchError, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Park, Refused, RegionsShort, Unavailable,
    Unknown, WriteLost,
)
from ._types import (
    Aggregate, Appended, Batch, Comparison, Delivery, Event, Expected, Login, NewEvent, Order, RetryKey, Tls, event,
)
from .v1.transactions_pb2 import Transaction

__all__ = [
    "Aggregate", "AnabranchError", "Appended", "Batch", "Client", "Comparison", "Conflict", "Delivery", "Event",
    "Expected", "Forgotten", "GroupRefused", "Invalid", "Login", "NewEvent", "NoDefinition", "Order", "Park", "Refused",
    "RegionsShort", "RetryKey", "Tls", "Transaction", "Unavailable", "Unknown", "WriteLost", "event",
]
