"""Runs all cases and prints their table. Then prints a line that begins with `skipped: ` for each missing tool."""

import argparse
import resource
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

from . import administration, commands, coordination, expiry, large_values, partitions, watches
from .comparison import HEAD, Scale
from .servers import Servers, start_redis, start_troupe


def rows(binary: Path, redis: Servers | None, has_node: bool, scale: Scale) -> Iterator[str]:
    # Redis is a single server, so one node serves the large values.
    with start_troupe(binary, nodes=1) as troupe:
        if redis:
            yield from large_values.in_python(troupe, redis, scale)
        if redis and has_node:
            yield from large_values.in_node(troupe, redis, scale)

    with start_troupe(binary, nodes=3) as troupe:
        yield from watches.first_sync(troupe, scale)
        if redis:
            yield from watches.fan_out(troupe, redis, scale)
        yield from coordination.acknowledgements(troupe, scale)
        yield from coordination.contended_lock(troupe, scale)
        yield from partitions.batch(troupe, scale)
        yield from partitions.reads(troupe, scale)
        yield from commands.resolve_all(troupe, scale)
        yield from expiry.touch(troupe, scale)
        yield from expiry.mass_expiry(troupe, scale)

    with start_troupe(binary, nodes=1) as few, start_troupe(binary, nodes=1) as many:
        yield from administration.tenants(few, many, scale)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="`troupe`, with `k2v-cli` beside it")
    parser.add_argument("--smallest", action="store_true", help="a quick test run, whose figures are meaningless")
    options = parser.parse_args()

    # Stop the servers after SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    # Each watcher has a connection.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    has_redis = bool(shutil.which("redis-server"))
    has_node = bool(shutil.which("node")) and (large_values.DEBIAN_MODULES / "redis").exists()
    with start_redis() if has_redis else nullcontext() as redis:
        print(HEAD)
        for row in rows(options.binary.resolve(), redis, has_node, Scale(options.smallest)):
            print(row, flush=True)

    if not has_redis:
        print("\nskipped: features compared with Redis: install the package redis-server")
    if not has_node:
        print("\nskipped: features in Node.js: install Node.js and the package node-redis")


if __name__ == "__main__":
    main()
