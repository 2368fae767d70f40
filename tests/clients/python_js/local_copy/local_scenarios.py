"""Scenarios for an application's local reads and notifications, and for signing out."""

import time

from .catalogue import for_each_kind, in_a_browser
from .store import User, wait_until


@for_each_kind
def signing_out_erases_all_copies_of_the_user_and_unsent_edits_only_on_request(user: User, kind) -> None:
    notes = user.partition.key
    closed = f"{user.prefix}closed"
    device = kind()
    device.call("use", closed)
    device.call("set", {"sent": "x"})
    device.sync()
    device.call("close")
    device.link.set_up(False)
    device.call("use", notes)
    device.call("set", {"draft": "x", "letter": "x"})

    # Another tab has another user, whose name begins alike.
    device.open(signed_in="anna")
    device.call("set", {"draft": "of Anna"})
    assert device.call("listAll", "ann") == {closed: 0, notes: 2}
    assert device.call("listAll", "bob") == {}
    assert device.call("eraseAll", "ann", False) == "Unsent"
    assert f"2 in {notes}" in device.call("lastError").replace('"', "").replace("'", "")
    assert device.call("listAll", "ann") == {closed: 0, notes: 2}
    assert len(device.call("entries", tab=0)) == 2

    assert device.call("eraseAll", "ann", True) is None
    wait_until("the first tab is told", lambda: "Closed" in device.call("observed", tab=0)["errors"])
    assert device.call("set", {"late": "x"}, tab=0) == device.call("entries", tab=0) == "Closed"
    assert device.call("listAll", "ann") == {}

    device.link.set_up(True)
    assert device.sync() == user.items() == {"draft": ["of Anna"]}
    assert device.call("eraseAll", "anna", False) is None
    wait_until("nothing is left", lambda: not device.call("stored"))


@for_each_kind
def the_next_user_of_a_device_neither_sees_nor_sends_the_edits_of_the_last(user: User, kind) -> None:
    def sign_in(name: str) -> None:
        device.call("close")
        device.open_copy(signed_in=name)

    device = kind()
    device.link.set_up(False)
    device.call("set", {"draft": "of Ann"})
    sign_in("bob")
    device.link.set_up(True)
    assert device.sync() == user.items() == {}
    sign_in("ann")
    assert device.sync() == user.items() == {"draft": ["of Ann"]}


@in_a_browser
def a_copy_needs_its_user(_: User, kind) -> None:
    device = kind()
    for name in (None, ""):
        assert device.open_copy(signed_in=name) == "InvalidRequest"
        assert device.call("listAll", name) == device.call("eraseAll", name, True) == "InvalidRequest"
    assert device.call("openWithoutUser") == "InvalidRequest"
    assert device.call("eraseAll", "ann", "no") == device.call("erase", "no") == "InvalidRequest"


@for_each_kind
def an_edit_with_an_expiry_or_of_a_receipt_is_refused_whole(_: User, kind) -> None:
    device = kind()
    for method in ("set", "setMany", "update"):
        assert device.call("setWithExpiry", method) == "InvalidRequest"
        assert "its edits have no expiry" in device.call("lastError")

    for key in ("~copy/mine", ""):
        assert device.call("setMany", {"sound": "x", key: "x"}) == "InvalidRequest"
        assert device.call("replace", key, "x") == device.call("delete", key) == "InvalidRequest"
    assert device.call("entries") == {}


@for_each_kind
def ranges_are_those_of_the_store(user: User, kind) -> None:
    device = kind()
    # JavaScript's own order has the last two the other way round.
    keys = [*(f"a/{n:03}" for n in range(230)), "a", "b", "b\0", "b\uffff", "b\U0001f600"]
    device.call("set", dict.fromkeys(keys, "x"))
    device.sync()
    device.link.set_up(False)
    device.call("delete", "a/000")
    user.partition.delete("a/000")

    for bounds in (
        {},
        {"prefix": "b"},
        {"prefix": "a/", "limit": 2},
        {"prefix": "a", "start": "a/010", "limit": 210},
        {"start": "a/228", "end": "b\0"},
        {"start": "b", "end": "a/228"},
        {"start": "b", "end": "b"},
        {"prefix": "a/", "start": "a/1", "end": "c"},
        {"prefix": "a/", "start": "a/1", "end": "0"},
        {"limit": 0},
    ):
        for options in (bounds, bounds | {"reverse": True}):
            expected = [key for key in user.partition.keys(**options) if not key.startswith("~copy/")]
            assert device.call("keys", options) == expected, options

    # A long list of keys may be read as a range, which has other items too.
    for wanted in (keys, keys[1:21], keys[1:200:5], [*keys[1:17], keys[18]], keys[30:0:-1], [keys[1]] * 20):
        expected = [[True, []] if key == "a/000" else [False, [["x", None]]] for key in wanted]
        assert device.call("details", wanted) == expected


@for_each_kind
def a_change_names_exactly_the_items_that_look_different(user: User, kind) -> None:
    def await_changed(*keys: str) -> None:
        wait_until(f"{keys} are announced", lambda: {*keys} <= {*device.call("observed")["changed"]})
        assert device.call("observed")["changed"] == [*keys]
        device.call("takeAnnouncements")

    user.partition.set_many(dict.fromkeys(["deleted", "expiring", "rewritten"], "x"))
    device = kind()
    await_changed("deleted", "expiring", "rewritten")
    device.link.set_up(False)
    device.call("set", {"mine": "x", "rewritten": "x", "absent": None})
    await_changed("mine")
    assert device.call("details", ["mine"]) == [[True, [["x", None]]]]

    user.partition.set("rewritten", "x")
    user.partition.delete("deleted")
    user.partition.touch("expiring", expires_at=int(time.time()) + 3600)
    device.link.set_up(True)
    device.sync()
    await_changed("deleted", "expiring", "mine")


@for_each_kind
def a_first_sync_comes_in_steps_and_shows_its_progress(user: User, kind) -> None:
    large = f"{user.prefix}large"
    user.store.bucket[large].set_many({f"{number:03}": "x" for number in range(1000)})
    device = kind()
    device.link.set_up(False)
    device.call("use", large)
    assert device.call("status")["progress"] == {"received": 0, "total": None}
    device.link.set_up(True)
    device.sync()
    assert device.call("status")["progress"] is None

    device.call("close")
    counts, shown = zip(*device.call("takeAnnouncements"), strict=True)
    assert sum(counts) == 1000 and max(counts) <= 200
    assert max(progress["received"] for progress in shown if progress) in range(800, 1001)
    assert {progress["total"] for progress in shown if progress} <= {None, 1000}


@for_each_kind
def a_slow_merge_holds_up_no_local_call_and_sees_later_edits(user: User, kind) -> None:
    def hold_merge(key: str) -> None:
        device.sync()
        device.link.set_up(False)
        device.call("set", {key: "1"})
        user.partition.set(key, "100")
        merges = len(device.call("observed")["merges"])
        device.call("holdMerges")
        device.link.set_up(True)
        wait_until("merge has begun", lambda: len(device.call("observed")["merges"]) > merges)

    device = kind()
    edits = {
        "count": (["count"], ["102"]),
        "set": (["set", {"set": "2"}], ["100 2"]),
        "deleted": (["delete", "deleted"], ["100"]),
        "reverted": (["revert", "reverted"], ["100"]),
    }
    for key, (edit, merged) in edits.items():
        hold_merge(key)
        assert device.call(*edit) is None
        device.call("releaseMerges")
        assert device.sync()[key] == user.items()[key] == merged


@for_each_kind
def an_edit_during_the_merge_of_old_siblings_is_kept(user: User, kind) -> None:
    for value in "12":
        user.partition.insert("count", value)
    device = kind(merge=None)
    device.sync()
    device.call("close")
    device.call("holdMerges")
    device.merge = "words"
    device.open_copy()
    wait_until("merge has begun", lambda: device.call("observed")["merges"])

    device.call("set", {"count": "50"})
    device.call("releaseMerges")
    assert device.sync() == user.items() == {"count": ["50"]}
