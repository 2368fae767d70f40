"""A client for the K2V API of Troupe. Start with `Bucket.from_env()`, or `AsyncBucket.from_env()` for asyncio."""

from ._arguments import DELETE, NEVER, Delete
from ._asyncio import AsyncBucket, AsyncHeldLock, AsyncJob, AsyncLock, AsyncPartition, AsyncQueue, AsyncRateLimit
from ._blocking import Bucket, HeldLock, Job, Lock, Partition, Queue, RateLimit
from ._bucket import Prefix
from ._copy.feed import ChangeFeed, FeedChange
from ._copy.functions import merge_fields
from ._copy.index import Index, IndexEntry, LocalIndex
from ._copy.items import LocalItem, MergeBase
from ._copy.key_ring import KeyRing
from ._copy.local_copy import LocalCopy
from ._copy.partition import LocalPartition
from ._copy.status import StoredCopy, SyncError, SyncProgress, SyncStatus
from ._errors import (
    Conflict,
    Denied,
    FailedCondition,
    InvalidRequest,
    K2VError,
    LeaseLost,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    PreconditionFailed,
    SlowDown,
    Unavailable,
)
from ._items import (
    Change,
    Content,
    CursorMoved,
    Item,
    ItemChanged,
    PartitionInfo,
    Prune,
    Ready,
    Reset,
    Value,
    Version,
    Write,
)
from ._queue import QueueStats
from ._rate_limit import RateLimitResult
from ._signing import Credentials
from ._transaction import Op, OpResult

__all__ = [
    "DELETE",
    "NEVER",
    "AsyncBucket",
    "AsyncJob",
    "AsyncHeldLock",
    "AsyncLock",
    "AsyncPartition",
    "AsyncQueue",
    "AsyncRateLimit",
    "Bucket",
    "Change",
    "ChangeFeed",
    "Conflict",
    "Content",
    "Credentials",
    "CursorMoved",
    "Delete",
    "Denied",
    "FailedCondition",
    "FeedChange",
    "Index",
    "IndexEntry",
    "InvalidRequest",
    "Item",
    "ItemChanged",
    "Job",
    "K2VError",
    "KeyRing",
    "HeldLock",
    "LeaseLost",
    "LocalCopy",
    "LocalIndex",
    "LocalItem",
    "LocalPartition",
    "Lock",
    "LockLost",
    "LockTimeout",
    "MergeBase",
    "Op",
    "OutcomeUnknown",
    "Partition",
    "PartitionInfo",
    "PreconditionFailed",
    "Prefix",
    "Prune",
    "Queue",
    "QueueStats",
    "RateLimit",
    "Ready",
    "Reset",
    "OpResult",
    "SlowDown",
    "StoredCopy",
    "SyncError",
    "SyncProgress",
    "SyncStatus",
    "Unavailable",
    "Value",
    "RateLimitResult",
    "Version",
    "Write",
    "merge_fields",
]
