"""The cases in which items are spread over many small partitions, as in an application with many users."""

import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

from troupe_k2v import Write

from .comparison import Scale
from .notes import note
from .servers import Troupe
from .watches import initial_items

PARTITION_ITEMS = 5


def batch(troupe: Troupe, scale: Scale) -> Iterator[str]:
    values = [note(number) for number in range(scale.size(1000, 10))]
    rounds = count()

    def write(partition_key: Callable[[int], str]) -> float:
        prefix = f"batch/{next(rounds)}/"
        writes = [Write(prefix + partition_key(at), f"{at:06}", value) for at, value in enumerate(values)]
        return troupe.cpu_time(lambda: troupe.bucket.write(writes), len(writes)).servers

    yield scale.compare(
        "servers' µs per item",
        (f"a batch with one item in each of {len(values)} partitions", lambda: write(str)),
        ("one partition", lambda: write(lambda _: "all")),
        rounds=5,
    )


def reads(troupe: Troupe, scale: Scale) -> Iterator[str]:
    """Compares the features that read everything under a prefix, for small partitions and for one large partition."""
    items = scale.size(5000, 50)
    troupe.fill(Write(f"small/{number // PARTITION_ITEMS}", f"{number:06}", note(number)) for number in range(items))
    troupe.fill(Write("large/all", f"{number:06}", note(number)) for number in range(items))

    def export(prefix: str) -> int:
        return troupe.k2v_cli("export", "--prefix", prefix).count(b"\n")

    def watch(prefix: str) -> int:
        return len(initial_items(troupe.bucket, prefix))

    def feed(prefix: str) -> int:
        with tempfile.TemporaryDirectory() as folder:
            return troupe.k2v_cli("watch", prefix, "--feed", f"{folder}/feed", "--once").count(b"\n")

    def measure(read: Callable[[str], int], prefix: str) -> float:
        def read_all() -> None:
            assert read(prefix) == items

        return troupe.cpu_time(read_all, items).total

    shape = f"{items // PARTITION_ITEMS} partitions of {PARTITION_ITEMS} items"
    for name, read in ("`k2v-cli export`", export), ("a watch's listing", watch), ("a change feed's first run", feed):
        yield scale.compare(
            "µs per item",
            (f"{name}: {shape}", partial(measure, read, "small/")),
            ("one partition", partial(measure, read, "large/")),
        )
