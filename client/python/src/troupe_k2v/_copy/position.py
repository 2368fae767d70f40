"""Tracks the position of a local copy in the server's commit history."""

from dataclasses import dataclass, field


@dataclass
class Position:
    """The position from which a local copy resumes its watch.

    The local copy has all changes up to `cursor`, and may have some later changes, which `newest` and `stamps`
    identify. Each watch request sends all three, so that the server can check that it has not lost any of these
    changes.
    """

    cursor: str | None = None
    before_batch: str | None = None
    """The watch cursor at the time when the last batch was prepared."""
    newest: str | None = None
    """The id of the most recent watch event, even if only some of the items up to that event have been saved."""
    stamps: list[str] = field(default_factory=list)
    """History stamps (positions in the server's commit history) for saved changes that may be newer than `cursor`.

    They cover this device's own writes, and changes received before the cursor was rewound.
    """

    @property
    def event_id(self) -> str | None:
        """The id to resume a watch with: `cursor`, `newest` and `stamps`, joined by dots. `None` without a cursor.

        The server resumes from the first part, and checks that its history contains all parts.
        """
        parts = dict.fromkeys([self.cursor, self.newest, *self.stamps])
        return self.cursor and ".".join(filter(None, parts))

    @property
    def proof(self) -> str | None:
        """An event id that the local copy's store has issued, even after a rewind has cleared the cursor."""
        return self.cursor or next(iter(self.stamps), None)

    def see(self, event_id: str | None) -> None:
        """Records that some of the items up to the watch event `event_id` are being saved. Does not move the cursor."""
        if event_id != self.event_id:
            self.newest = event_id

    def advance(self, event_id: str | None, *, is_ready: bool = False) -> None:
        """Moves the cursor to `event_id`, once all items up to that event are saved. With `is_ready`, also clears
        `stamps`.

        Does nothing if `event_id` is the id that the watch started with, which events carry until the server sends a
        new id.
        """
        if event_id == self.event_id:
            return
        self.cursor = self.newest = event_id
        if is_ready:
            self.stamps = []

    def rewind(self) -> None:
        """Moves the cursor back to where it was before the last batch, so that the watch redelivers the changes since
        then.

        If the watch received a `Reset` in between, the next watch starts with another `Reset`.
        """
        if self.newest:
            self.stamps.append(self.newest)
        self.cursor = self.newest = self.before_batch
