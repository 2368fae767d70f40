"""What a local copy remembers of its past, so that it can repair exactly what a rollback of the server has undone.

Each base that a record gets has a *version*, counted by `State.versions`. A *checkpoint* is an event id that covers all
versions up to some number. After a loss, the server can tell which checkpoints it still has. The local copy also keeps
hashes of the values that its own edits have replaced, to recognise them if they return.

    key in the table `troupe_k2v_history`   value
    checkpoints                             a list of `Checkpoint`, oldest first
    checkpoint/VERSION                      the checkpoint's event id
    replaced/SLOT                           a `Replacement`, in a ring of `COPY_REPLACEMENTS_MAX` slots
"""

import hashlib
import time
from typing import NamedTuple

from .. import _limits as limits
from .position import Position
from .record import ABSENT, Record, RemoteItem, Values, without
from .state import Recovery, State
from .step import Step


class Checkpoint(NamedTuple):
    version: int
    """The newest version that the checkpoint's event id covers."""
    time: float
    """When the checkpoint was taken, in Unix seconds. It only decides which checkpoints are kept."""


class Replacement(NamedTuple):
    """The values of one item that an edit of this device has replaced on the server."""

    old_version: int
    new_version: int
    etag: str
    """The hash of the ETag that the item had before the edit."""
    values: list[str]
    """The hashes of the replaced values."""


class Replaced:
    """Recognises the values that a rollback has brought back, although this device had replaced them."""

    def __init__(self, step: Step, recovery: Recovery) -> None:
        replacements = [Replacement(*each) for each in step.history_under("replaced/")]
        self._etags = {each.etag for each in replacements}
        # A restore changes all ETags, so values are compared too, but only those from the last common checkpoint. A
        # later value may have been written anew, as when another device counts up from the same number.
        common = [each for each in replacements if each.old_version <= recovery.common < each.new_version]
        self._values = {value for each in common for value in each.values}

    def among(self, key: str, item: RemoteItem) -> Values:
        """Returns the values of the server's `item` that this device had replaced."""
        if item.etag != ABSENT and _hash(key, item.etag) in self._etags:
            return item.values
        return [value for value in item.values if _hash(key, value) in self._values]


def note_replacement(step: Step, record: Record) -> None:
    """Remembers the server's values that the edit in `record` replaces. Call this before its base changes."""
    if not (values := without([*record.base, *record.forgotten], record.local)):
        return

    state = step.state
    hashes = [_hash(record.key, value) for value in values]
    replacement = Replacement(record.first_version, state.versions + 1, _hash(record.key, record.etag), hashes)
    step.set_history(f"replaced/{state.replacements % limits.COPY_REPLACEMENTS_MAX}", replacement)
    state.replacements += 1


def take_checkpoint(step: Step) -> None:
    """Saves the current position as a checkpoint if any base has changed. The local copy must have caught up."""
    state = step.state
    if state.batch or state.checkpointed == state.versions:
        return

    now = time.time()
    kept = [*checkpoints(step), Checkpoint(state.versions, now)]
    step.set_history(f"checkpoint/{state.versions}", state.position.event_id)
    state.checkpointed = state.versions

    # Drop the checkpoint that was the newest for the shortest time, relative to its age. A snapshot of the server is
    # least likely to be from that time.
    def worth(at: int) -> float:
        return abs(kept[at + 1].time - kept[at].time) / (abs(now - kept[at].time) + 1)

    if len(kept) > limits.COPY_CHECKPOINTS_MAX:
        dropped = kept.pop(min(range(1, len(kept) - 1), key=worth))
        step.set_history(f"checkpoint/{dropped.version}", None)
    step.set_history("checkpoints", kept)


def checkpoints(step: Step) -> list[Checkpoint]:
    return [Checkpoint(*each) for each in step.history("checkpoints") or []]


def event_ids(step: Step) -> dict[int, str]:
    """Returns the event ids of the checkpoints by their versions, oldest first."""
    return {each.version: step.history(f"checkpoint/{each.version}") for each in checkpoints(step)}


def begin_recovery(step: Step, intact: int, *, is_loss: bool) -> None:
    """Prepares for the listing after a reset. `intact` is the version of the newest checkpoint that the server has, or
    -1 if there is none.
    """
    state = step.state
    taken = checkpoints(step)
    # If the server has lost even the first checkpoint, that checkpoint is still the closest to the server's state.
    kept = [each for each in taken if each.version <= intact] or taken[:1]
    for dropped in taken[len(kept) :]:
        step.set_history(f"checkpoint/{dropped.version}", None)
    step.set_history("checkpoints", kept)
    state.checkpointed = kept[-1].version if kept else -1

    # The server may have lost edits that the predecessor's receipt counts as sent.
    doubts_edits = bool(state.recovery and state.recovery.doubts_edits)
    if is_loss and state.predecessor:
        state.predecessor = None
        doubts_edits = True
    state.recovery = Recovery(intact, state.checkpointed, doubts_edits)


def may_have_lost_base(state: State, record: Record) -> bool:
    """Returns whether the server may have lost the version of the item that `record` is based on."""
    is_later = bool(record.base) and record.version > (state.recovery or Recovery()).intact
    # The end of the batch in flight causes another reset, which handles the batch's items.
    return (is_later or bool(record.deferred or record.maybe_sent)) and not record.is_sent


def awaits_listing(state: State, record: Record) -> bool:
    """Returns whether `record` has kept its base through a reset, and the listing has not included its item yet."""
    return bool(state.recovery and record.base and record.version <= state.recovery.intact)


def forget_store(step: Step) -> None:
    """Discards everything that ties the local copy to its store, so that the next sync merges its items into any
    store.
    """
    step.clear_history()
    step.state.position = Position()
    step.state.checkpointed = -1


def _hash(key: str, text: str) -> str:
    return hashlib.sha256(f"{text} {key}".encode()).hexdigest()[:16]
