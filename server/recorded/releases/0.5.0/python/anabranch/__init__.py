"""Client of Anabranch, an event store that several regions write at once. Start with `Client`."""
from ._asyncio import AsyncClasses, AsyncClient, AsyncConflicts
from ._classes import Classes
from ._client import Client
from ._conflicts import Conflicts, EventRun, FoundConflict, Policy
from ._dots import Dot, LostEvents
from ._errors import AnabranchError, Behind, ConditionFailed, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Park, Refused, RegionsShort, RetryAfter, TimerRefused, Unavailable, Unknown, Withheld, WriteLost
from ._event_types import event_type
from ._projection import AggregateProjection, Projection
from ._projection_status import ProjectionProblem, ProjectionStatus
from ._query import Condition, EventQuery, QueryItem
from ._states import StateCache
from ._timers import cancel_timer, cancel_timers, schedule
from ._types import Aggregate, Appended, Batch, ChangePage, Comparison, Delivery, Event, Expected, GivenUp, Login, NewEvent, Order, Placeholder, RetryKey, Standing, Tls, event
from .v1.classes_pb2 import HomedCategory
from .v1.residency_pb2 import ResidencyRule
from .v1.retention_pb2 import ErasureResponse as Erasure
from .v1.retention_pb2 import RetentionRule
from .v1.timers_pb2 import Timer
from .v1.transactions_pb2 import Transaction
__all__ = ['Aggregate', 'AggregateProjection', 'AnabranchError', 'Appended', 'AsyncClasses', 'AsyncClient', 'AsyncConflicts', 'Batch', 'Behind', 'ChangePage', 'Classes', 'Client', 'Comparison', 'Condition', 'ConditionFailed', 'Conflict', 'Conflicts', 'Delivery', 'Dot', 'Erasure', 'Event', 'EventQuery', 'EventRun', 'Expected', 'Forgotten', 'FoundConflict', 'GivenUp', 'GroupRefused', 'HomedCategory', 'Invalid', 'Login', 'LostEvents', 'NewEvent', 'NoDefinition', 'Order', 'Park', 'Placeholder', 'Policy', 'Projection', 'ProjectionProblem', 'ProjectionStatus', 'QueryItem', 'Refused', 'RegionsShort', 'ResidencyRule', 'RetentionRule', 'RetryAfter', 'RetryKey', 'Standing', 'StateCache', 'Timer', 'TimerRefused', 'Tls', 'Transaction', 'Unavailable', 'Unknown', 'Withheld', 'WriteLost', 'cancel_timer', 'cancel_timers', 'event', 'event_type', 'schedule']
