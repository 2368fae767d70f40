"""The cases of large values: `get` and `set` through the clients for Python and Node.js, compared with Redis."""

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import redis  # type: ignore[import-not-found, unused-ignore]

from .comparison import Scale
from .servers import WAIT_SECONDS_MAX, Servers, Troupe, cpu_seconds

LARGE_BYTES = 900_000
DEBIAN_MODULES = Path("/usr/share/nodejs")

Application = Callable[[str], float]
"""Makes one round of the calls `set` or `get`, and returns the microseconds of its own and its servers' CPU time."""


def in_python(troupe: Troupe, redis_server: Servers, scale: Scale) -> Iterator[str]:
    calls = scale.size(20, 1)
    value = os.urandom(LARGE_BYTES)
    partition = troupe.bucket["large"]

    def run(servers: Servers, write: Callable[[], object], read: Callable[[], object], call: str) -> float:
        def repeat() -> None:
            for _ in range(calls):
                if call == "set":
                    write()
                else:
                    assert read() == value

        return servers.cpu_time(repeat, calls).total

    with redis.Redis.from_url(redis_server.url, socket_timeout=WAIT_SECONDS_MAX) as client:
        ours = partial(run, troupe, lambda: partition.set("python", value), lambda: partition.get("python").value())
        theirs = partial(run, redis_server, lambda: client.set("python", value), lambda: client.get("python"))
        yield from _compare("Python", ours, theirs, scale)


def in_node(troupe: Troupe, redis_server: Servers, scale: Scale) -> Iterator[str]:
    calls = scale.size(20, 1)
    with _node_application(troupe, calls) as ours, _node_application(redis_server, calls) as theirs:
        yield from _compare("Node.js", ours, theirs, scale)


def _compare(runtime: str, ours: Application, theirs: Application, scale: Scale) -> Iterator[str]:
    for call in "set", "get":
        name = f"{runtime}: `{call}` of {LARGE_BYTES // 1000} kB"
        yield scale.compare("µs per call", (name, partial(ours, call)), ("Redis", partial(theirs, call)), rounds=5)


@contextmanager
def _node_application(servers: Servers, calls: int) -> Iterator[Application]:
    command = ["node", str(Path(__file__).with_suffix(".mjs")), servers.url, str(LARGE_BYTES), str(calls)]
    environment = {**os.environ, "NODE_PATH": str(DEBIAN_MODULES)}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:

        def request(call: str) -> None:
            assert node.stdin and node.stdout
            print(call, file=node.stdin, flush=True)
            assert node.stdout.readline() == "done\n"

        def run(call: str) -> float:
            before = cpu_seconds(node)
            of_servers = servers.cpu_time(lambda: request(call), calls).servers
            return of_servers + (cpu_seconds(node) - before) / calls * 1e6

        # Node.js starts, connects and compiles its hot code.
        request("set")
        request("get")
        yield run
