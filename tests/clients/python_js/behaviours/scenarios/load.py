"""Scenarios with many concurrent calls: the client's call queue, pipelines, and cancellation."""

import itertools

from remote import Lock, Queue, one_turn
from stage import CLIENT, IS_PIPELINED, KEY, PATIENT, Proxy, equal, fails, outcome, race, slow, until


def cancelled_calls_leave_the_client_usable(items) -> None:
    written = items.set("a", "1")
    for milliseconds in range(20):
        fails("Cancelled", items.poll, "a", written.token, cutoff=milliseconds / 1000)
    items.set("a", "2")
    equal(items.poll("a", written.token).text(), "2")


@slow
def burst_of_calls_waits_in_queue(stage, items) -> None:
    proxy = Proxy("gate+")
    gated = stage.behind(proxy, **PATIENT)
    Queue(items).put("v")
    [job] = Queue(gated, lease=600).take(wait=60)
    token = gated.get("gated0").token
    before = proxy.writes()

    with one_turn():
        calls = [gated.poll.start("gated0", token) for _ in range(100)]
        calls += [gated.insert.start(f"gated{number}", "gated") for number in range(120)]
    until(lambda: proxy.writes() >= before + 100)
    fails("Cancelled", gated.get, "a", cutoff=0.25)
    equal(proxy.writes(), before + 100)
    assert job.extend()

    proxy.set_script("pass")
    for call in calls:
        call.result()


@slow
def unsent_claim_is_unavailable(stage) -> None:
    proxy = Proxy("gate+")
    # The first calls pause for their credentials, and must return to the line.
    gated = stage.behind(proxy, credentials=lambda _: KEY, **PATIENT)
    with one_turn():
        calls = [gated.set.start(f"gated{number}", "") for number in range(120)]
    until(lambda: proxy.writes() >= 100)

    lock = Lock(gated, "lock")
    message = fails("Unavailable", lock.acquire, wait=0).message
    assert "queued" in message, message
    equal(proxy.writes(), 100)

    proxy.set_script("pass")
    for call in calls:
        call.result()
    assert not gated.get("lock").exists
    assert lock.acquire(wait=0)


def lone_call_is_pipelined_only_on_request(stage) -> None:
    proxy = Proxy("pass")
    stage.behind(proxy).get("a")
    equal(proxy.pipelines(), int(IS_PIPELINED))


def calls_of_a_page_share_their_preflights(stage, items) -> None:
    proxy = Proxy("pass")
    page = stage.behind(proxy, **PATIENT)
    for sort_key in "abc":
        page.set(sort_key, "1")
        page.replace(sort_key, "1", etag=page.get(sort_key).etag)
        page.insert(f"{sort_key} again", "1")
        equal(page.keys()[-1], f"{sort_key} again")
        items.set(sort_key, "2")
        equal(page.get(sort_key).text(), "2")

    # A pipeline, a batch and a search have one URL each. A call that a busy node makes fail is retried at another URL.
    assert 3 <= proxy.preflights() <= 5, proxy.preflights()

    equal(stage.behind("get-only+").get("a").text(), "2")


def pipelined_calls_have_their_own_outcomes(stage, kv, key, items) -> None:
    large = "x" * (1 << 20)
    items.set_many({"a": "1", "large": large})
    proxy = Proxy("all:compress+")
    user = stage.open([proxy.url], kv.delegate(expires_in=600, partition=key, write=True))
    own = user[key]

    with one_turn():
        invalid = [own.get.start("k" * 1025), user[""].incr.start("n")]
        denied = user["other"].get.start("a")
        refused = [own.create.start("a", "2"), own.incr.start("large")]
        reads = [own.get.start(sort_key) for sort_key in ("a", "missing", "large")]
        total = own.incr.start("n", by=2**63 - 1)

    equal([*map(outcome, invalid + refused)], ["InvalidRequest"] * 2 + ["PreconditionFailed"] * 2)
    assert fails("Denied", denied.result).request_id
    equal([*map(outcome, reads)], [items.get("a"), items.get("missing"), items.get("large")])
    equal((reads[2].result().text(), total.result(), proxy.pipelines()), (large, 2**63 - 1, 1))

    # If the client took the first pipeline for refused, there would be no second.
    with one_turn():
        reads = [own.get.start("a") for _ in range(4)]
    equal(([read.result().text() for read in reads], proxy.pipelines()), (["1"] * 4, 2))


@slow
def each_incr_counts_once_if_a_pipeline_is_cut(stage) -> None:
    def cut_until_whole(lane):
        proxy = Proxy("pass")
        items = stage.behind(proxy)
        for count in itertools.count(1):
            proxy.set_script(f"cut-{next(lengths)}")
            before = proxy.writes()
            with one_turn():
                sums = [items.incr.start(f"up {lane}"), items.incr.start(f"down {lane}", by=-1)]
            equal([*map(outcome, sums)], [count, -count])

            repeated = proxy.writes() - before - 2
            repetitions.add(repeated)
            if not repeated:
                return

    # The tests of Python and Rust cut at every byte without a cluster, which costs less.
    lengths = itertools.count(0, 1 if CLIENT == "JavaScript" and IS_PIPELINED else 37)
    repetitions = set()
    race(cut_until_whole, range(8))
    # A browser may discard the first line of an answer that breaks off.
    assert repetitions >= ({0, 2} if CLIENT == "Chromium" else {0, 1, 2}), repetitions
