"""The cases in which items are spread over many small partitions, as in an application with many users."""

from collections.abc import Callable, Iterator
from itertools import count

from troupe_k2v import Write

from .comparison import Scale
from .notes import note
from .servers import Troupe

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


def export(troupe: Troupe, scale: Scale) -> Iterator[str]:
    items = scale.size(10_000, 50)
    troupe.fill(Write(f"small/{number // PARTITION_ITEMS}", f"{number:06}", note(number)) for number in range(items))
    troupe.fill(Write("large/all", f"{number:06}", note(number)) for number in range(items))

    def export_all(prefix: str) -> None:
        assert troupe.k2v_cli("export", "--prefix", prefix).count(b"\n") == items

    yield scale.compare(
        "µs per item",
        (
            f"`k2v-cli export` of {items // PARTITION_ITEMS} partitions of {PARTITION_ITEMS} items",
            lambda: troupe.cpu_time(lambda: export_all("small/"), items).total,
        ),
        ("one partition", lambda: troupe.cpu_time(lambda: export_all("large/"), items).total),
    )
