"""Scenarios in which local copies share connections, and tabs choose the leader that syncs for all of them."""

import math
import time

from ..catalogue import for_each_kind, in_a_browser, in_python
from ..devices import Device
from ..store import WAIT_SECONDS_MAX, User, wait_until
from . import clock
from .audit import is_batch
from .network import Exchange


def open_lists(device: Device, count: int, name: str = "list") -> list[str]:
    """Opens further copies in the last tab. Returns their partition keys."""
    keys = [f"{device.user.prefix}{name}{number:02}" for number in range(count)]
    for key in keys:
        device.call("use", key)
    return keys


def await_states(device: Device, *states: str) -> None:
    wait_until(f"the copies are {states}", lambda: {*device.call("lists").values()} == {*states})


def watches_within(device: Device, seconds: float) -> list[set[str]]:
    device.link.watched.clear()
    time.sleep(seconds)
    return device.link.watched


def open_with_own_key(device: Device, limits: dict, **options) -> list[str]:
    """Adds a tab. Returns a list that gets the ids of its credentials."""

    def issue() -> dict:
        credentials = device.user.credentials(**limits)
        key_ids.append(credentials["accessKeyId"])
        return credentials

    key_ids = []
    device.open(credentials=issue, **options)
    return key_ids


def watching_keys(device: Device) -> list[str]:
    return [each.key_id for each in device.link.record if "watch" in each.query and each.is_open]


@for_each_kind
def idle_copies_share_one_watch_that_wakes_only_the_one_with_a_change(user: User, kind) -> None:
    device = kind()
    keys = [*open_lists(device, 4), user.partition.key]
    time.sleep(7)
    assert device.link.open_watches() == [keys]
    assert watches_within(device, 40) == []

    user.store.bucket[keys[0]].set("theirs", "x")
    assert [watch for watch in watches_within(device, 1) if len(watch) == 1] == [{keys[0]}]
    device.call("use", keys[0])
    assert device.call("entries") == {"theirs": ["x"]}

    # A busy copy keeps its own watch.
    for _ in range(3):
        user.store.bucket[keys[0]].incr("count")
        assert watches_within(device, 3) == []

    device.call("close")
    device.call("use", keys[1])
    device.call("set", {"mine": "x"})
    time.sleep(7)
    assert user.store.bucket[keys[1]].get("mine")
    assert device.link.open_watches() == [keys[1:]]

    # Each renews its cursor after an hour, also if the machine was never suspended for long.
    for _ in range(3600 // 15):
        clock.skip(15)
        time.sleep(0.02)
    assert all({key} in device.link.watched[-20:] for key in keys[2:])

    device.link.set_up(False)
    await_states(device, "offline", "Closed")


@for_each_kind
def a_shared_watch_has_at_most_sixty_four_partitions(user: User, kind) -> None:
    device = kind()
    open_lists(device, 64)
    time.sleep(8)
    assert sorted(map(len, device.link.open_watches())) == [1, 64]


@for_each_kind
def an_idle_copy_notices_a_loss_and_a_collected_deletion(user: User, kind) -> None:
    user.partition.set("deleted", "x")
    user.store.take_images()
    device = kind()
    device.call("set", {"lost": "x"})
    time.sleep(7)
    user.store.roll_back()
    wait_until("it is given back", lambda: "lost" in user.items())

    time.sleep(7)
    user.partition.delete("deleted")
    user.await_collection()
    user.store.restart(0)
    wait_until("the deletion arrives", lambda: device.call("entries") == {"lost": ["x"]})


@for_each_kind
def a_revoked_share_stops_no_other_copy(user: User, kind) -> None:
    device = kind()
    kept = open_lists(device, 2, "kept/")
    time.sleep(7)
    device.limits = {"prefix": f"{user.prefix}kept/"}
    user.store.bucket.revoke(user.prefix)
    time.sleep(20)
    assert device.call("lists") == {user.partition.key: "AccessDenied", **dict.fromkeys(kept, "live")}

    user.store.bucket[kept[-1]].set("theirs", "x")
    wait_until("it arrives", lambda: device.call("entries"))


@for_each_kind
def a_tab_that_may_not_write_tries_again_only_while_items_are_refused(user: User, kind) -> None:
    limits = {"write": False}
    device = kind()
    device.kill(device.tabs.pop())
    first = open_with_own_key(device, limits)
    viewer_limits = {}
    viewer = open_with_own_key(device, viewer_limits, is_viewer=True)
    device.call("count")
    wait_until("the viewer has sent it", user.items)

    time.sleep(7)
    assert watches_within(device, 35) == []
    assert watching_keys(device) == viewer[-1:]

    # Now the viewer's item is refused, and only the first tab can send it.
    limits.clear()
    user.store.bucket.revoke(user.prefix)
    device.link.any_fault = lambda each: is_batch(each) and each.key_id in viewer and "full"
    device.call("count")
    wait_until("the first tab has sent it", lambda: user.items() == {"count": ["2"]})
    assert watching_keys(device) in ([], first[-1:])


@for_each_kind
def a_signed_out_tab_interrupts_no_other_and_sync_gives_it_a_new_chance(user: User, kind) -> None:
    limits = {"prefix": "u/another/"}
    device = kind()
    device.kill(device.tabs.pop())
    open_with_own_key(device, limits)
    viewer = open_with_own_key(device, {}, is_viewer=True)
    time.sleep(10)
    assert watches_within(device, 35) == []
    assert watching_keys(device) == viewer[-1:]

    for value in "12":
        user.partition.insert("words", value)
    limits.clear()
    assert device.call("sync", 3, tab=0) is True
    assert user.items() == {"words": ["1 2"]}


@for_each_kind
def only_one_tab_syncs_and_all_show_its_status(user: User, kind) -> None:
    device = kind()
    device.open()
    device.open()
    time.sleep(7)
    assert len(device.link.open_watches()) == 1 and watches_within(device, 10) == []
    assert [device.call("status", tab=tab)["live"] for tab in range(3)] == [True] * 3

    device.link.set_up(False)
    for tab in range(3):
        wait_until("it is offline", lambda tab=tab: device.call("status", tab=tab)["offline"])

    # Closing a copy passes on the lead, and ends its requests.
    device.link.set_up(True)
    for tab in (0, 2):
        device.call("close", tab=tab)
    assert device.call("sync", WAIT_SECONDS_MAX, tab=1) is True
    device.call("close", tab=1)
    assert watches_within(device, 20) == device.link.open_watches() == []


@for_each_kind
def a_tab_that_has_slept_through_an_erase_cannot_use_the_next_copy(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.open()
    device.freeze(device.tabs[0])
    assert device.call("eraseAll", "ann", False) is None

    device.freeze(device.tabs[0], math.inf)
    device.open_copy()
    assert device.call("count", tab=0) == "Closed"
    assert device.sync() == user.items() == {}


@in_python
def without_background_a_copy_syncs_only_during_sync(user: User, kind) -> None:
    device = kind()
    device.call("reopenWithoutBackground")
    device.call("count")
    time.sleep(1)
    device.link.requests = 0
    time.sleep(20)
    assert device.link.requests == 0

    assert device.sync() == user.items() == {"count": ["1"]}
    time.sleep(1)
    assert device.link.open_watches() == [] and not device.call("status")["live"]


@in_a_browser
def a_leader_that_freezes_at_any_moment_stalls_no_other_tab_and_retries_nothing(user: User, kind) -> None:
    device = kind()
    device.open()
    for number, turns in enumerate(range(0, 90, 2)):
        device.dispatch(device.tabs[1], "visibilitychange")
        device.sync()
        device.freeze(device.tabs[1], turns)
        user.partition.incr("count", 1000)
        device.call("count", tab=0)
        time.sleep(0.1)
        device.freeze(device.tabs[1])

        device.call("count", tab=0)
        assert device.call("sync", 7, tab=0) is True
        device.freeze(device.tabs[1], math.inf)
        assert device.sync() == user.items() == {"count": [str(1002 * (number + 1))]}


@in_a_browser
def an_edit_that_freezes_at_any_moment_is_made_once_and_shown_in_all_tabs(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    for turns in range(1, 12):
        device.freeze(device.tabs[0], turns)
        editing = clock.Thread(lambda: device.call("count", 100, tab=0)).start()
        time.sleep(0.1)
        device.call("count")
        device.call("takeAnnouncements")

        was_stored = device.call("entries") == {"count": [str(101 * turns)]}
        device.freeze(device.tabs[0], math.inf)
        editing.join()
        time.sleep(0.1)
        assert device.call("entries") == {"count": [str(101 * turns)]}
        assert was_stored or device.call("observed")["changed"] == ["count"]

    # The other tab may also have taken the lock only to read, and must read again.
    for turns in range(1, 12):
        device.freeze(device.tabs[0], turns)
        editing = clock.Thread(lambda turns=turns: device.call("set", {f"new{turns}": "x"}, tab=0)).start()
        time.sleep(2)
        device.freeze(device.tabs[0], math.inf)
        editing.join()
        time.sleep(0.01)
        assert device.call("status")["unsent"] == 1 + turns


@in_a_browser
def the_tab_that_was_shown_last_leads_unless_it_can_do_less(user: User, kind) -> None:
    device = kind()
    device.kill(device.tabs.pop())
    keys = [open_with_own_key(device, {}, is_viewer=is_viewer) for is_viewer in (False, False, True)]
    time.sleep(4)
    for shown, leader in ((1, 1), (0, 0), (2, 0)):
        device.link.exchanges.clear()
        device.dispatch(device.tabs[shown], "visibilitychange")
        time.sleep(0.5)
        assert watching_keys(device) == keys[leader]
        assert not any(each.key_id in keys[2] for each in device.link.exchanges)

    # A tab that is told that it will be frozen gives up the lead at once.
    device.kill(device.tabs.pop())
    device.dispatch(device.tabs[0], "freeze")
    time.sleep(0.5)
    assert watching_keys(device) == keys[1]


@in_a_browser
def a_change_of_the_network_renews_the_watch_and_lets_no_signed_out_tab_lead(user: User, kind) -> None:
    device = kind(limits={"prefix": "u/another/"})
    device.open(credentials=user.credentials)
    device.sync()
    device.dispatch(device.tabs[0], "online")
    assert watches_within(device, 1) == []

    for event_type in ("offline", "online"):
        device.dispatch(device.tabs[1], event_type)
        assert len(watches_within(device, 1)) == 1
    assert "AccessDenied" not in device.call("observed")["errors"]


@in_a_browser
def the_tabs_of_a_site_keep_three_watches_open_and_poll_for_the_rest(user: User, kind) -> None:
    device = kind()
    for tab in range(4):
        device.open()
        open_lists(device, 1, f"tab{tab}/")
    time.sleep(10)
    for _ in range(10):
        time.sleep(0.3)
        assert 3 <= len(device.link.open_watches()) <= 4
    assert 3 <= len(watches_within(device, 9)) <= 10

    for tab in range(4):
        user.store.bucket[f"{user.prefix}tab{tab}/00"].set("theirs", "x")
    time.sleep(3)
    assert all(device.call("entries", tab=tab + 1) for tab in range(4))


@in_a_browser
def two_copies_catch_up_at_a_time_or_eight_with_http_2(user: User, kind) -> None:
    for protocol, turns in (("http/1.1", 2), ("h2", 8)):
        device = kind()
        device.configure(protocol=protocol, origin=device.link.endpoints[0])
        device.sync()
        device.call("close")
        device.link.any_fault = lambda _: "hang"
        open_lists(device, 10)
        time.sleep(1)
        assert len(device.link.open_watches()) == turns


@in_a_browser
def copies_whose_merges_hang_make_way_for_the_others(user: User, kind) -> None:
    device = kind()
    device.call("holdMerges")
    for name in ("stuck00", "stuck01"):
        partition = user.store.bucket[user.prefix + name]
        for value in "12":
            partition.insert("count", value)
        partition.set_many({f"{number}": "x" for number in range(300)})
    open_lists(device, 2, "stuck")

    user.store.bucket[f"{user.prefix}list00"].set("theirs", "x")
    open_lists(device, 1)
    assert device.call("sync", 8) is True
    device.call("releaseMerges")
    device.call("use", f"{user.prefix}stuck00")
    assert len(device.sync()) == 301


@in_a_browser
def only_a_node_that_keeps_answering_without_cors_is_blamed_for_that(user: User, kind) -> None:
    def return_at_probe(exchange: Exchange) -> str | None:
        if exchange.method != "HEAD":
            return "reset"
        device.link.any_fault = lambda _: None
        return None

    user.store.has_cors_rule = False
    device = kind()
    assert device.call("sync", WAIT_SECONDS_MAX) == "CorsBlocked"
    assert not device.call("status")["offline"]

    user.store.has_cors_rule = True
    device.restart()
    device.link.has_nodes = False
    assert device.call("sync", 30) is False
    assert device.link.probes > 2 and device.call("status")["offline"]

    # A node that has just returned answers the probe, twice with a time of health in between.
    device.link.has_nodes = True
    for _ in range(2):
        device.sync()
        device.link.any_fault = return_at_probe
        device.link.cut_streams()
        time.sleep(10)
    assert "CorsBlocked" not in device.call("observed")["errors"]


@in_a_browser
def the_first_edit_asks_for_persistent_storage_and_does_not_wait_for_the_answer(user: User, kind) -> None:
    for answer in (True, False, None):
        device = kind()
        device.configure(**{} if answer is None else {"grantsPersistence": answer})
        device.sync()
        assert device.call("status")["persistent"] is False

        device.call("count")
        assert device.call("status")["persistent"] is bool(answer)
        device.restart()
        assert device.call("status")["persistent"] is bool(answer)


@in_a_browser
def a_read_shows_the_edits_before_it_and_during_it(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.configure(diskMs=1)
    assert device.call("setAndRead", "z", "not awaited") == ["not awaited"] * 2

    assert device.call("setAndClose", "z", "before closing") is None
    device.open_copy()
    assert device.call("entries") == {"z": ["before closing"]}

    keys = [f"{number:03}" for number in range(800)]
    device.call("set", dict.fromkeys(keys, "old"))
    assert device.call("readBesideEdit", keys, "new") == ["new", "new"]
    assert device.call("readBesideEdit", keys, None) == [None, None]


@for_each_kind
def a_tab_whose_writes_pass_again_regains_its_rank(user: User, kind) -> None:
    device = kind(limits={"write": False})
    device.call("count")
    device.sync()
    device.limits = {}
    device.sync()

    viewer = open_with_own_key(device, {}, is_viewer=True)
    time.sleep(10)
    assert watching_keys(device) not in ([], viewer[-1:])


@in_a_browser
def a_long_first_sync_makes_way_for_the_others(user: User, kind) -> None:
    for name in ("long00", "long01"):
        user.store.bucket[user.prefix + name].set_many({f"{number}": "x" for number in range(200)})
    device = kind()
    device.sync()
    device.link.event_pause = 0.1
    keys = open_lists(device, 2, "long")

    open_lists(device, 1)
    assert device.call("sync", 15) is True
    for key in keys:
        device.call("use", key)
        assert len(device.sync()) == 200


@in_a_browser
def an_erase_that_is_interrupted_leaves_all_or_nothing_and_spares_a_new_edit(user: User, kind) -> None:
    def begin_erasing(turns: int) -> clock.Thread:
        device.restart(backup)
        device.open()
        device.call("close")
        device.freeze(device.tabs[1], turns)
        erasing = clock.Thread(lambda: results.append(device.call("eraseAll", "ann", False))).start()
        time.sleep(0.1)
        return erasing

    results = []
    user.partition.set("note", "x")
    device = kind()
    device.sync()
    device.link.set_up(False)
    backup = device.back_up()

    outcomes = set()
    for turns in range(1, 24):
        erasing = begin_erasing(turns)
        edit = device.call("count", tab=0)
        device.freeze(device.tabs[1], math.inf)
        erasing.join()
        outcomes.add((edit, results[-1]))

        begin_erasing(turns)
        device.restart()
        assert (device.call("entries"), device.call("status")["progress"]) in (
            ({"note": ["x"]}, None),
            ({}, {"received": 0, "total": None}),
        )
    assert outcomes == {(None, "Unsent"), ("Closed", None)}


@for_each_kind
def sync_does_not_take_the_answer_of_a_leader_that_can_do_less(user: User, kind) -> None:
    device = kind()
    device.open(is_viewer=True)
    device.sync()

    # While the first tab is frozen in its call, the viewer takes over and answers.
    results = []
    for turns in range(2, 8):
        device.call("close", tab=0)
        device.sync()
        user.partition.set("words", "1")
        user.partition.insert("words", "2")
        device.open_copy(tab=0)

        device.freeze(device.tabs[0], turns)
        syncing = clock.Thread(lambda: results.append((device.call("sync", 60, tab=0), user.items()))).start()
        time.sleep(5)
        device.freeze(device.tabs[0], math.inf)
        syncing.join()
    assert results == [(True, {"words": ["1 2"]})] * 6


@in_a_browser
def a_damaged_database_does_not_keep_the_other_copies_on_the_device(user: User, kind) -> None:
    damaged = f"{user.prefix}a"
    device = kind()
    device.call("use", damaged)
    assert len(device.call("listAll", "ann")) == 2

    assert device.call("eraseAllBesideDamage", "ann") == "UnknownError"
    assert device.call("listAll", "ann") == {damaged: 0}


@in_a_browser
def two_tabs_can_sign_out_at_once(_: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.open()
    results = []
    for turns in range(1, 20):
        device.open_copy(tab=0)
        device.call("close", tab=0)
        device.call("close")
        device.freeze(device.tabs[0], turns)
        erasing = [
            clock.Thread(lambda tab=tab: results.append(device.call("eraseAll", "ann", False, tab=tab)))
            for tab in (0, 1)
        ]
        for thread in erasing:
            thread.start()
            time.sleep(1.1)
        device.freeze(device.tabs[0], math.inf)
        for thread in erasing:
            thread.join()
        assert results[-2:] == [None, None] and device.call("listAll", "ann") == {}
        assert not device.call("stored")
