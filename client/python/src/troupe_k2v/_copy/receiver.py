"""Applies the server's changes to the local copy, in short SQLite transactions and independently of the sender."""

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import TypeAlias

from .. import _limits as limits
from .. import _wire as wire
from .._arguments import Delete
from .._calls import backoff
from .._errors import Denied, InvalidRequest, K2VError, Unavailable
from .._items import Change, Content, CursorMoved, Item, ItemChanged, Prune, Ready, Reset, Value
from .._receipts import RECEIPTS
from . import batches, history, remote, shared_stream
from .merge_base import MergeBase, UnknownBase
from .position import Position
from .receipt import Receipt
from .record import ABSENT, MergeValues, Record, RemoteItem, Values, etag_of, values_of
from .session import Session
from .status import SyncProgress
from .step import KeyRange, Step

Merge: TypeAlias = Callable[[MergeBase, Content, Content], Value | Delete]

Inbox: TypeAlias = asyncio.Queue[Change | Exception]


def merger(merge: Merge | None, partition_key: str, key: str) -> MergeValues | None:
    """Adapts the application's `merge` function, if there is one, to the values of the item `key`."""
    if not merge:
        return None

    def call(base: Values | None, *sides: Values) -> Values:
        old, ours, others = (wire.content(partition_key, {"sk": key, "v": side}) for side in (base or [], *sides))
        ancestor = UnknownBase(partition_key, key) if base is None else MergeBase(**vars(old), is_unknown=False)
        return values_of(merge(ancestor, ours, others))

    return call


class Receiver:
    """Watches the partition, and applies the server's changes to the local copy.

    A watch event does not show whether it was produced before or after the batch in flight, so the receiver skips
    events for that batch's items. Once the batch's result is known, the sender rewinds the cursor and calls `restart`
    to fetch these items again.
    """

    def __init__(self, session: Session, merge: Merge | None) -> None:
        self.has_checked_receipt = False
        """Whether the check for a file restored from a backup is done. Nothing is merged or sent before that check."""
        self.is_ready = False
        """Whether the local copy has received everything that the server had when the current watch started."""
        self.asked = 0
        """The number of `sync` calls that had been made when the current watch started."""
        self.has_skipped = False
        self._session = session
        self._disk = session.disk
        self._partition = session.partition
        self._merge = merge
        self._attempt: asyncio.Task[None] | None = None
        self._has_asked_total = False
        self._has_merged_backlog = False
        self._idle_at = 0.0
        self._replaced: history.Replaced | None = None

    async def run(self) -> None:
        while True:
            async with asyncio.TaskGroup() as tasks:
                self._attempt = tasks.create_task(self._try_to_follow())

    def restart(self) -> None:
        """Cancels the current watch, discarding its undelivered events. A new watch then starts from the
        saved cursor.
        """
        self.is_ready = False
        if self._attempt:
            self._attempt.cancel()

    async def _try_to_follow(self) -> None:
        self.asked = self._disk.state.asked
        self._report(is_receiving=True)
        loop = asyncio.get_running_loop()
        silence = loop.call_later(limits.COPY_SILENCE_UNTIL_OFFLINE, self._report_silence, time.monotonic())

        try:
            await self._check_receipt()
            await self._forget_bases()
            await self._follow()
            await self._idle()
            self.is_ready = False
        except Exception as error:
            self.is_ready = False
            await self._back_off(error)
        finally:
            silence.cancel()

    async def _back_off(self, error: Exception) -> None:
        # A node ends a watch when its credentials become invalid. This is not an outage: the next watch renews them, or
        # is denied.
        if isinstance(error, Unavailable) and error.code in ("ExpiredToken", "RevokedToken", "AccessDenied"):
            await asyncio.sleep(backoff(1, limits.COPY_BACKOFF_BASE, limits.COPY_BACKOFF_MAX).seconds)
            return

        self._session.is_following = False
        if isinstance(error, Denied):
            self._partition._caller.credentials.suspect()
        await self._session.back_off(self._session.receiving, error, self.asked)
        if isinstance(error, Denied):
            await remote.renew_suspect_credentials(self._partition)

    def _report(self, *, is_receiving: bool) -> None:
        self._session.is_receiving = is_receiving
        self._session.report()

    def _report_silence(self, began: float) -> None:
        """Reports the local copy as offline if no endpoint has responded since the monotonic time `began`.

        Called from a timer, because requests take minutes to fail if the network silently drops packets.
        """
        failures = self._session.receiving
        if not (self.is_ready or failures.last or self._partition._caller.has_answer_since(began)):
            failures.last = Unavailable("no endpoint answers")
            self._session.report()

    async def _check_receipt(self) -> None:
        state = self._disk.state
        if not self.has_checked_receipt and (state.unsent or state.batch):
            receipt, stamp = await remote.read_receipt(self._partition, state.receipt)
            # The sender is about to ask for the outcome of the batch in flight, which only its own store knows.
            if state.batch and not receipt:
                await self._check_store()
            with self._disk.step() as step:
                batches.notice_copy(step, receipt, self._disk.last_edit_at_open, stamp)
        self.has_checked_receipt = True
        self._session.signal.notify()

    async def _check_store(self) -> None:
        if proof := self._disk.state.position.proof:
            _refuse_other_store(await remote.reset_for(self._partition, proof))

    async def _follow(self) -> None:
        """Starts a watch, and applies its changes to the local copy.

        Returns when the local copy has caught up and no item has changed for `COPY_QUIET_BEFORE_IDLE`, or when the
        watch must be restarted.
        """
        inbox: Inbox = asyncio.Queue(limits.COPY_STEP_ITEMS)
        listening = asyncio.create_task(self._listen(inbox))
        try:
            while changes := await self._next_changes(inbox):
                _refuse_other_store(changes[0])
                self._report(is_receiving=True)
                if await self._is_doubtful_batch_applied():
                    self.is_ready = False
                    return
                await self._apply(changes)
                if self.is_ready and self._disk.state.predecessor:
                    self.is_ready = False
                    return
                if not all(isinstance(change, CursorMoved) for change in changes):
                    self._idle_at = asyncio.get_running_loop().time() + limits.COPY_QUIET_BEFORE_IDLE

                self._session.receiving.clear()
                self._report(is_receiving=not self.is_ready)
                await self._ask_total()
        finally:
            listening.cancel()

    async def _listen(self, inbox: Inbox) -> None:
        event_id = self._disk.state.position.event_id
        try:
            async with aclosing(remote.watch(self._partition, [self._partition.key], event_id)) as watch:
                async for change in watch:
                    await inbox.put(change)
        except Exception as error:
            await inbox.put(error)

    async def _next_changes(self, inbox: Inbox) -> list[Change]:
        try:
            async with asyncio.timeout_at(self._idle_at if self.is_ready else None):
                first = await inbox.get()
        except TimeoutError:
            return []
        if isinstance(first, Exception):
            raise first

        changes = [first]
        while not inbox.empty():
            change = inbox.get_nowait()
            if isinstance(change, Exception):
                # Put the error back, so that the changes received before it are applied first.
                inbox.put_nowait(change)
                break
            changes.append(change)
        return changes

    async def _idle(self) -> None:
        if self.is_ready and (cursor := self._disk.state.position.event_id):
            with suppress(TimeoutError):
                async with asyncio.timeout(limits.COPY_IDLE_MAX):
                    await shared_stream.await_change(self._partition, cursor)

    async def _is_doubtful_batch_applied(self) -> bool:
        """Reads the device's receipt, and returns whether a delayed request has applied a batch that was abandoned.

        If not, none of the watch events received so far can contain that batch's writes.
        """
        if not self._disk.state.doubtful:
            return False
        receipt, stamp = await remote.read_receipt(self._partition, self._disk.state.receipt)
        with self._disk.step() as step:
            return batches.review_doubtful(step, receipt, stamp, self._partition._caller.node_time())

    async def _ask_total(self) -> None:
        progress = self._disk.state.progress
        if self._has_asked_total or not progress or progress.received <= limits.COPY_LISTING_SHORT:
            return
        self._has_asked_total = True
        with suppress(K2VError):
            total = await remote.count_items(self._partition)
            with self._disk.step() as step:
                step.state.progress = replace(progress, total=max(total, progress.received))

    async def _apply(self, changes: list[Change]) -> None:
        for are_items, group in groupby(changes, lambda change: isinstance(change, ItemChanged | CursorMoved)):
            adjacent = list(group)
            if are_items:
                items = {change.item.sort_key: change.item for change in adjacent if isinstance(change, ItemChanged)}
                await self._receive({**items}, adjacent[-1], is_all=True)
                continue

            for change in adjacent:
                if isinstance(change, Reset):
                    await self._reset(change)
                elif isinstance(change, Prune):
                    await self._prune(change)
                elif isinstance(change, Ready):
                    await self._become_ready(change)

    async def _reset(self, reset: Reset) -> None:
        self.is_ready = self._session.is_following = self._has_asked_total = False
        self.has_skipped = True
        if reset.reason == "new":
            await self._check_store()
        intact = await self._find_intact_version()

        with self._disk.step() as step:
            history.begin_recovery(step, intact, is_loss=reset.reason == "lost")
            state = step.state
            state.position = Position(reset.cursor)
            state.progress = SyncProgress(0, None)
            state.forgetting_after = ""
            state.receipt_etag = ABSENT
        await self._forget_bases()

    async def _find_intact_version(self) -> int:
        """Returns the version of the newest checkpoint that the server still has, or -1, by a binary search."""
        with self._disk.step(writes=False) as step:
            candidates = [*history.event_ids(step).items()]

        intact = -1
        while candidates:
            middle = len(candidates) // 2
            version, event_id = candidates[middle]
            reset = await remote.reset_for(self._partition, event_id)
            if not reset:
                intact = version
            # A checkpoint is foreign if it is older than the bucket's origin, so a later checkpoint may be intact.
            candidates = candidates[:middle] if reset and not reset.is_foreign else candidates[middle + 1 :]
        return intact

    async def _forget_bases(self) -> None:
        """Clears the bases that the server may have lost, and prepares to recognise replaced values in its listing."""
        while (after := self._disk.state.forgetting_after) is not None:
            with self._disk.step() as step:
                records = step.page(KeyRange().above(after))
                for record in records:
                    if history.may_have_lost_base(step.state, record):
                        step.store(record, record.without_base())
                step.state.forgetting_after = records[-1].key if records else None
            await asyncio.sleep(limits.COPY_STEP_DELAY)

        if recovery := self._disk.state.recovery:
            with self._disk.step(writes=False) as step:
                self._replaced = history.Replaced(step, recovery)

    async def _prune(self, prune: Prune) -> None:
        self.is_ready = False
        keys = KeyRange().above(prune._after or "")
        if prune._upto is not None:
            keys = keys.at_most(prune._upto)

        await self._receive_deletions(keys, lambda record: prune.is_deleted(record.key), prune)
        await self._receive(dict.fromkeys(filter(prune.is_deleted, [self._disk.state.receipt])), prune, is_all=True)

    async def _receive_deletions(self, keys: KeyRange, is_deleted: Callable[[Record], bool], event: Change) -> None:
        while True:
            with self._disk.step(writes=False) as step:
                page = step.page(keys)
            if not page:
                return
            await self._receive({record.key: None for record in page if is_deleted(record)}, event)
            await asyncio.sleep(limits.COPY_STEP_DELAY)
            keys = keys.above(page[-1].key)

    async def _become_ready(self, ready: Ready) -> None:
        # The server has not lost these items. It has not listed them either, so they were deleted.
        if (recovery := self._disk.state.recovery) and recovery.intact >= 0:
            await self._receive_deletions(KeyRange(), partial(history.awaits_listing, self._disk.state), ready)

        # An expired value fails a write condition immediately, but the watch may report the expiry late. Treat such
        # items as deleted.
        soon = self._partition._caller.node_time() + limits.CLOCK_ERROR_MAX
        with self._disk.step(writes=False) as step:
            contended = [step.record(key) for key in step.state.contended]
        if expired := [record.key for record in contended if any(at and at < soon for at in record.base_expires)]:
            await self._receive(dict.fromkeys(expired), ready)
        if self._merge and not self._has_merged_backlog:
            await self._merge_backlog()

        with self._disk.step() as step:
            state = step.state
            state.position.advance(ready.cursor, is_ready=True)
            state.contended = []
            state.clock_offset = round(self._partition._caller.node_time() - time.time())
            state.progress = state.recovery = self._replaced = None
            batches.end_inheritance(step)
            history.take_checkpoint(step)
        self.is_ready = self._session.is_following = True

    async def _merge_backlog(self) -> None:
        """Merges the conflicts that were received while the local copy was synced without a working `merge`
        function.
        """
        with self._disk.step(writes=False) as step:
            keys = step.unmerged_keys()

        for first in range(0, len(keys), limits.COPY_STEP_ITEMS):
            with self._disk.step(writes=False) as step:
                records = [step.record(key) for key in keys[first : first + limits.COPY_STEP_ITEMS]]
            await self._merge_and_store({record.key: record.unmerged for record in records if record.unmerged})
            await asyncio.sleep(limits.COPY_STEP_DELAY)
        self._has_merged_backlog = True

    async def _receive(self, items: dict[str, Item | None], last: Change, *, is_all: bool = False) -> None:
        """Merges and saves items that the watch has reported up to the event `last`. `None` stands for a deleted item.

        `is_all` means that these are all remaining items up to that event, so that the cursor can advance to it.
        """
        receipts = {key: items.pop(key) for key in list(items) if key.startswith(RECEIPTS)}

        def end_step(step: Step, is_last: bool) -> None:
            step.state.position.see(last.cursor)
            if is_last:
                self._hear(step, receipts)
                if is_all:
                    step.state.position.advance(last.cursor)
                if is_all and self.is_ready:
                    history.take_checkpoint(step)

        remote_items = {key: RemoteItem.of(item) for key, item in items.items()}
        if self._has_conflicts(remote_items):
            await self._check_for_copies()
        await self._merge_and_store(remote_items, end_step)

    def _has_conflicts(self, items: dict[str, RemoteItem]) -> bool:
        if not self._disk.state.unsent:
            return False
        with self._disk.step(writes=False) as step:
            records = map(step.record, items)
            return any(each.edits and not each.is_sent and each.base != items[each.key].values for each in records)

    async def _check_for_copies(self) -> None:
        """Reads the device's receipt before a merge, because another copy of the file may have sent the same edit."""
        while True:
            receipt, stamp = await remote.read_receipt(self._partition, self._disk.state.receipt)
            with self._disk.step() as step:
                state = step.state
                if not state.batch:
                    batches.notice_removal(step, receipt)
                    batches.notice_copy(step, receipt, self._disk.last_edit_at_open, stamp)
                    return
                if not batches.is_foreign(state, receipt) and not batches.is_removed(state, receipt):
                    return

            # The batch in flight will fail its condition, and only the sender may end that batch.
            self.has_skipped = True
            await self._session.signal.until(lambda: not self._disk.state.batch)

    async def _merge_and_store(
        self, items: dict[str, RemoteItem], end_step: Callable[[Step, bool], None] = lambda *_: None
    ) -> None:
        """Merges the server's `items` with local edits and saves them, repeating this for items that are edited
        meanwhile.

        `end_step` runs in each SQLite write transaction, and its second argument tells whether that transaction is the
        last.
        """
        while True:
            # `merge` may be slow, so it runs outside any transaction. It runs again for an item that was edited
            # meanwhile.
            with self._disk.step(writes=False) as step:
                records = [step.record(key) for key in items]
            self.has_skipped |= any(record.is_sent for record in records)
            merged = [(old, self._merged(old, items[old.key])) for old in records if not old.is_sent]

            with self._disk.step() as step:
                items = {key: items[key] for key in self._store(step, merged)}
                end_step(step, not items)
            if not items:
                return
            await asyncio.sleep(0)

    def _merged(self, record: Record, item: RemoteItem) -> Record:
        if predecessor := self._disk.state.predecessor:
            record = predecessor.account_for(record, item, self._disk.last_edit_at_open)
        merge = merger(self._merge, self._partition.key, record.key)
        if not (recovery := self._disk.state.recovery):
            return record.received(item, merge)

        replaced = self._replaced.among(record.key, item) if self._replaced and not record.base else []
        return record.received(item, merge, replaced, may_be_sent=record.was_tried or recovery.doubts_edits)

    def _store(self, step: Step, merged: list[tuple[Record, Record]]) -> list[str]:
        """Saves each (old, new) pair in `merged` whose record still equals `old`, and updates the sync progress.

        Returns the keys of the records that were changed during the merge, and must be merged again.
        """
        stored = set()
        arrivals = 0
        for old, new in merged:
            if step.record(old.key) == old:
                is_relisted = history.awaits_listing(step.state, old)
                step.store(old, new, is_relisted=is_relisted)
                stored.add(old.key)
                arrivals += bool(new.base) and (is_relisted or not old.base)

        state = step.state
        state.contended = [key for key in state.contended if key not in stored]
        if progress := state.progress:
            received = progress.received + arrivals
            state.progress = SyncProgress(received, progress.total and max(progress.total, received))
        return [old.key for old, _ in merged if old.key not in stored]

    def _hear(self, step: Step, receipts: dict[str, Item | None]) -> None:
        state = step.state
        for key, item in receipts.items():
            if key != state.receipt:
                self._session.turns.hear(key, Receipt.of(item))
            elif state.batch:
                self.has_skipped = True
            elif not batches.notice_copy(step, item, self._disk.last_edit_at_open):
                batches.notice_removal(step, item)
                state.receipt_etag = etag_of(item)


def _refuse_other_store(change: Change | None) -> None:
    if isinstance(change, Reset) and change.is_foreign:
        problem = "this local copy belongs to another bucket or cluster, so it syncs nothing"
        advice = "correct the address, call `erase` to start over, or call `accept_store` to upload its items here"
        raise InvalidRequest(f"{problem}: {advice}", code="UnknownStore")
