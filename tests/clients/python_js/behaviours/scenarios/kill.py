"""Scenarios in which the node that the client uses is killed."""

from remote import one_turn
from stage import CLIENT, ENDPOINTS, KILLED, during_the_kill, equal, increment, outcome, race, until_ready


@during_the_kill
def calls_survive_a_killed_node(stage, items) -> None:
    def count(add):
        return [int(add()) for _ in stage.rounds_across_the_kill()]

    def add_twice():
        sums.append(items.incr("updated"))
        return items.update("updated", increment)

    # An `update` would never get its turn at an item to which others keep adding.
    sums = []
    *added, updated = race(count, [lambda: items.incr("added")] * 2 + [add_twice])
    equal(sorted(sum(added, [])), [*range(1, items.get("added").json() + 1)])
    equal(sorted(sums + updated), [*range(1, items.get("updated").json() + 1)])


@during_the_kill
def pipelined_calls_survive_a_killed_node(stage, items) -> None:
    # Each counter has a step of its own, so a sum shows a doubled call and another call's answer.
    steps = range(1, 9)
    for rounds in stage.rounds_across_the_kill():
        with one_turn():
            sums = [items.incr.start(str(step), by=step) for step in steps]
        equal([*map(outcome, sums)], [rounds * step for step in steps])


@during_the_kill
def watch_survives_a_killed_node(stage, key, items) -> None:
    def open_at_the_first_node(open_watch):
        """A client leaves that node if it is slow, so this tries again."""
        for _ in range(10):
            kv, interruptions = stage.open(), []
            watch = stage.closing(open_watch(kv, on_interruption=interruptions.append))
            until_ready(watch)
            # A presigned URL names the endpoint in use.
            if kv[key].presign("a").startswith(f"{ENDPOINTS[0]}/"):
                interruptions.clear()
                return watch, interruptions
            watch.close()
        raise AssertionError("no watch stays at the first node")

    watches = [
        open_at_the_first_node(lambda kv, **options: kv[key].watch(**options)),
        open_at_the_first_node(lambda kv, **options: kv.watch([key], **options)),
    ]
    streams = [*watches]
    if CLIENT == "Rust":
        # This watch polls, and a poll that finds another node reports nothing.
        watches.append(open_at_the_first_node(lambda kv, **options: kv.watch_range(key, **options)))

    written = set()
    for number in stage.rounds_across_the_kill():
        items.set(str(number), "v")
        written.add(str(number))
        KILLED.wait(0.1)

    for watch, _ in watches:
        missing = set(written)
        while missing:
            if (change := watch.next()).kind == "item":
                missing.discard(change.item.sort_key)
    assert all(interruptions for _, interruptions in streams)
