"""A client for the K2V API of Troupe. Start with `Bucket.from_env()`, or `AsyncBucket.from_env()` for asyncio."""

from ._arguments import DELETE, NEVER, Delete
from ._asyncio import AsyncBucket, AsyncPartition
from ._blocking import Bucket, Partition
from ._errors import (
    Conflict,
    Denied,
    FailedCondition,
    InvalidRequest,
    K2VError,
    OutcomeUnknown,
    PreconditionFailed,
    Unavailable,
)
from ._items import Change, Content, Item, ItemChanged, PartitionInfo, Ready, Reset, Value, Version, Write
from ._signing import Credentials

__all__ = [
    "DELETE",
    "NEVER",
    "AsyncBucket",
    "AsyncPartition",
    "Bucket",
    "Change",
    "Conflict",
    "Content",
    "Credentials",
    "Delete",
    "Denied",
    "FailedCondition",
    "InvalidRequest",
    "Item",
    "ItemChanged",
    "K2VError",
    "OutcomeUnknown",
    "Partition",
    "PartitionInfo",
    "PreconditionFailed",
    "Ready",
    "Reset",
    "Unavailable",
    "Value",
    "Version",
    "Write",
]
