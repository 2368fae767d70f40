"""The cases of the admin API: the cost of a change in a cluster that already has many keys and buckets."""

from collections.abc import Iterator
from itertools import count

from .comparison import Scale
from .servers import Troupe

GROWTH = 10

_tenant_numbers = count()


def tenants(few: Troupe, many: Troupe, scale: Scale) -> Iterator[str]:
    """Compares two new clusters, of which `many` gets `GROWTH` times as many tenants as `few`."""
    existing = scale.size(100, 2)
    added = scale.size(10, 1)
    _add_tenants(few, existing)
    _add_tenants(many, existing * GROWTH)

    def add_to(troupe: Troupe) -> float:
        return troupe.cpu_time(lambda: _add_tenants(troupe, added), added).servers

    yield scale.compare(
        "servers' µs",
        (f"creating a key and a bucket, and granting access, beside {existing * GROWTH} of each", lambda: add_to(many)),
        (f"beside {existing}", lambda: add_to(few)),
    )


def _add_tenants(troupe: Troupe, number: int) -> None:
    for _ in range(number):
        name = f"tenant-{next(_tenant_numbers)}"
        bucket = troupe.admin("CreateBucket", {"globalAlias": name})["id"]
        key = troupe.admin("CreateKey", {"name": name})["accessKeyId"]
        permissions = {"read": True, "write": True}
        troupe.admin("AllowBucketKey", {"bucketId": bucket, "accessKeyId": key, "permissions": permissions})
