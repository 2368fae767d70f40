"""Scenarios in which nodes are moved or rolled back.

A device must reload its data if, and only if, it has seen a write that the server has lost.
"""

from itertools import product

from troupe_k2v import Write

from .catalogue import for_each_kind, in_a_browser, with_both_kinds
from .devices import Device
from .store import WAIT_SECONDS_MAX, User, wait_until
from .scenarios import interrupt


def go_offline(device: Device) -> None:
    device.link.set_up(False)
    device.restart()


def come_back(device: Device) -> dict[str, list[str]]:
    device.link.filter_events = lambda chunk: chunk
    device.link.write_fault = lambda _: None
    device.link.events = b""
    device.link.set_up(True)
    return device.sync()


def assert_given_back(user: User, device: Device, key: str) -> None:
    """The store goes back to before it had the item, which the device holds."""
    go_offline(device)
    user.store.roll_back()
    assert key not in user.items()
    assert come_back(device) == user.items()
    assert key in user.items()


@with_both_kinds
def a_moved_folder_costs_a_device_nothing(user: User, *kinds) -> None:
    user.partition.set_many({"deleted": "old", "edited": "old", "count": "100"})
    devices = [kind() for kind in kinds]
    for device in devices:
        device.sync()
        device.link.set_up(False)
    user.partition.delete("deleted")
    user.partition.set_many({"edited": "new", "count": "110"})

    for index in range(len(user.store.nodes)):
        user.store.move(index)
    for device in devices:
        assert come_back(device) == user.items() == {"count": ["110"], "edited": ["new"]}
        assert b"event: reset" not in device.link.events


@for_each_kind
def a_rollback_in_place_loses_no_newer_note_and_spares_a_device_that_saw_none(user: User, kind) -> None:
    user.partition.set("deleted", "old")
    absent = kind()
    absent.sync()
    absent.link.set_up(False)
    user.partition.delete("deleted")
    user.store.take_images()

    # The images know nothing of the timeline that begins here.
    user.store.restart(0)
    device = kind()
    user.partition.set("received", "new")
    device.call("set", {"written": "new"})
    notes = device.sync()
    device.link.set_up(False)

    # By its return its cursor has expired too, which alone would mean that the notes were deleted.
    user.store.roll_back()
    user.await_collection()
    assert user.items() == {}
    assert come_back(device) == come_back(absent) == user.items() == notes
    assert b"event: reset" not in absent.link.events


@for_each_kind
def an_own_write_beyond_the_cursor_outlasts_a_rollback(user: User, kind) -> None:
    device = kind()
    for fault in ("pass", "lose", "unstamped"):

        def end_watches(_: bytes, fault=fault) -> str:
            device.link.filter_events = lambda _: b""
            device.link.write_fault = lambda _: None
            return fault

        device.sync()
        user.store.take_images()
        device.link.write_fault = end_watches
        device.call("set", {fault: "x"})
        wait_until("the write is confirmed", lambda: device.call("status")["unsent"] == 0)
        assert_given_back(user, device, fault)


@for_each_kind
def an_item_of_a_read_that_broke_off_outlasts_a_rollback(user: User, kind) -> None:
    def break_off_after_an_item(chunk: bytes) -> bytes:
        before, start, rest = chunk.partition(b"event: item\n")
        if not start:
            return chunk
        device.link.is_up = False
        return before + start + rest.splitlines()[0] + b"\n\n"

    device = kind()
    device.sync()
    go_offline(device)
    user.store.take_images()
    user.partition.set_many({"first": "x", "second": "x"})

    device.link.filter_events = break_off_after_an_item
    device.link.set_up(True)
    wait_until("one item has arrived", lambda: device.call("entries"))
    [key] = device.call("entries")
    assert_given_back(user, device, key)


@in_a_browser
def an_item_that_was_stored_during_the_merge_of_another_outlasts_a_rollback(user: User, kind) -> None:
    device = kind()
    device.sync()
    go_offline(device)
    for value in "ab":
        user.partition.insert("early", value)
    user.store.take_images()
    device.call("holdMerges")
    device.link.write_fault = lambda _: "reset"
    device.link.set_up(True)
    wait_until("a merge holds up the copy", lambda: device.call("observed")["merges"])

    # These and their stamp gather in one step, whose merge never ends.
    entries = [("first", "x"), ("merged", "a"), ("merged", "b")]
    user.store.bucket.write(Write(user.partition.key, *entry) for entry in entries)
    device.call("releaseMerges", 2)
    device.call("holdMerges")
    wait_until("the other item is stored", lambda: "first" in device.call("entries"))
    assert_given_back(user, device, "first")


@for_each_kind
def an_item_that_arrived_before_the_cursor_was_set_back_outlasts_a_rollback(user: User, kind) -> None:
    device = kind()
    device.call("count")
    interrupt(device, "reset", "count")
    [receipt] = user.partition.keys(prefix="~copy/")
    etag = user.partition.get(receipt).etag
    user.store.take_images()
    device.link.write_fault = lambda _: "reset"
    device.link.set_up(True)
    user.partition.set("theirs", "x")
    wait_until("it arrives during the batch", lambda: "theirs" in device.call("entries"))

    # The device cancels its batch before any watch can tell it of the loss.
    go_offline(device)
    user.store.roll_back()
    device.link.filter_events = lambda _: b""
    device.link.write_fault = lambda _: None
    device.link.set_up(True)
    wait_until("the cancellation is stored", lambda: user.partition.get(receipt).etag != etag)
    watches = len(device.link.watched)
    wait_until("it watches again", lambda: len(device.link.watched) > watches + 1)
    assert come_back(device) == user.items() == {"count": ["2"], "theirs": ["x"]}


@for_each_kind
def a_reader_can_give_up_what_the_store_has_lost(user: User, kind) -> None:
    user.partition.set("bread", "3")
    user.store.take_images()
    user.partition.set_many({"rent": "900", "typo": "5000", "edited": "old"})
    reader = kind(merge=None, limits={"write": False})
    reader.sync()
    reader.link.set_up(False)
    reader.call("set", {"edited": "new"})

    # The owner has given everything back, and has deleted two items since.
    user.store.roll_back()
    user.partition.set("rent", "990")
    come_back(reader)
    refused = reader.call("status")["refused"]
    assert refused == dict.fromkeys(["rent", "typo", "edited"], "AccessDenied")
    for key in refused:
        reader.call("revert", key)
    assert reader.sync() == user.items() == {"bread": ["3"], "rent": ["990"]}

    # What it has given up is an item like any other.
    user.partition.set("typo", "5000")
    assert reader.sync() == user.items()
    assert reader.call("status")["unsent"] == 0


@for_each_kind
def revert_keeps_the_last_copy_of_an_item_until_the_store_refuses_that_too(user: User, kind) -> None:
    user.store.take_images()
    user.partition.set_many({"small": "old", "large": "v" * 6000})
    device = kind(limits={"stored_bytes": 5000})
    device.sync()
    device.link.set_up(False)
    device.call("set", {"small": "v" * 7000})

    user.store.roll_back()
    come_back(device)
    assert device.call("status")["refused"] == dict.fromkeys(["small", "large"], "QuotaExceeded")
    for key in ("small", "large"):
        device.call("revert", key)
    assert device.sync() == user.items() == {"small": ["old"]}


@for_each_kind
def collected_deletions_spare_their_neighbours_and_unsent_edits(user: User, kind) -> None:
    keys = [f"{number:03}" for number in range(330)]
    user.partition.set_many(dict.fromkeys(keys, "old"))
    device = kind()
    device.sync()
    device.call("set", {"329": "leaves a receipt"})
    device.sync()
    device.link.set_up(False)
    device.call("set", {"000": "new old", "new": "x"})

    # More than a step's worth of neighbours, and some at the end.
    user.partition.delete_range(prefix="0")
    user.partition.delete_range(prefix="32")
    user.partition.delete_range(prefix="~copy/")
    for key in ("101", "103", "166", "167", "168"):
        user.partition.delete(key)
    user.await_collection()
    come_back(device)

    # Without its receipt, the device cannot rule out that a copy of its file has sent the edit.
    assert device.call("status")["refused"] == {"000": "MaybeSent"}
    device.call("set", {"000": device.call("read", "000")[0]})
    assert device.sync() == user.items()
    assert user.items()["000"] == ["new"] and len(user.items()) == 217


def losses(user: User) -> list[tuple]:
    """The ways to save the store and go back to that state. A restore changes all ETags, and a rollback does not."""
    store = user.store
    return [(store.take_images, store.roll_back), (store.back_up, store.restore_into_new_cluster)]


@for_each_kind
def a_copy_sends_nothing_to_another_store_until_the_application_accepts_it(user: User, kind) -> None:
    user.partition.set_many({"private": "x", "deleted": "x"})
    device = kind()
    device.sync()
    assert device.call("acceptStore") == "InvalidRequest"
    interrupt(device, "lose", "count")
    device.call("set", {"unsent": "x", "deleted": None})
    items = device.call("entries")

    def meet_another_store() -> None:
        go_offline(device)
        user.store.replace_cluster()
        user.partition.set_many({"junk": "x", "deleted": "x"})
        device.link.set_up(True)
        assert device.call("sync", WAIT_SECONDS_MAX) == device.call("status")["error"] == "UnknownStore"
        assert device.call("entries") == items
        assert [*user.partition.keys()] == ["deleted", "junk"]

    # Its own store has applied the batch in flight, which the other store cannot know.
    meet_another_store()
    user.store.bring_back_cluster()
    assert come_back(device) == user.items() == items

    meet_another_store()
    assert device.call("acceptStore") is None
    assert device.sync() == user.items() == {**items, "junk": ["x"], "deleted": ["x"]}


@with_both_kinds
def a_move_to_a_new_cluster_changes_nothing_on_the_devices(user: User, *kinds) -> None:
    user.partition.set_many({"deleted": "old", "edited": "old", "count": "100"})
    devices = [kind() for kind in kinds]
    for device in devices:
        device.sync()
        device.link.set_up(False)
        device.call("count")
    user.partition.delete("deleted")
    user.partition.set_many({"edited": "new", "count": "110"})

    user.store.back_up()
    user.store.restore_into_new_cluster()
    for device in devices:
        assert come_back(device) == user.items()
        assert b"event: reset" not in device.link.events
    assert user.items() == {"count": ["112"], "edited": ["new"]}


@for_each_kind
def a_merge_that_reads_an_unknown_base_leaves_siblings(user: User, kind) -> None:
    for value in ("100", "110"):
        user.partition.insert("count", value)
    assert kind().sync() == user.items() == {"count": ["100", "110"]}


@for_each_kind
def a_device_keeps_its_own_deletions_and_edits_through_a_loss(user: User, kind) -> None:
    for (save, go_back), syncs_first in product(losses(user), (True, False)):
        user.partition.delete_range(all=True)
        user.partition.set_many({"deleted": "old", "edited": "old", "count": "100"})
        if not syncs_first:
            save()
            user.partition.set("deleted", "old")
        device = kind()
        device.sync()
        if syncs_first:
            save()

        for text in ("newer", "newest"):
            device.sync()
            device.call("set", {"deleted": None, "edited": text})
            device.call("count")
        device.sync()
        go_offline(device)
        device.call("count")

        go_back()
        assert come_back(device) == user.items() == {"count": ["103"], "edited": ["newest"]}
        device.link.set_up(False)


@with_both_kinds
def a_loss_does_not_undo_what_others_have_done_since(user: User, *kinds) -> None:
    for (save, go_back), kind in product(losses(user), kinds):
        user.partition.delete_range(all=True)
        user.partition.set_many({"deleted": "x", "edited": "old", "switch": "on", "again": "x", "count": "100"})
        device = kind(merge=None)
        device.sync()
        device.call("set", {"switch": "off", "again": None})
        device.sync()
        save()
        for _ in range(2):
            device.call("count")
            device.sync()
        go_offline(device)

        # Three of these values equal one that the device has replaced.
        go_back()
        user.partition.delete("deleted")
        since = {"edited": "new", "switch": "on", "again": "x", "count": "101"}
        user.partition.set_many(since)
        expected = {key: [value] for key, value in since.items()} | {"count": ["101", "102"]}
        assert come_back(device) == user.items() == expected
        device.link.set_up(False)


@for_each_kind
def a_rollback_undoes_the_mistake_of_a_back_end(user: User, kind) -> None:
    user.partition.set_many({"deleted": "right", "edited": "right"})
    device = kind(merge=None)
    device.sync()
    user.store.take_images()
    user.partition.delete("deleted")
    user.partition.set("edited", "wrong")
    device.sync()
    go_offline(device)

    user.store.roll_back()
    assert come_back(device) == user.items() == {"deleted": ["right"], "edited": ["right", "wrong"]}


@with_both_kinds
def equal_unsent_edits_both_count_after_a_loss(user: User, *kinds) -> None:
    user.partition.set("count", "100")
    user.store.take_images()
    user.partition.set("lost", "x")
    devices = [kind() for kind in kinds * 2]
    for device in devices:
        device.sync()
        go_offline(device)

    for pair in (devices[:2], devices[:1:-1]):
        user.store.roll_back()
        for device in pair:
            device.call("count")
            come_back(device)
            device.link.set_up(False)
        assert user.items()["count"] == ["102"]


@with_both_kinds
def an_edit_that_another_device_may_have_written_back_is_held_back(user: User, *kinds) -> None:
    for first, second in (kinds, kinds[::-1]):
        user.partition.delete_range(all=True)
        user.store.take_images()
        user.partition.set("count", "100")
        sender, other = first(), second()
        interrupt(sender, "lose", "count")
        wait_until("the batch is applied", lambda: user.items() == {"count": ["101"]})
        other.sync()
        go_offline(other)

        user.store.roll_back()
        come_back(other)
        sender.link.set_up(True)
        wait_until("it is held back", lambda: sender.call("status")["refused"] == {"count": "MaybeSent"})
        assert user.items() == {"count": ["101"]}
        for device in (sender, other):
            device.link.set_up(False)


@with_both_kinds
def a_replaced_value_goes_again_although_another_device_has_returned_first(user: User, *kinds) -> None:
    for first, second in (kinds, kinds[::-1]):
        user.partition.set("note", "old")
        editor, other = first(merge=None), second(merge=None)
        editor.sync()
        user.store.take_images()
        user.partition.insert("note", "sibling")
        editor.sync()
        editor.call("set", {"note": "new"})
        for device in (editor, other):
            device.sync()
            go_offline(device)

        user.store.roll_back()
        assert come_back(other) == {"note": ["new", "old"]}
        assert come_back(editor) == user.items() == {"note": ["new"]}
        for device in (editor, other):
            device.link.set_up(False)


@for_each_kind
def a_device_keeps_an_edit_that_a_copy_of_its_file_has_sent_through_a_loss(user: User, kind) -> None:
    for save, go_back in losses(user):
        user.partition.delete_range(all=True)
        user.partition.set_many({"deleted": "old", "edited": "old", "count": "100"})
        old = kind()
        old.sync()
        save()
        go_offline(old)
        old.call("set", {"deleted": None, "edited": "new"})
        old.call("count")
        new = old.copy_to(kind())
        come_back(old)
        old.end()

        # The receipt shows that the old device has sent these edits, so the new one sends only its own.
        new.call("count", 10)
        come_back(new)
        go_offline(new)

        go_back()
        assert come_back(new) == user.items() == {"count": ["111"], "edited": ["new"]}
        new.end()


@for_each_kind
def a_value_stays_replaced_through_a_loss_although_a_later_edit_was_held_back(user: User, kind) -> None:
    for save, go_back in losses(user):
        user.partition.set("count", "100")
        old = kind()
        old.sync()
        save()
        old.link.set_up(False)
        old.call("count")
        new = old.copy_to(kind())
        come_back(new)
        new.end()

        # The receipt shows that the first edit was sent, but the second has overwritten its value.
        old.call("count", 10)
        old.link.set_up(True)
        assert old.call("sync", WAIT_SECONDS_MAX) == "Unsent"
        old.call("revert", "count")
        old.sync()
        go_offline(old)

        go_back()
        assert come_back(old) == user.items() == {"count": ["101"]}
        old.end()
