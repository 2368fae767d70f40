"""Scenarios for cases that the random run reaches only by chance, or never.

A scenario's arguments are functions that create devices: see catalogue.py.
"""

from .catalogue import for_each_kind, with_both_kinds
from .devices import Device, PythonDevice
from .store import WAIT_SECONDS_MAX, User, wait_until


def interrupt(device: Device, fault: str, *call) -> None:
    """The batch of this call meets the fault, and the link goes down."""
    device.sync()
    device.link.trap = fault
    device.call(*call)
    wait_until("the batch is sent", lambda: not device.link.is_up)


@for_each_kind
def edits_without_a_network_outlast_a_kill_and_become_ordinary_items(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.call("set", {"milk": "2 litres", "tea": "green"})
    device.call("set", {"tea": None})
    device.restart()
    assert device.call("entries") == {"milk": ["2 litres"]}
    wait_until("it is offline", lambda: device.call("status")["offline"])
    assert device.call("status")["unsent"] == 1
    assert device.call("set", {"~copy/mine": "x"}) == "InvalidRequest"

    device.link.set_up(True)
    wait_until("it syncs by itself", lambda: user.items() == {"milk": ["2 litres"]})
    user.partition.set("bread", "rye")
    wait_until("the change is announced", lambda: "bread" in device.call("observed")["changed"])
    assert device.sync() == {"bread": ["rye"], "milk": ["2 litres"]}
    healthy = {"live": True, "offline": False, "unsent": 0, "refused": {}, "error": None}
    assert healthy.items() <= device.call("status").items()
    assert device.call("observed")["merges"] == []


@for_each_kind
def a_lost_answer_or_a_late_request_and_a_reload_double_nothing(user: User, kind) -> None:
    device = kind()
    for fault in ("lose", "late"):
        interrupt(device, fault, "set", {fault: "tea and mi"})
        if fault == "lose":
            wait_until("the batch is applied", lambda: "lose" in user.items())
        device.call("set", {fault: "tea and milk"})
        device.restart()
        device.link.releases_after_cancelling = True
        device.link.set_up(True)
        assert device.sync()[fault] == user.items()[fault] == ["tea and milk"]
        assert device.call("observed")["merges"] == []
    assert not device.link.late


@with_both_kinds
def only_concurrent_edits_are_merged_and_a_failing_merge_keeps_both(user: User, *kinds) -> None:
    devices = [kind() for kind in kinds]
    for order in (devices, devices[::-1]):
        user.partition.set_many({"count": "1", "unmergeable": "old"})
        for index, device in enumerate(order):
            device.sync()
            device.link.set_up(False)
            device.call("count")
            device.call("set", {"unmergeable": f"edit{index}", f"own{index}": device.name})
        for device in order:
            device.link.set_up(True)
            device.sync()
        assert order[1].call("observed")["merges"].count(["1", "2", "2"]) == 1
        assert order[0].sync() == order[1].sync() == user.items()
        assert user.items()["count"] == ["3"]
        assert user.items()["unmergeable"] == ["edit0", "edit1"]


@with_both_kinds
def without_a_merge_both_values_stay_until_a_device_chooses(user: User, *kinds) -> None:
    devices = [kind(merge=None) for kind in kinds]
    for first, second in (devices, devices[::-1]):
        user.partition.set_many({"drink": "water", "food": "rice"})
        second.sync()
        second.link.set_up(False)
        first.sync()
        first.call("set", {"drink": "tea", "food": "beans"})
        first.sync()
        second.call("set", {"drink": "milk", "food": None})
        second.link.set_up(True)
        assert second.sync() == first.sync() == user.items() == {"drink": ["milk", "tea"], "food": ["beans"]}
        first.call("set", {"drink": "tea"})
        assert first.sync() == second.sync() == user.items() == {"drink": ["tea"], "food": ["beans"]}


@for_each_kind
def a_refused_item_is_reported_and_kept_and_holds_up_no_other(user: User, kind) -> None:
    device, long_key = kind(), "k" * 1025
    device.link.set_up(False)
    device.call("set", {"a": "small", "b": "v" * (2**20 + 1), long_key: "small", "z": "small"})
    device.link.set_up(True)
    assert len(device.sync()) == 4
    assert user.items() == {"a": ["small"], "z": ["small"]}
    status = device.call("status")
    assert status["refused"] == {"b": "EntityTooLarge", long_key: "KeyTooLong"}
    assert status["unsent"] == 2 and status["error"] in status["refused"].values()
    device.link.bytes_sent = 0
    device.sync()
    assert device.link.bytes_sent < 2**20
    device.call("set", {"a": "v" * (2**20 + 1)})
    device.sync()
    device.call("revert", "a")
    device.call("revert", long_key)
    device.call("set", {"b": "small"})
    wait_until("the edit is sent", lambda: "b" in user.items())
    assert device.sync() == user.items() == {"a": ["small"], "b": ["small"], "z": ["small"]}


@for_each_kind
def sync_raises_what_is_no_outage(user: User, kind) -> None:
    device = kind(limits={"prefix": "u/another/"})
    device.open()
    device.call("set", {"milk": "kept"})
    for tab in (0, 1):
        assert device.call("sync", WAIT_SECONDS_MAX, tab=tab) == "AccessDenied"
        assert device.call("lastError", tab=tab).startswith("Denied: 403 AccessDenied")
    device.limits = {}
    device.restart()
    assert device.sync() == user.items() == {"milk": ["kept"]}


@for_each_kind
def a_renewal_of_credentials_is_no_outage(user: User, kind) -> None:
    def is_busy_until(code: bytes) -> bool:
        user.partition.incr("count")
        return code in device.link.events

    device = kind()
    device.sync()
    device.limits = {"expires_in": 6}
    user.store.bucket.revoke(user.prefix)
    wait_until("a watch is revoked", lambda: is_busy_until(b"RevokedToken"))
    wait_until("a busy watch expires", lambda: is_busy_until(b"ExpiredToken"))
    device.link.events = b""
    wait_until("an idle watch expires", lambda: b"ExpiredToken" in device.link.events)

    device.call("count")
    assert device.sync() == user.items()
    assert not {"RevokedToken", "ExpiredToken"} & {*device.call("observed")["errors"]}


@for_each_kind
def a_new_device_frees_room_in_a_full_account(user: User, kind) -> None:
    user.partition.set("old", "v" * 6000)
    device = kind(limits={"stored_bytes": 5000})
    device.call("set", {"new": "v" * 3000})
    device.sync()
    assert device.call("status")["refused"] == {"new": "QuotaExceeded"}
    device.call("set", {"old": None})
    wait_until("the refused item follows", lambda: [*user.items()] == ["new"])


@for_each_kind
def a_device_that_may_not_write_goes_on_reading(user: User, kind) -> None:
    device = kind(limits={"write": False})
    device.call("set", {"mine": "kept"})
    device.sync()
    user.partition.set("theirs", "read")
    assert device.sync() == {"mine": ["kept"], "theirs": ["read"]}
    assert device.call("status")["refused"] == {"mine": "AccessDenied"}


@for_each_kind
def a_denied_write_stops_no_reads_while_the_backend_is_down(user: User, kind) -> None:
    # The copy starts with the first credentials, and its bucket gets the second after the denial.
    left = [user.credentials(write=False) for _ in range(2)]
    failures = []

    def issue() -> dict:
        if left:
            return left.pop()
        failures.append(True)
        return {}

    device = kind()
    device.call("close")
    device.open_copy(issue)
    device.sync()
    device.call("set", {"mine": "kept"})
    wait_until("the renewal fails", lambda: failures)

    device.link.cut_streams()
    user.partition.set("theirs", "read")
    wait_until("a new watch delivers the change", lambda: "theirs" in device.call("entries"))


@for_each_kind
def tabs_share_one_copy_and_erase_it_only_knowingly(user: User, kind) -> None:
    device = kind()
    device.open()
    for tab in (0, 1):
        device.call("set", {f"tab{tab}": "x"}, tab=tab)
        wait_until(
            "the other tab shows it", lambda tab=tab: f"tab{tab}" in device.call("observed", tab=1 - tab)["changed"]
        )
        wait_until("it is sent", lambda tab=tab: f"tab{tab}" in user.items())
    # The one that syncs.
    device.kill(device.tabs.pop(0 if isinstance(device, PythonDevice) else 1))
    device.call("set", {"alone": "x"})
    assert len(device.sync()) == len(user.items()) == 3

    device.open()
    device.link.set_up(False)
    device.call("set", {"unsent": "x"})
    assert device.call("erase", False) == "Unsent"
    device.link.set_up(True)
    assert len(device.sync()) == 4
    assert device.call("erase", False) is None
    assert device.call("set", {"late": "x"}, tab=0) == "Closed"
    assert [*user.partition.keys()] == ["alone", "tab0", "tab1", "unsent"]
    wait_until("the copy is gone", lambda: not device.call("stored"))

    device.link.set_up(False)
    device.restart()
    device.call("set", {"discarded": "x"})
    assert device.call("erase", True) is None
    device.restart()
    assert device.call("entries") == {}


@with_both_kinds
def a_backlog_is_split_and_deletions_are_followed_after_their_tombstones(user: User, *kinds) -> None:
    devices = [kind() for kind in kinds]
    for device in devices:
        device.link.set_up(False)
        device.call("set", {f"{device.name}/{n}": "x" for n in range(510)})
    for device in devices:
        device.link.set_up(True)
        device.sync()
    for device in devices:
        assert len(device.sync()) == 1020
        device.link.set_up(False)
    # As when the account is deleted. The receipts go too.
    user.partition.delete_range(all=True)
    user.partition.delete_range(prefix="~copy/")
    user.await_collection()
    for device in devices:
        device.link.set_up(True)
        assert device.sync() == {}
        assert b"event: prune" in device.link.events
    assert [*user.partition.keys()] == []


@with_both_kinds
def devices_give_back_what_a_restore_has_lost(user: User, *kinds) -> None:
    devices = [kind() for kind in kinds]
    user.partition.set_many({"shared": "old", **{device.name: "one two" for device in devices}})
    user.store.snapshot()
    for device in devices:
        device.sync()
        device.call("edit", "shared", [device.name], 0)
        device.call("set", {f"only {device.name}": "new"})
        device.sync()
        device.link.set_up(False)
        # The restore leaves this item as it was, so the edit is exact.
        device.call("set", {device.name: "two"})
    lost = {key: values for key, values in user.items().items() if key == "shared" or key.startswith("only")}
    user.store.restore()
    assert user.items()["shared"] == ["old"]
    for device in devices:
        device.link.set_up(True)
        assert device.sync()[device.name] == ["two"]
    assert devices[0].sync() == devices[1].sync() == user.items()
    assert len(lost) == 3 and lost.items() <= user.items().items()
