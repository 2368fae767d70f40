"""Scenarios for locks, queues and rate limits.

In Rust, `release`, `ack` and `retry` consume their object, so the driver returns false for any later call on it.
"""

import time
import uuid

from remote import K2VError, Lock, Queue, RateLimit, op
from stage import CLIENT, PATIENT, RACERS, Proxy, answered, equal, fails, race, slow, texts, until, vectors


def with_a_lease_that_is_kept(hold, *leases: float):
    """A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept."""
    for lease in leases[:-1]:
        try:
            return hold(lease)
        except K2VError as error:
            if error.name != "LockLost":
                raise
    return hold(leases[-1])


def abandon(items, job):
    """Makes a job due again, as the end of its lease does."""
    items.transact([op("requeue", job.sort_key)])


def is_named(job, name: str | None) -> bool:
    """Whether this is the name that `put` has returned. Python's `put` returns none."""
    return name is None if CLIENT in ("blocking", "asyncio") else job.name == name


def lock_has_one_holder(items) -> None:
    def work(lease):
        fencing_tokens.append(lease.fencing_token)
        step = items.incr("steps")
        equal(items.incr("steps"), step + 1)

    lock, fencing_tokens = Lock(items, "lock", lease=600), []
    race(lambda _: lock.hold(work))
    equal((fencing_tokens, len(fencing_tokens)), (sorted(set(fencing_tokens)), RACERS))

    # Work that fails releases its lock.
    fails("FunctionFailed", lock.hold, lambda _: 1 / 0)
    held = answered(lock.acquire, wait=0)
    assert held.fencing_token > fencing_tokens[-1]
    equal(answered(lock.acquire, wait=0), None)
    fails("LockTimeout", answered, lock.hold, work, wait=0.25)
    equal([held.renew(), held.is_held(), held.release(), held.release(), held.is_held()], [True] * 3 + [False] * 2)


def lock_is_renewed_or_known_lost(items) -> None:
    def outlast(seconds):
        def work(lease):
            leases.append(lease)
            return answered(Lock(items, name).acquire, wait=seconds + 0.25) is None

        name = f"renewed {seconds}"
        return Lock(items, name, lease=seconds).hold(work)

    def succeed(new):
        assert new.fencing_token > old.fencing_token
        equal([old.is_held(), answered(old.renew), answered(old.release)], [False] * 3)

    leases = []
    assert with_a_lease_that_is_kept(outlast, 2, 8, 32)
    assert not leases[-1].is_held()

    old = Lock(items, "left", lease=1).acquire()
    Lock(items, "left").hold(succeed)
    fails("LockLost", Lock(items, "broken").hold, lambda _: items.delete("broken"))


@slow
def work_that_ends_in_time_has_kept_its_lock(stage) -> None:
    def hold_until_a_renewal_freezes(seconds):
        proxy = Proxy("pass,freeze")
        lock = Lock(stage.behind(proxy), f"frozen {seconds}", lease=seconds)
        lock.hold(lambda _: until(lambda: proxy.writes() >= 2))

    with_a_lease_that_is_kept(hold_until_a_renewal_freezes, 3, 12, 48)


@slow
def lost_lock_names_its_cause(stage) -> None:
    lock = Lock(stage.behind("pass,slow+"), "lock", lease=8)
    equal(fails("LockLost", lock.hold, lambda _: time.sleep(9)).cause, "SlowDown")


def queue_redelivers_until_acknowledged(stage, items) -> None:
    queue, hasty = Queue(items, lease=600), Queue(items, lease=0.2)
    items.set("state", "kept")
    name = queue.put({"page": 1})
    [first] = hasty.take(wait=60)
    [second] = queue.take(wait=60)
    equal([first.extend(), first.ack(), first.retry()], [False] * 3)
    equal([second.retry(delay=0), second.ack()], [True, False])

    # Behind a distant proxy, the automatic renewals run back to back. They must not starve `extend`. A renewal that
    # becomes due while `extend` runs must not shorten the new lease, which would change the job's key.
    third = stage.closing(Queue(stage.behind(Proxy("all:far+")), lease=0.2).jobs()).next()
    equal(third.json(), {"page": 1})
    time.sleep(0.1)
    assert third.extend(lease=600)
    extended = items.keys()
    equal([answered(queue.take, wait=0.4), items.keys(), third.ack()], [[], extended, True])
    equal([(job.name, job.attempts) for job in (first, second, third)], [(first.name, 1 + n) for n in range(3)])
    assert is_named(first, name)
    equal(items.keys(), ["state"])


def queue_delays_and_waits(items) -> None:
    queue = Queue(items, lease=600)
    queue.put("tomorrow", delay=86_400)
    for value in "cab":
        queue.put(value)
    items.transact([op("set", "state", value="x"), op("enqueue", "z", value="d"), op("enqueue", "y", value="e")])
    equal(texts(queue.take(wait=60, limit=2)), [*"ca"])
    equal(texts(queue.take(wait=60, limit=9)), [*"bde"])

    waiting = queue.take.start(wait=60, limit=9)
    queue.put("soon", delay=0.3)
    equal((texts(waiting.result()), answered(queue.take)), (["soon"], []))


def queue_moves_failing_jobs_to_dead_letters(kv, key, items) -> None:
    dead = kv[f"{key}/dead"]
    queue = Queue(items, lease=600, max_attempts=2, dead_letter=dead)
    poison = queue.put("poison")
    assert queue.take(wait=60)[0].retry(delay=0)
    [last] = queue.take(wait=60)
    equal([last.retry(delay=3600), last.retry(), items.keys()], [True, False, []])

    abandoned = queue.put("abandoned")
    for _ in range(2):
        [late] = queue.take(wait=60)
        abandon(items, late)
    queue.put("sound")
    equal([(job.text(), job.ack()) for job in queue.take()], [("sound", True)])
    equal([late.retry(), items.keys()], [False, []])

    letters = Queue(dead).take(wait=60, limit=9)
    equal([(job.name, job.text()) for job in letters], [(last.name, "poison"), (late.name, "abandoned")])
    assert is_named(last, poison) and is_named(late, abandoned)
    fails("InvalidRequest", lambda: Queue(items, max_attempts=2, dead_letter=items).take())


def stuck_dead_letter_holds_up_no_job(stage, key, items) -> None:
    full = stage.delegated(f"{key}/dead", write=True, stored_bytes=1)[f"{key}/dead"]
    queue = Queue(items, lease=3600, max_attempts=1, dead_letter=full)
    for limit in (1, 9, None):
        queue.put("abandoned")
        abandon(items, *queue.take(wait=60))
        if limit:
            queue.put("sound")
            equal(texts(queue.take(wait=60, limit=limit)), ["sound"])

    equal(fails("Denied", queue.take, wait=60).code, "QuotaExceeded")
    equal(len(items.keys()), 5)


@slow
def crashing_job_spares_its_batch(kv, key, items) -> None:
    for max_attempts in (1, 2):
        dead = kv[f"{key}/{max_attempts}"]
        queue = Queue(items, lease=600, max_attempts=max_attempts, dead_letter=dead)
        items.transact([op("enqueue", name, value=name) for name in ("a", "crash", "b")])
        while jobs := queue.take(limit=9):
            action = "requeue" if "crash" in texts(jobs) else "delete"
            items.transact([op(action, job.sort_key) for job in jobs])
        equal(texts(dead.items()), ["crash"])


@slow
def queue_is_counted(kv, key, items) -> None:
    dead = kv[f"{key}/dead"]
    queue = Queue(items, lease=600, max_attempts=9, dead_letter=dead)
    equal(queue.stats(), {"due": 0, "delayed": 0, "leased": 0, "dead": 0, "oldest_age": 0})

    for partition in (items, dead):
        partition.set_many(dict.fromkeys(["state", *vectors("vectors/no-jobs.json")], ""))
    items.transact([op("enqueue", "job", value="")] * 7)
    extended, retried, _, _ = queue.take(wait=60, limit=4)
    assert extended.extend() and retried.retry(delay=600)
    queue.put("", delay=600)
    Queue(dead).put("")

    stats = queue.stats()
    equal((stats.due, stats.delayed, stats.leased, stats.dead), (3, 2, 3, 1))
    assert 0 < stats.oldest_age < 600, stats


@slow
def endless_waits_outlast_an_outage(stage, items) -> None:
    Queue(items).put("v")
    reports = []
    options = {"lease": 600, "on_interruption": lambda error: reports.append(error.name)}
    jobs = stage.closing(Queue(stage.behind("unavailable,full,full,pass,full,deny"), **options).jobs())
    assert not jobs.next().ack()
    fails("Denied", jobs.next)
    equal(reports, ["OutcomeUnknown", "Unavailable", "Unavailable"])

    lock = Lock(stage.behind("unavailable,full,full"), "lock", **options)
    equal(lock.hold(lambda _: len(reports)), 5)


@slow
def iterated_job_is_renewed(items) -> None:
    # A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
    for lease in (1, 4, 16):
        queue = Queue(items, lease=lease)
        queue.put("slow")
        jobs = queue.jobs()
        jobs.next()
        stolen = answered(queue.take, wait=lease + 0.25)
        jobs.close()
        if not stolen:
            return equal(queue.take(wait=60)[0].attempts, 2)
        stolen[0].ack()
    raise AssertionError("the lease is not renewed")


@slow
def stopped_worker_costs_no_attempt(stage, kv, key) -> None:
    def attempts_until_stop(partition, proxy, is_due):
        reports = []
        items = stage.open([proxy.url], **PATIENT)[partition]
        queue = Queue(items, lease=600, max_attempts=1, dead_letter=kv[f"{key}/dead"], on_interruption=reports.append)
        attempts = []
        for job in queue.jobs(until=lambda _: until(is_due)):
            attempts.append((job.attempts, job.ack()))
            writes = proxy.writes()
        if reports:
            raise reports[0]
        assert not attempts or proxy.writes() == writes, "the stopped worker has asked for another job"
        return attempts

    def stop_two_workers():
        partition = uuid.uuid4().hex
        queue = Queue(kv[partition])
        queue.put("on its way")
        # The stop comes when the job is leased, and the answer has not arrived.
        equal(attempts_until_stop(partition, Proxy("hold"), lambda: queue.stats().leased), [(1, True)])

        # The proxy keeps the idle worker's take open at the node.
        passing = Proxy("pass")
        equal(attempts_until_stop(partition, passing, passing.writes), [])
        queue.put("later")
        equal([job.attempts for job in queue.take(wait=60)], [1])

    answered(stop_two_workers)


@slow
def lost_lease_is_reported(stage, items) -> None:
    def report(error):
        if error.name == "LeaseLost":
            losses.append(error.message)

    losses, proxy = [], Proxy("pass,full+")
    other = Queue(items, lease=600, on_interruption=report)
    other.put("v")
    first = stage.closing(Queue(stage.behind(proxy), lease=0.25, on_interruption=report).jobs()).next()

    # The client counts the lease from the answer, which may have been late.
    time.sleep(0.25)
    [second] = other.take(wait=60)
    proxy.set_script("pass")
    until(lambda: losses)
    equal((first.ack(), len(losses)), (False, 1))
    assert {"blocking": "GIL", "Rust": "blocked runtime"}.get(CLIENT, "blocked event loop") in losses[0], losses

    abandon(items, second)
    [third] = other.take(wait=60)
    equal((second.ack(), len(losses)), (False, 2))
    equal((third.ack(), third.ack(), len(losses)), (True, False, 2))


def rate_limit_admits_exactly_its_limit(items) -> None:
    limit = RateLimit(items, limit=5, window=3600)
    hits = race(lambda _: limit.hit("ann"), range(12))
    equal(sorted(hit.remaining for hit in hits if hit.allowed), [*range(5)])
    assert all(1800 <= hit.retry_after <= 3600 for hit in hits if not hit.allowed), hits
    items.touch("ann/5/3600000", expires_in=1000)
    assert 1 < limit.hit("ann").retry_after <= 1001

    equal(limit.hit("bob", cost=3), {"allowed": True, "remaining": 2, "retry_after": 0})
    equal([limit.hit("bob", cost=cost).allowed for cost in (3, 2)], [False, True])
    fails("InvalidRequest", limit.hit, "bob", cost=6)
    assert RateLimit(items, limit=1, window=3600).hit("ann").allowed
    limit.reset("ann")
    equal(items.keys(), ["ann/1/3600000", "bob/5/3600000"])
