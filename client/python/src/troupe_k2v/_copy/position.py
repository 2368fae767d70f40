"""Where a copy stands in the store's history."""

from dataclasses import dataclass, field


@dataclass
class Position:
    """The copy has all changes up to its cursor, and some beyond. Each watch has the store check that it lacks none."""

    cursor: str | None = None
    before_batch: str | None = None
    """The cursor when the last batch was prepared."""
    newest: str | None = None
    """The last event id, also if only some of the items before it are stored."""
    stamps: list[str] = field(default_factory=list)
    """They cover the rest: own writes, and what was received before the cursor was set back."""

    @property
    def event_id(self) -> str | None:
        """A watch resumes from its first part, and checks all."""
        parts = dict.fromkeys([self.cursor, self.newest, *self.stamps])
        return self.cursor and ".".join(filter(None, parts))

    def see(self, event_id: str | None) -> None:
        """Some of the items that came before this id are being stored."""
        if event_id != self.event_id:
            self.newest = event_id

    def advance(self, event_id: str | None, *, is_ready: bool = False) -> None:
        """All of them are. Until a watch sends an id, its changes have the one that it began with."""
        if event_id == self.event_id:
            return
        self.cursor = self.newest = event_id
        if is_ready:
            self.stamps = []

    def rewind(self) -> None:
        """Goes back to before the last batch. If a reset came in between, the next watch begins with another."""
        if self.newest:
            self.stamps.append(self.newest)
        self.cursor = self.newest = self.before_batch
