"""Scenarios that read and write items on healthy nodes."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from remote import DELETE, NEVER, Queue, op, write
from stage import CLIENT, RACERS, answered, equal, fails, increment, outcome, race, texts, until, until_ready, vectors

FAR_FUTURE = 4_000_000_000


def refusals(call, *args, **options) -> list[tuple[str, str]]:
    return [(item.sort_key, item.reason) for item in fails("PreconditionFailed", call, *args, **options).failed]


def join(values: list[bytes]) -> bytes:
    return b"".join(sorted(values))


def values_round_trip(items) -> None:
    for value in (bytes(range(256)) * 3000, b""):
        items.set("bytes", value)
        equal(items.get("bytes").value(), value)

    # Some clients build the JSON of a request in parts, so these keys look like such parts.
    values = {'{"":0}': "1", '"},{"set":"é': "é" * 100_000, "after": "2", "zeros": "\0" * 40_000}
    items.set_many(values)
    equal({key: items.get(key).text() for key in values}, values)

    created = items.create("large", b"\0{" * 40_000)
    items.replace("large", b"{\0" * 50_000, etag=created.etag)
    equal(items.get("large").value(), b"{\0" * 50_000)

    items.set("text", "grüß 🦀")
    equal(items.get("text").text(), "grüß 🦀")
    document = {"name": "Änn", "tags": [1, None, True]}
    items.set("json", document)
    equal(items.get("json").json(), document)


def missing_item_has_no_value(items) -> None:
    missing = items.get("a")
    equal((missing.exists, missing.value(), missing.json(7)), (False, None, 7))
    items.replace("a", "x", etag=missing.etag)

    items.delete("a")
    deleted = items.get("a")
    equal((deleted.exists, deleted.text(), deleted.has_tombstone, deleted.etag), (False, None, True, missing.etag))


def naughty_keys_round_trip(kv, key, items) -> None:
    naughty_keys = vectors("clients/python_js/naughty-keys.json")
    for naughty in naughty_keys:
        partition, sort_key = kv[naughty], naughty + key
        if naughty in (".", "..") and CLIENT in ("JavaScript", "Chromium"):
            # The platform would remove this segment from the URL.
            fails("InvalidRequest", partition.get, sort_key)
            partition.create(sort_key, naughty)
            continue
        partition.insert(sort_key, naughty)
        equal(partition.get(sort_key).text(), naughty)

    # A batch has its keys in the body, so it shows that no URL was rewritten on its way.
    equal(texts(kv.read([(naughty, naughty + key) for naughty in naughty_keys])), naughty_keys)
    items.set_many(dict.fromkeys(naughty_keys, ""))
    equal(items.keys(), sorted(naughty_keys))
    fails("InvalidRequest", kv[""].get, "a")
    fails("InvalidRequest", items.get, "")


def insert_replaces_what_was_read(items) -> None:
    first = items.insert("a", "1")
    items.insert("a", "2", token=first.token)
    equal(items.get("a").values, [b"2"])
    items.insert("a", "3", token=first.token)
    equal(sorted(items.get("a").values), [b"2", b"3"])
    items.insert("a", "4", token=items.get("a").token)
    equal(items.get("a").values, [b"4"])


def set_leaves_no_siblings(kv, key, items) -> None:
    def set_and_count(racer):
        items.set("a", racer)
        return len(items.get("a").values)

    kv.write([write(key, "a", value) for value in "xy"])
    for _ in range(3):
        equal(race(set_and_count), [1] * RACERS)


def many_items_are_set_and_read_in_one_step(items) -> None:
    def set_and_read(racer):
        items.set_many(dict.fromkeys("ab", racer), expires_at=FAR_FUTURE)
        b, a, missing, again = items.get_many(["b", "a", "missing", "a"])
        equal((b.values, again, a.expires, missing.exists), (a.values, a, [FAR_FUTURE], False))

    race(set_and_read)
    items.replace("a", "x", etag=items.get_many(["a"])[0].etag)
    fails("InvalidRequest", items.set_many, {str(number): number for number in range(1001)})
    equal((items.keys(), items.get_many([]), items.set_many({})), (["a", "b"], [], []))


def pop_has_one_winner(items) -> None:
    items.set_many({"a": "", "b": "2"})
    equal(sorted(race(lambda _: items.pop("a").values)), [[]] * (RACERS - 1) + [[b""]])
    equal([items.delete("a"), items.delete("b"), items.delete("b")], [False, True, False])


def incr_counts_within_its_bounds(items) -> None:
    equal(items.incr("n", by=-1, expires_at=FAR_FUTURE), -1)
    equal(sorted(race(lambda _: items.incr("n", expires_in=60))), [*range(RACERS)])

    last = RACERS - 1
    items.set("text", "1.5")
    equal(refusals(items.incr, "n", max=last), [("n", "aboveMax")])
    equal(refusals(items.incr, "n", by=-RACERS, min=0), [("n", "belowMin")])
    equal(refusals(items.incr, "n", by=2**63 - 1), [("n", "overflow")])
    equal(refusals(items.incr, "text"), [("text", "notInteger")])
    item = items.get("n")
    equal((item.json(), item.expires), (last, [FAR_FUTURE]))
    equal(items.incr("n", by=-(2**63)), last - 2**63)


def touch_changes_only_the_expiry(items) -> None:
    items.set("a", "1", expires_in=600)
    for expiry, expected in (({"expires_at": FAR_FUTURE + 0.5}, FAR_FUTURE + 0.5), ({"expires_in": NEVER}, None)):
        equal((items.touch("a", **expiry), items.touch("missing", **expiry)), (True, False))
        item = items.get("a")
        equal((item.text(), item.expires), ("1", [expected]))
    equal(items.keys(), ["a"])


def transact_is_all_or_nothing(items) -> None:
    items.set_many({"a": "1", "b": "2"})
    ops = [
        op("set", "a", value="new", get=True),
        op("delete", "b"),
        op("incr", "n", by=5, expires_at=FAR_FUTURE),
        op("set", "z", value="first", condition="absent"),
    ]
    equal(refusals(items.transact, [*ops, op("check", "c", condition="exists")]), [("c", "condition")])

    a, b, n, z, c = items.transact([*ops, op("check", "c", condition="absent")])
    equal((a.before.text(), b.existed, n.sum, n.expires, c.existed), ("1", True, 5, FAR_FUTURE, False))
    equal(refusals(items.transact, ops), [("z", "condition")])
    equal([(item.text(), item.etag) for item in items.items()], [("new", a.etag), ("5", n.etag), ("first", z.etag)])


def keys_are_listed_without_values(items) -> None:
    items.set_many(dict.fromkeys("abcde", "x"))
    items.delete("c")
    equal(items.keys(page_size=2), [*"abde"])
    equal(items.keys(start="b", page_size=1), [*"bde"])
    equal(items.keys(start="d", reverse=True, limit=2), [*"db"])


def value_skips_tombstones(items) -> None:
    first = items.insert("a", "1")
    items.insert("a", "2")
    fails("Conflict", items.get("a").value)

    items.delete("a", token=first.token)
    item = items.get("a")
    equal((item.text(), item.has_tombstone), ("2", True))


def resolve_merges_siblings(items) -> None:
    items.insert("a", "y", expires_in=3600)
    items.insert("a", "x", expires_in=7200)
    items.set("b", "alone")
    last = max(items.get("a").expires)
    equal([item.sort_key for item in items.items(conflicts_only=True)], ["a"])

    equal(items.resolve("a", join).text(), "xy")
    merged = items.get("a")
    equal((merged.values, merged.expires), ([b"xy"], [last]))
    equal(items.resolve("a", lambda _: "there was no conflict").text(), "xy")


def create_has_one_winner(items) -> None:
    outcomes = race(lambda racer: outcome(items.create.start("name", racer)))
    winners = [racer for racer, result in enumerate(outcomes) if result != "PreconditionFailed"]
    equal(winners, [items.get("name").json()])
    equal(outcomes[winners[0]].etag, items.get("name").etag)


def replace_needs_the_current_etag(items) -> None:
    stale = items.create("a", "1")
    current = items.replace("a", "2", etag=stale.etag)
    refusal = fails("PreconditionFailed", items.replace, "a", "3", etag=stale.etag)
    equal([(item.sort_key, item.etag) for item in refusal.failed], [("a", current.etag)])
    fails("PreconditionFailed", items.delete, "a", etag=stale.etag)
    equal([(item.text(), item.etag) for item in items.items()], [("2", current.etag)])

    items.delete("a", etag=current.etag)
    assert not items.get("a").exists


def update_counts_every_increment(items) -> None:
    counts = race(lambda _: [int(items.update("n", increment)) for _ in range(3)])
    equal(sorted(sum(counts, [])), [*range(1, 3 * RACERS + 1)])
    equal(items.get("n").json(), 3 * RACERS)
    items.update("n", lambda _: DELETE, expires_in=60)
    assert not items.get("n").exists


def take_hands_out_each_item_once(kv, key, items) -> None:
    def take_all(_):
        return [item.json() for page in iter(lambda: items.take(limit=2), []) for item in page]

    kv.write([write(key, f"{number:02}", number) for number in range(20)])
    equal(texts(items.take(reverse=True)), ["19"])
    equal(sorted(sum(race(take_all), [])), [*range(19)])

    waiting = items.take.start(wait=60)
    equal(items.take(wait=0.1), [])
    items.set("late", "20")
    equal(texts(waiting.result()), ["20"])


def values_expire(items) -> None:
    before = int(time.time())
    items.set("long", "x", expires_in=3600)
    [expires] = items.get("long").expires
    assert before + 3600 <= expires < time.time() + 3601, expires

    for at in (FAR_FUTURE + 0.001, FAR_FUTURE + 0.1, FAR_FUTURE + 0.999):
        items.set("exact", "x", expires_at=at)
        items.update("exact", lambda _: "y")
        equal((items.get("exact").expires, items.pop("exact").expires), ([at], [at]))

    items.create("short", "x", expires_in=0.25)
    items.update("updated", increment, expires_in=0.25)
    item = items.get("updated")
    while item.exists:
        item = items.poll("updated", item.token, timeout=60)
    until(lambda: not items.get("short").exists)
    equal([(item.sort_key, item.expires) for item in items.items()], [("long", [expires])])


def update_keeps_the_expiry(items) -> None:
    def expiry_after(call, function, **expiry):
        call("a", function, **expiry)
        [expires] = items.get("a").expires
        return expires

    early, late = FAR_FUTURE + 0.125, FAR_FUTURE + 5.125
    items.set("a", "1", expires_at=early)
    equal(expiry_after(items.update, increment), early)
    equal(expiry_after(items.update, increment, expires_at=late), late)
    equal(expiry_after(items.update, increment, expires_in=NEVER), None)
    items.touch("a", expires_at=early)
    items.update("a", lambda _: DELETE)
    equal(expiry_after(items.update, increment), None)

    # Of siblings, the one that lasts longest counts. Rust's `update` refuses siblings.
    for merge in [items.resolve] if CLIENT == "Rust" else [items.resolve, items.update]:
        for sibling, given, expected in (
            ({"expires_at": late}, {}, late),
            ({}, {}, None),
            ({}, {"expires_at": early}, early),
            ({"expires_at": late}, {"expires_in": NEVER}, None),
        ):
            items.set("a", "1", expires_at=early)
            items.insert("a", "2", **sibling)
            equal(expiry_after(merge, join, **given), expected)


def batches_write_and_read_many_items(kv, key) -> None:
    other, large = f"{key}/other", "2" * 20_000
    a, b, c = kv.write([write(key, "a", "1"), write(other, "b", large), write(other, "c", "3")])
    kv.write([write(other, "c", DELETE, token=c.token)])
    read = kv.read([(other, "b"), (other, "c"), (other, "d"), (key, "a")])
    equal([item and (item.text(), item.etag) for item in read], [(large, b.etag), None, None, ("1", a.etag)])
    equal((kv[other].delete_range(all=True), kv[key].delete_range(prefix="a")), (1, 1))


def conditional_batch_is_all_or_nothing(kv, key, items) -> None:
    taken = items.create("b", "old")
    a, b = (write(key, sort_key, "new", condition="absent") for sort_key in "ab")
    refusal = fails("PreconditionFailed", kv.write, [a, b])
    equal([(item.sort_key, item.etag) for item in refusal.failed], [("b", taken.etag)])
    equal(items.keys(), ["b"])

    kv.write([a, write(key, "b", "new", condition=taken.etag)])
    equal(texts(items.items()), ["new", "new"])
    kv.write([write(key, "b", DELETE, condition="exists")])
    equal(items.keys(), ["a"])


def listings_stream_across_pages(kv, key, items) -> None:
    def listed(**options):
        return "".join(item.sort_key for item in items.items(page_size=2, **options))

    kv.write([write(partition, letter, letter) for letter in "abcde" for partition in (key, f"{key}/{letter}")])
    equal([listed(), listed(start="b", end="e"), listed(prefix="c"), listed(limit=0)], ["abcde", "bcd", "c", ""])
    equal(listed(reverse=True, limit=3), "edc")
    if CLIENT != "Rust":
        equal([len(page) for page in items.pages(page_size=2)], [2, 2, 1])

    for limit, expected in (({}, "edcba"), ({"limit": 3}, "edc")):
        partitions = kv.partitions(prefix=f"{key}/", reverse=True, page_size=2, **limit)
        equal([(found.partition_key[-1], found.entries) for found in partitions], [(letter, 1) for letter in expected])


def widest_action_must_be_spelt_out(stage, kv, key, items) -> None:
    items.set_many({"a": "1", "b": "2"})
    before = items.items()
    for empty in ({"prefix": ""}, {"start": ""}):
        fails("InvalidRequest", items.delete_range, **empty)
        fails("InvalidRequest", items.take, **empty)
    fails("InvalidRequest", items.take, reverse=True, end="")
    fails("InvalidRequest", items.pop, "")
    fails("InvalidRequest", items.replace, "a", "2", etag="")
    fails("InvalidRequest", kv.delegate, expires_in=60, prefix="")
    fails("InvalidRequest", lambda: kv.watch(prefix="").next())
    fails("InvalidRequest", lambda: kv.watch([]).next())
    equal(items.items(), before)

    everywhere = stage.open(credentials=kv.delegate(expires_in=600, all_partitions=True))
    equal(everywhere[key].get("a").text(), "1")
    equal(stage.closing(kv.watch(all_partitions=True)).next().kind, "reset")
    equal(items.delete_range(all=True), 2)


def receipts_are_not_items(stage, kv, key, items) -> None:
    def counts(**options) -> list[tuple[str, int]]:
        return [(row.partition_key, row.entries) for row in kv.partitions(prefix=key, **options)]

    # The user's keys lie on both sides of the receipts, which are too large to be counted with other partitions.
    own, receipts = ["a", "~copy", "~copy0", "é"], ["~copy/", "~copy/01", "~copy/02"]
    items.set_many({name: name for name in own} | {name: "x" * 20_000 for name in receipts})
    kv[f"{key}/emptied"].set("~copy/01", "{}")

    for page_size in (1, 2, 9):
        equal(items.keys(page_size=page_size), own)
        equal(texts(items.items(page_size=page_size, reverse=True)), own[::-1])
    equal((items.keys(prefix="~cop"), items.keys(start="~copy/", limit=1)), (own[1:3], ["~copy0"]))
    equal((items.keys(prefix="~copy/"), len(items.items(receipts=True))), (receipts, 7))
    equal((counts(page_size=1), counts(receipts=True)), ([(key, 4)], [(key, 7), (f"{key}/emptied", 1)]))
    equal(sorted(until_ready(stage.closing(items.watch())).values()), own)
    equal(len(until_ready(stage.closing(items.watch(receipts=True)))), 7)

    equal([texts(items.take(reverse=True)) for _ in range(3)], [["é"], ["~copy0"], ["~copy"]])
    equal((items.delete_range(all=True), items.take(), counts()), (1, [], []))
    equal(items.keys(prefix="~copy/"), receipts)
    equal((len(items.take(prefix="~copy/")), items.delete_range(prefix="~copy/0")), (1, 2))


def range_deletion_is_ordered_with_transactions(stage, key, items) -> None:
    names, is_over = [f"session{number}" for number in range(RACERS)], threading.Event()

    def renew_session(name: str) -> None:
        while not is_over.is_set():
            items.touch(name, expires_in=3600)

    def move_job() -> None:
        queue = Queue(stage.open()[key], on_interruption=lambda _: None)
        while not is_over.is_set():
            for job in answered(queue.take):
                job.retry(delay=0)

    with ThreadPoolExecutor(RACERS + 1) as pool:
        racers = [*(pool.submit(renew_session, name) for name in names), pool.submit(move_job)]
        try:
            for _ in range(10):
                items.transact([op("enqueue", "job", value="x"), *(op("set", name, value="x") for name in names)])
                equal((items.delete_range(all=True), items.keys()), (RACERS + 1, []))
        finally:
            is_over.set()
    for racer in racers:
        racer.result()
