"""The items that a local copy returns, and the `base` that the application's `merge` function receives."""

from dataclasses import dataclass, field
from typing import NoReturn, TypeAlias

from .._errors import Conflict
from .._items import Content

Basis: TypeAlias = tuple[tuple[bytes, ...], tuple[float | None, ...], int]
"""What an edit replaces: the values that the application has seen, their expiries, and the revision of that read."""


@dataclass(frozen=True)
class LocalItem(Content):
    """An item as a `LocalCopy` sees it, including local edits.

    After a conflict that no `merge` function resolved, the item has several values until it is set again.
    """

    is_unsent: bool
    """Whether the item has a local edit that the server has not confirmed."""
    _revision: int = field(default=0, kw_only=True, repr=False, compare=False)
    _edited: Basis | None = field(default=None, kw_only=True, repr=False, compare=False)
    """The result of the last edit that was based on this item, which the next such edit replaces."""


@dataclass(frozen=True)
class MergeBase(Content):
    """The common ancestor of the two sides of a conflict, as passed to `merge`. `exists` is false if both sides created
    the item.
    """

    is_unknown: bool
    """Whether this device cannot know the ancestor, so that the two sides may share earlier edits.

    Reading the values of an unknown base, or `exists`, raises `Conflict` with the code `UnknownBase`.
    """


class UnknownBase(MergeBase):
    """A base with keys only. A function that took it for an empty item would count shared edits twice."""

    def __init__(self, partition_key: str, sort_key: str) -> None:
        vars(self).update(partition_key=partition_key, sort_key=sort_key, is_unknown=True)

    def __getattr__(self, name: str) -> NoReturn:
        if name not in Content.__dataclass_fields__:
            raise AttributeError(name)
        raise Conflict(f"the base of {self.sort_key!r} is unknown: check `base.is_unknown` first", code="UnknownBase")

    def __repr__(self) -> str:
        return f"MergeBase(partition_key={self.partition_key!r}, sort_key={self.sort_key!r}, is_unknown=True)"
