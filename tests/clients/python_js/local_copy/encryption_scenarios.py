"""Scenarios for end-to-end encryption. The backend has no key here, so `user.partition` shows ciphertext."""

from functools import partial

from .catalogue import for_each_kind, with_both_kinds
from .devices import Device
from .ring import CODE, OVERHEAD_BYTES, VERSION, Ring, key_id_of
from .store import WAIT_SECONDS_MAX, User, wait_until

OTHER_CODE = "0000-0000-0000-0000-0000-0000-0000"


def store_ring(user: User) -> dict:
    """Creates the user's ring, and returns the options of a device that uses it."""
    user.store.bucket[f"{user.prefix}~keys"].set("ring", Ring(user.prefix).rotate())
    return {"secret": CODE, "ring": user.prefix}


def stored_ring(user: User, code: str = CODE) -> Ring:
    ring = Ring(user.prefix, code)
    ring.absorb(user.store.bucket[ring.partition_key].get("ring").value())
    return ring


def ciphertext(user: User, key: str) -> bytes:
    return user.partition.get(key).value()


def enter_secret(device: Device, secret: str) -> None:
    device.options["secret"] = secret
    device.restart()


def refused(device: Device) -> dict[str, str]:
    return device.call("status")["refused"]


@with_both_kinds
def a_new_device_needs_only_the_recovery_code(user: User, *kinds) -> None:
    assert kinds[0](secret=CODE, ring=user.prefix).call("sync", WAIT_SECONDS_MAX) == "NoKeyRing"
    for number, (first, second) in enumerate((kinds, kinds[::-1])):
        prefix = f"{user.prefix}{number}/"
        user.partition = user.album(f"{number}/notes")
        creator = first()
        code = creator.call("createRing", prefix)
        assert creator.call("createRing", prefix) == "KeyRingExists"
        mistyped = ("1" if code[0] == "0" else "0") + code[1:]
        assert creator.call("openRing", prefix, mistyped) == "MistypedSecret"
        assert creator.call("openRing", prefix, OTHER_CODE) == "WrongSecret"

        writer, reader = first(secret=code, ring=prefix), second(secret=code, ring=prefix)
        name = writer.call("ring", "name", "milk")
        writer.call("set", {name: "2 litres"})
        assert writer.sync() == reader.sync() == {name: ["2 litres"]}
        assert len(ciphertext(user, name)) == len("2 litres") + OVERHEAD_BYTES

        reader.link.set_up(False)
        reader.restart()
        assert reader.call("ring", "name", "milk") == name
        user.partition.delete(name)


@for_each_kind
def a_ring_of_another_prefix_opens_no_copy(user: User, kind) -> None:
    device = kind(**store_ring(user))
    device.call("close")
    device.options["ring"] = f"{user.prefix}group/"
    assert device.open_copy() == "InvalidRequest"
    device.options["ring"] = user.prefix
    assert device.open_copy() is None


@for_each_kind
def an_encrypted_copy_never_syncs_without_its_key(user: User, kind) -> None:
    options = store_ring(user)
    device = kind(**options)
    device.call("set", {"milk": "first"})
    device.sync()

    device.options = {}
    device.restart()
    device.call("set", {"milk": "edited without the key"})
    assert device.call("sync", WAIT_SECONDS_MAX) == "NeedsKey"
    assert device.call("entries") == {"milk": ["edited without the key"]}
    assert stored_ring(user).unseal(user.partition.key, "milk", ciphertext(user, "milk")) == b"first"

    # The tab with the key leads, although another tab without the key is opened later.
    device.options = options
    device.open()
    device.options = {}
    device.open()
    device.call("set", {"tea": "green"})
    wait_until("the tab with the key sends", lambda: user.partition.get("tea").values)
    assert kind(**options).sync() == {"milk": ["edited without the key"], "tea": ["green"]}


@for_each_kind
def a_new_device_that_forgets_encryption_sends_no_plaintext(user: User, kind) -> None:
    options = store_ring(user)
    writer = kind(**options)
    writer.call("set", {"milk": "secret"})
    writer.sync()
    stored = ciphertext(user, "milk")

    for scope in ({}, {"prefix": user.prefix}):
        device = kind(merge=None, **scope)
        assert device.call("sync", WAIT_SECONDS_MAX) is True
        device.link.set_up(False)
        call = partial(device.call_in, user.partition) if scope else device.call
        call("set", {"milk": "leak", "tea": "leak"})
        for _ in range(2):
            device.link.set_up(True)
            assert device.call("sync", WAIT_SECONDS_MAX) == "Unsent"
            status = device.call("status")
            assert [*status["refused"].values()] == ["NeedsKey"] * 2 and status["unsent"] == 2
            assert ciphertext(user, "milk") == stored and not user.partition.get("tea").values
            device.restart()
        device.link.set_up(False)

    # An edit from before the first sync is kept too, and a stray plain value does not lift the protection.
    writer.call("set", {"rice": "secret"})
    writer.sync()
    user.partition.set("stray", b"plain")
    early = kind(merge=None)
    early.link.set_up(False)
    early.call("erase", True)
    early.restart()
    early.call("set", {"tea": "leak"})
    early.link.set_up(True)
    assert early.call("sync", WAIT_SECONDS_MAX) == "Unsent"
    assert refused(early) == {"tea": "NeedsKey"} and not user.partition.get("tea").values


@for_each_kind
def a_copy_of_a_prefix_that_forgets_encryption_starts_no_plain_partition_under_a_ring(user: User, kind) -> None:
    prefix = user.album("private ").key
    user.store.bucket[f"{prefix}~keys"].set("ring", Ring(prefix).rotate())
    new, old, beside = user.album("private new"), user.album("private old"), user.album("public")
    old.set("tea", b"from before the ring")

    # These edits are made before the first listing.
    device = kind(merge=None, prefix=user.prefix)
    device.link.set_up(False)
    device.call("erase", True)
    device.restart()
    for partition in (new, old, beside):
        device.call_in(partition, "set", {"milk": "plain"})
    for _ in range(2):
        device.link.set_up(True)
        assert device.call("sync", WAIT_SECONDS_MAX) == "Unsent"
        assert [*refused(device).values()] == ["NeedsKey"]
        assert [list(partition.get("milk").values) for partition in (new, old, beside)] == [[], [b"plain"], [b"plain"]]
        device.restart()


@for_each_kind
def plain_values_that_look_encrypted_keep_syncing(user: User, kind) -> None:
    def edit(key: str) -> None:
        device.call("set", {key: "plain"})
        assert device.call("sync", WAIT_SECONDS_MAX) is True
        assert user.partition.get(key).value() == b"plain"

    def store(*keys: str) -> None:
        user.partition.set_many({key: VERSION + bytes(OVERHEAD_BYTES) + key.encode() for key in keys})
        assert device.call("sync", WAIT_SECONDS_MAX) is True

    # Without a ring, all values may have one header. The credentials do not cover every place for a ring.
    device = kind(merge=None)
    store("1", "2")
    edit("a")
    edit("b")

    # Under a ring, such values may be up to half of a partition.
    store_ring(user)
    edit("c")
    device = kind(merge=None)
    edit("d")

    # A device that has written here before also accepts an only value that begins like ciphertext.
    for key in "2abcd":
        user.partition.delete(key)
    store("1")
    edit("e")


@for_each_kind
def a_copy_that_was_used_without_encryption_stays_so(user: User, kind) -> None:
    device = kind()
    device.call("set", {"milk": "plain"})
    device.sync()
    device.options = store_ring(user)
    device.tabs.append(device.new_tab())
    assert device.open_copy() == "NotEncrypted"
    assert device.call("entries", tab=0) == user.items() == {"milk": ["plain"]}


@for_each_kind
def an_unreadable_value_is_reported_and_neither_skipped_nor_overwritten(user: User, kind) -> None:
    device = kind(**store_ring(user))
    device.call("set", {"edited": "tea", "kept": "rice", "moved": "salt"})
    device.sync()
    device.link.set_up(False)
    device.call("set", {"edited": "green tea", "other": "milk"})
    forged = {"edited": b"plaintext", "kept": ciphertext(user, "moved"), "new": ciphertext(user, "moved")}
    user.partition.set_many(forged)

    device.link.set_up(True)
    shown = {"edited": ["green tea"], "kept": ["rice"], "moved": ["salt"], "other": ["milk"]}
    for _ in range(2):
        assert device.sync() == shown
        assert refused(device) == dict.fromkeys(forged, "Unreadable")
        assert {key: ciphertext(user, key) for key in forged} == forged
        device.restart()
    assert user.partition.get("other").values and device.call("status")["unsent"] == 1

    # Neither an edit, a deletion nor a revert overwrites the item.
    device.call("set", {"new": "mine", "kept": None})
    device.sync()
    device.call("revert", "new")
    device.call("revert", "kept")
    assert device.sync() == shown and {key: ciphertext(user, key) for key in forged} == forged

    for key in forged:
        device.call("discardUnreadable", key)
    assert device.sync() == kind(**device.options).sync() == shown
    assert not refused(device) and not user.partition.get("new").values


@for_each_kind
def discarding_unreadable_values_keeps_their_readable_siblings(user: User, kind) -> None:
    options = store_ring(user)
    device, other = kind(**options), kind(**options)
    device.call("set", {"drink": "tea"})
    assert device.sync() == other.sync()
    device.link.set_up(False)
    device.call("set", {"drink": "milk tea"})
    other.call("set", {"drink": "green tea"})
    other.sync()
    other.link.set_up(False)
    user.partition.insert("drink", b"one")
    user.partition.insert("drink", b"two")

    device.link.set_up(True)
    assert device.sync() == {"drink": ["milk tea"]}
    device.call("discardUnreadable", "drink")
    other.link.set_up(True)
    assert device.sync() == other.sync() == {"drink": ["green milk tea"]}
    assert not refused(device) and not refused(other)


@for_each_kind
def a_discard_spares_an_unreadable_value_that_arrives_later(user: User, kind) -> None:
    device = kind(**store_ring(user))
    user.partition.set("drink", b"seen")
    device.sync()
    device.link.set_up(False)
    device.call("discardUnreadable", "drink")
    user.partition.set("drink", b"never seen")
    device.link.set_up(True)
    device.sync()
    assert refused(device) == {"drink": "Unreadable"} and ciphertext(user, "drink") == b"never seen"

    user.partition.delete("drink")
    assert device.sync() == {} and not refused(device)


@for_each_kind
def a_discard_spares_a_value_that_has_become_readable(user: User, kind) -> None:
    options = store_ring(user)
    changer = kind(**options)
    changer.call("set", {"edited": "tea"})
    changer.sync()
    devices = [kind(**options), kind(**options, prefix=user.prefix)]
    for device in devices:
        device.sync()

    code = changer.call("newSecret")
    changer.call("ring", "changeSecret", code)
    enter_secret(changer, code)
    changer.call("set", {"edited": "green tea", "new": "milk"})
    expected = changer.sync()

    for device in devices:
        call = partial(device.call_in, user.partition) if "prefix" in device.options else device.call
        assert device.call("sync", WAIT_SECONDS_MAX) == "Unsent"
        assert device.call("status")["error"] == "WrongSecret"
        for key in ("edited", "new"):
            call("discardUnreadable", key)
        assert device.call("sync", WAIT_SECONDS_MAX) == "WrongSecret"

        enter_secret(device, code)
        assert device.call("sync", WAIT_SECONDS_MAX) is True, refused(device)
        assert call("entries") == changer.sync() == expected


@for_each_kind
def a_change_feed_reports_an_unreadable_item_and_delivers_it_once_it_is_readable(user: User, kind) -> None:
    backend = kind(**store_ring(user))
    ring = stored_ring(user)
    album = user.album("album")
    album.set("old", ring.seal(album.key, "old", b"tea"))
    rotated = ring.rotate()
    album.set("new", ring.seal(album.key, "new", b"milk"))

    # The readable changes come first, so that one item cannot stop the feed.
    backend.open_feed()
    assert backend.call("feedRead", 10) == [[album.key, "old", ["tea"]]]
    backend.call("feedAck")
    assert backend.call("feedRead", 10) == "Unreadable"

    user.store.bucket[ring.partition_key].set("ring", rotated)
    wait_until("it is delivered", lambda: backend.call("feedRead", 10) == [[album.key, "new", ["milk"]]])
    backend.call("feedAck")
    assert backend.call("feedRead", 10) == []


@for_each_kind
def equal_siblings_are_one_value_and_are_replaced_together(user: User, kind) -> None:
    device = kind(merge=None, **store_ring(user))
    ring = stored_ring(user)
    for value in (b"tea", b"tea"):
        user.partition.insert("drink", ring.seal(user.partition.key, "drink", value))
    assert device.sync() == {"drink": ["tea"]}

    device.link.set_up(False)
    device.call("set", {"drink": "green tea"})
    user.partition.insert("drink", ring.seal(user.partition.key, "drink", b"milk"))
    device.link.set_up(True)
    assert device.sync() == {"drink": ["green tea", "milk"]}
    stored = [ring.unseal(user.partition.key, "drink", value) for value in user.partition.get("drink").values]
    assert sorted(stored) == [b"green tea", b"milk"]


@for_each_kind
def a_value_whose_key_is_withheld_is_read_once_the_key_arrives(user: User, kind) -> None:
    device = kind(**store_ring(user))
    device.call("set", {"drink": "tea"})
    device.sync()
    ring = stored_ring(user)
    rotated = ring.rotate()
    user.partition.set("drink", ring.seal(user.partition.key, "drink", b"green tea"))
    wait_until("it is reported", lambda: refused(device) == {"drink": "Unreadable"})
    device.call("set", {"drink": "milk tea"})
    device.restart()
    assert device.sync() == {"drink": ["milk tea"]}

    user.store.bucket[ring.partition_key].set("ring", rotated)
    wait_until("it merges by itself", lambda: device.call("entries") == {"drink": ["green milk tea"]})
    assert not refused(device)


@with_both_kinds
def a_rollback_loses_no_key(user: User, *kinds) -> None:
    user.store.take_images()
    options = store_ring(user)
    expected = {}
    # The first rollback loses the whole ring, and the second loses two keys.
    for first, second in (kinds, kinds[::-1]):
        devices = [first(**options), second(**options)]
        for device in devices:
            device.call("ring", "rotate")
            device.call("set", {device.name: "tea"})
            expected[device.name] = ["tea"]
            device.sync()
            device.link.set_up(False)
        keys = stored_ring(user).contents["keys"].keys()

        user.store.roll_back()
        for device in devices:
            device.restart()
            device.link.set_up(True)
            device.sync()
            device.link.set_up(False)
        assert stored_ring(user).contents["keys"].keys() >= keys
        newcomer = first(**options)
        assert newcomer.sync() == expected
        newcomer.link.set_up(False)
        user.store.take_images()


@for_each_kind
def a_device_without_edits_writes_a_lost_ring_back(user: User, kind) -> None:
    user.store.take_images()
    device = kind(**store_ring(user))
    device.sync()
    keys = stored_ring(user).contents["keys"].keys()
    user.store.roll_back()
    wait_until("the ring is back", lambda: user.store.bucket[f"{user.prefix}~keys"].get("ring").values)
    assert stored_ring(user).contents["keys"].keys() >= keys


@with_both_kinds
def after_a_new_recovery_code_other_devices_keep_their_edits_until_they_have_it(user: User, *kinds) -> None:
    options = store_ring(user)
    devices = [kind(**options) for kind in kinds]
    for changer, other in (devices, devices[::-1]):
        other.sync()
        old_keys = stored_ring(user, other.options["secret"]).contents["keys"]
        code = changer.call("newSecret")
        changer.call("ring", "changeSecret", code)
        enter_secret(changer, code)

        other.call("set", {other.name: "kept"})
        assert other.call("sync", WAIT_SECONDS_MAX) == "WrongSecret"
        assert not user.partition.get(other.name).values
        enter_secret(other, code)
        assert other.sync()[other.name] == changer.sync()[other.name] == ["kept"]
        assert key_id_of(ciphertext(user, other.name)) not in old_keys


@with_both_kinds
def a_removed_member_cannot_read_later_values(user: User, *kinds) -> None:
    options = store_ring(user)
    for first, second in (kinds, kinds[::-1]):
        user.partition.delete_range(all=True)
        owner = first(**options)
        bob, cem = (second(secret=owner.call("ring", "invite", name), ring=user.prefix) for name in ("bob", "cem"))
        bob.call("set", {"plan": "picnic"})
        assert bob.sync() == cem.sync() == owner.sync() == {"plan": ["picnic"]}
        assert bob.call("ring", "remove", "cem") == "NotOwner"

        # Bob keeps his credentials, as if the operator gave him the ciphertext.
        cem.link.set_up(False)
        cem.call("set", {"plan": "party"})
        owner.call("ring", "remove", "bob")
        assert owner.call("ring", "members") == ["cem"]
        cem.link.set_up(True)
        assert cem.sync() == owner.sync() == {"plan": ["party"]}
        wait_until("Bob has the ciphertext", lambda bob=bob: refused(bob) == {"plan": "Unreadable"})
        assert bob.call("entries") == {"plan": ["picnic"]}
        for device in (owner, bob, cem):
            device.link.set_up(False)


@for_each_kind
def an_encrypted_copy_of_a_prefix_skips_the_ring_and_moves_items(user: User, kind) -> None:
    options = {**store_ring(user), "prefix": user.prefix}
    inbox, archive = user.album("inbox"), user.album("archive")
    device, other = kind(**options), kind(**options)
    device.call_in(inbox, "set", {"7": "letter"})
    device.sync()
    device.call("move", [inbox.key, "7"], [archive.key, "7"])
    assert device.sync() == other.sync() == {archive.key: {"7": ["letter"]}}

    inbox.set("7", archive.get("7").value())
    assert other.sync() == {archive.key: {"7": ["letter"]}}
    assert [*refused(other).values()] == ["Unreadable"]
    other.call_in(inbox, "discardUnreadable", "7")
    other.sync()
    assert not refused(other) and not inbox.get("7").values
