"""Stories of Python's copies within one process."""

import tempfile
from pathlib import Path

from cluster import BUCKET
from troupe_k2v import Bucket, Credentials, LocalCopy

from .store import Link, User, wait_until
from .stories import ALL


def in_this_process(story):
    ALL[story.__name__] = [[]]
    return story


def open_copies(user: User, link: Link, keys: list[str], **options) -> list[LocalCopy]:
    keep = user.cleanup.enter_context
    folder = Path(keep(tempfile.TemporaryDirectory()))
    bucket = keep(Bucket(BUCKET, link.endpoints, Credentials(*user.credentials().values())))
    return [keep(LocalCopy.open(bucket[key], folder / str(index), **options)) for index, key in enumerate(keys)]


@in_this_process
def the_idle_copies_of_a_python_bucket_share_one_watch(user: User) -> None:
    user.cleanup.enter_context(user.store.lasting_cursors())
    link = Link(user)
    keys = [f"{user.prefix}{number}" for number in range(50)]
    for key in keys:
        user.store.bucket[key].set("old", "x")
    copies = open_copies(user, link, keys)
    wait_until("one watch lists them all", lambda: link.watched[-1:] == [{*keys}])

    copies.pop().close()
    wait_until("the closed one has left", lambda: link.watched[-1] == {*keys[:-1]})
    copies[0].set("mine", "x")
    wait_until("an idle copy sends", lambda: user.store.bucket[keys[0]].get("mine"))
    for key in keys[:10]:
        user.store.bucket[key].set("theirs", "x")
    wait_until("idle copies receive", lambda: all(copy.get("theirs") for copy in copies[:10]))

    link.set_up(False)
    wait_until("all are offline", lambda: all(copy.status.offline for copy in copies))


@in_this_process
def a_first_sync_in_python_comes_in_steps_and_shows_its_progress(user: User) -> None:
    def on_change(keys: set[str]) -> None:
        steps.append(len(keys))
        shown.append(copy.status.progress)

    steps = []
    shown = []
    for thousand in range(2):
        user.partition.set_many({f"{thousand}/{number}": "x" for number in range(1000)})
    [copy] = open_copies(user, Link(user), [user.partition.key], on_change=on_change, background=False)
    copy.sync()
    copy.close()

    assert sum(steps) == 2000 and max(steps) <= 200
    assert any(progress and progress.received < 2000 == progress.total for progress in shown), shown
    assert copy.status.progress is None
