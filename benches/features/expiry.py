"""The cases of expiry: changing the expiry of a large value, and many items that expire at once."""

import os
import time
from collections.abc import Iterator
from itertools import count

from troupe_k2v import Write

from .comparison import Scale
from .large_values import LARGE_BYTES
from .servers import Troupe, wait_until

PARTITION_ITEMS = 1000
# A request for the metrics costs CPU time too, so the requests are rare.
METRICS_INTERVAL = 0.5
# The seconds before the expiry at which its measurement begins. `cpu_time` first checks that the servers are quiet.
HEAD_START = 1


def touch(troupe: Troupe, scale: Scale) -> Iterator[str]:
    keys = [str(number) for number in range(scale.size(12, 1))]
    for key in keys:
        troupe.bucket[f"touch/{key}"].set_many({"large": os.urandom(LARGE_BYTES), "small": os.urandom(10)})

    def measure(sort_key: str) -> float:
        def touch_all() -> None:
            for key in keys:
                assert troupe.bucket[f"touch/{key}"].touch(sort_key, expires_in=3600)

        return troupe.cpu_time(touch_all, len(keys)).servers

    yield scale.compare(
        "servers' µs per call",
        (f"`touch` of {LARGE_BYTES // 1000} kB", lambda: measure("large")),
        ("10 bytes", lambda: measure("small")),
    )


def mass_expiry(troupe: Troupe, scale: Scale) -> Iterator[str]:
    partitions = scale.size(20, 1)
    items = partitions * PARTITION_ITEMS
    value = os.urandom(100)
    rounds = count()

    def new_keys() -> list[tuple[str, str]]:
        prefix = f"expiry/{next(rounds)}/"
        return [(f"{prefix}{number % partitions}", f"{number:06}") for number in range(items)]

    def expired() -> float:
        return troupe.metric("troupe_expiry_items_total")

    def expire(lifetime: float = 3) -> float:
        all_expired = expired() + items * troupe.nodes
        expires_at = time.time() + lifetime
        troupe.fill(Write(*key, value, expires_at=expires_at) for key in new_keys())
        troupe.await_quiet()

        def await_expiry() -> None:
            wait_until(lambda: expired() >= all_expired, METRICS_INTERVAL)

        # On a slow machine, the items may have begun to expire before the measurement.
        if (spare := expires_at - time.time() - HEAD_START) < 0:
            await_expiry()
            return expire(2 * lifetime)
        time.sleep(spare)
        return troupe.cpu_time(await_expiry, items).servers

    def delete() -> float:
        keys = new_keys()
        troupe.fill(Write(*key, value) for key in keys)

        def delete_all() -> None:
            assert sum(troupe.bucket[key].delete_range(all=True) for key, _ in keys[:partitions]) == items

        return troupe.cpu_time(delete_all, items).servers

    yield scale.compare("servers' µs per item", (f"expiry of {items} items", expire), ("`delete_range`", delete))
