"""Keeps the edits of one `set_many` together until the server has them.

The unsent items of a call form a *group*, which is sent in one batch. Only an item's latest value is stored, so calls
that share an unsent item share one group. An item leaves its group when it has nothing more to send.
"""

from collections.abc import Iterable
from dataclasses import replace

from .. import _limits as limits
from .record import Record, size_of
from .step import HELD_BACK, Step


def join(step: Step, records: list[Record]) -> int:
    """Returns the group for an edit of `records`, and moves the members of their present groups into that group."""
    group, *others = sorted({record.group for record in records if record.group}) or [step.state.last_edit + 1]
    for other in others:
        for member in map(step.record, step.group_keys(other)):
            step.store(member, replace(member, group=group))
    return group


def members(step: Step, group: int) -> list[Record] | None:
    """Returns the records of a group, or `None` if they exceed one batch."""
    keys = step.group_keys(group, limit=limits.COPY_GROUP_ITEMS_MAX + 1)
    if len(keys) > limits.COPY_GROUP_ITEMS_MAX:
        return None

    records = []
    size = 0
    for record in map(step.record, keys):
        size += size_of(record.local) + size_of(record.base)
        if size > limits.COPY_GROUP_BYTES_MAX:
            return None
        records.append(record)
    return records


def waiting_deletions(step: Step, group: int) -> list[str]:
    """Returns the deletions of a group that is sent in parts, if they must wait for one of its writes.

    Holds the deletions back if all of these writes are rejected or held back.
    """
    writes = step.group_keys(group, are_deletions=False, limit=step.state.blocked + 1)
    if not writes:
        return []

    deletions = step.group_keys(group, are_deletions=True)
    if all(map(step.is_blocked, writes)):
        hold_back(step, deletions)
    return deletions


def hold_back(step: Step, keys: Iterable[str]) -> None:
    """Reports the items `keys` as waiting for their group, unless they have an error of their own."""
    for key in keys:
        if not step.is_blocked(key):
            step.refuse(key, HELD_BACK)


def prepare_revert(step: Step, record: Record) -> list[str]:
    """Prepares the group of `record` for the loss of that member, and returns the other keys that must be reverted.

    These are the group's deletions if `record` is a write, which may be the only copy of a deleted value.
    """
    if not record.group:
        return []

    # The group may have been rejected because of this item alone, so the next `sync` must try the rest again.
    code = step.refusal_code(record.key)
    if code and code != HELD_BACK.code and record.is_sendable:
        for member in members(step, record.group) or []:
            if member.key != record.key and member.is_sendable:
                step.refuse(member.key, HELD_BACK)
    return step.group_keys(record.group, are_deletions=True) if record.local else []
