"""The cases in which one command of `k2v-cli` changes many items."""

from collections.abc import Callable, Iterator
from itertools import count

from troupe_k2v import Write

from .comparison import Scale
from .notes import note
from .servers import Troupe


def resolve_all(troupe: Troupe, scale: Scale) -> Iterator[str]:
    conflicts = scale.size(300, 3)
    rounds = count()

    def with_command(partition_key: str) -> None:
        troupe.k2v_cli("resolve", partition_key, "--all", "--keep", "1")

    def with_batch(partition_key: str) -> None:
        items = troupe.bucket[partition_key].items(conflicts_only=True)
        troupe.fill(Write(partition_key, item.sort_key, min(item.values), token=item.token) for item in items)

    def measure(resolve: Callable[[str], None]) -> float:
        partition_key = f"conflicts/{next(rounds)}"
        troupe.fill(Write(partition_key, str(number % conflicts), note(number)) for number in range(2 * conflicts))
        cost = troupe.cpu_time(lambda: resolve(partition_key), conflicts).total
        assert [len(item.values) for item in troupe.bucket[partition_key].items()] == [1] * conflicts
        return cost

    yield scale.compare(
        "µs per item",
        (f"`k2v-cli resolve --all` of {conflicts} conflicts", lambda: measure(with_command)),
        ("a listing and a batch in Python", lambda: measure(with_batch)),
    )
