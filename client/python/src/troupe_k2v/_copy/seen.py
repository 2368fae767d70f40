"""What the application has read from a local copy or written to it, so that its edits replace nothing else.

The memory is bounded. The values of recent reads are kept, and of older reads only the revision at which a range of
keys was read. Forgetting errs on the safe side: it can make an edit keep a value that the application has seen, but
never replace a value that the application has not seen.
"""

import math
import threading
from bisect import bisect_left, bisect_right
from collections import OrderedDict

from .. import _limits as limits
from .record import Read, size_of
from .step import KeyRange


class Seen:
    """The application's last read of each item. Writing a value counts as reading it.

    A *revision* is a value of `State.item_changes`. Thread-safe.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recent: OrderedDict[str, Read] = OrderedDict()
        self._recent_bytes = 0
        self._spans = Spans()
        self._forgotten_upto = -math.inf
        """The highest revision of a read that was dropped from `_recent`, or whose span was joined with another."""

    def last_read(self, key: str) -> Read | None:
        """Returns the application's last read of the item `key`, or `None` if it has never read the item."""
        with self._lock:
            read = self._recent.get(key)
            listed_at = self._spans.revision_at(key.encode())
            if listed_at == UNREAD or (read and read.revision >= listed_at):
                return read
            # If nothing has been forgotten since the listing, the item was missing from it.
            return Read([] if listed_at > self._forgotten_upto else None, [], listed_at)

    def note_read(self, key: str, read: Read) -> None:
        """Records a read of the item `key`, unless a later read or edit has finished first."""
        with self._lock:
            known = self._recent.get(key)
            if not known or known.revision <= read.revision:
                self._remember(key, read)

    def note_edit(self, key: str, written: Read) -> None:
        """Records the values that the application has written to the item `key`. Its next edit is based on them."""
        with self._lock:
            self._remember(key, written)

    def note_listing(self, keys: KeyRange, revision: int) -> None:
        """Records that the range `keys` was listed. Its existing items must also be passed to `note_read`."""
        with self._lock:
            self._spans.assign(keys.low, keys.high, revision)
            self._bound_spans()

    def _remember(self, key: str, read: Read) -> None:
        if known := self._recent.pop(key, None):
            self._recent_bytes -= size_of(known.values or [])
        self._recent[key] = read
        self._recent_bytes += size_of(read.values or [])

        while len(self._recent) > limits.COPY_SEEN_ITEMS_MAX or self._recent_bytes > limits.COPY_SEEN_BYTES_MAX:
            oldest_key, oldest = self._recent.popitem(last=False)
            self._recent_bytes -= size_of(oldest.values or [])
            self._forgotten_upto = max(self._forgotten_upto, oldest.revision)
            self._spans.add(oldest_key.encode(), oldest.revision)
        self._bound_spans()

    def _bound_spans(self) -> None:
        if len(self._spans) <= limits.COPY_SEEN_SPANS_MAX:
            return

        # A joined span must not look newer than a recent read of a key within it.
        for key, read in self._recent.items():
            self._spans.add(key.encode(), read.revision)
        self._forgotten_upto = max(self._forgotten_upto, self._spans.newest())
        while len(self._spans) > limits.COPY_SEEN_SPANS_MAX // 2:
            self._spans.join_pairs()


UNREAD = math.inf
"""The revision of keys that were never read. No change is newer, so an edit replaces all values."""


class Spans:
    """Divides the keys into consecutive ranges, each with the revision at which it was last read."""

    def __init__(self) -> None:
        self._starts = [b""]
        self._revisions = [UNREAD]

    def __len__(self) -> int:
        return len(self._starts)

    def revision_at(self, key: bytes) -> float:
        return self._revisions[bisect_right(self._starts, key) - 1]

    def newest(self) -> float:
        return max(revision for revision in self._revisions if revision != UNREAD)

    def assign(self, low: bytes, high: bytes, revision: float) -> None:
        """Sets the revision of the keys from `low` up to, but not including, `high`."""
        if low >= high:
            return
        replaced = slice(bisect_left(self._starts, low), bisect_right(self._starts, high))
        self._revisions[replaced] = [revision, self.revision_at(high)]
        self._starts[replaced] = [low, high]

    def add(self, key: bytes, revision: float) -> None:
        """Sets the revision of one key, unless its range was read at least as recently."""
        known = self.revision_at(key)
        if known == UNREAD or known < revision:
            self.assign(key, key + b"\0", revision)

    def join_pairs(self) -> None:
        """Halves the number of ranges. Each joined range gets the older revision."""
        self._starts = self._starts[::2]
        self._revisions = [min(self._revisions[at : at + 2]) for at in range(0, len(self._revisions), 2)]
