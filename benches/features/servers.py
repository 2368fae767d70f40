"""Starts Troupe and Redis for the cases, and measures the CPU time that they and their clients use."""

import http.client
import json
import os
import re
import resource
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

from troupe_k2v import Bucket, Write

from tests.clients.python_js.cluster import BUCKET, Cluster

# Only ends a case that hangs.
WAIT_SECONDS_MAX = 120
# Servers count as quiet once they use less than this share of a core for `QUIET_SECONDS`.
QUIET_SHARE = 0.05
QUIET_SECONDS = 0.2
QUIET_CHECKS_MAX = 15
BATCH_ITEMS = 1000


def cpu_seconds(process: "subprocess.Popen[Any]") -> float:
    """Returns the CPU time of all threads of a running process. `/proc` has it only in steps of 10 ms."""
    # Python lacks `clock_getcpuclockid`, so this computes the id of the process's clock as Linux's C library does.
    return time.clock_gettime(~process.pid << 3 | 2)


def own_cpu_seconds() -> float:
    """Returns the CPU time of this process, and of the commands that it has run to their end."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def wait_until(condition: Callable[[], object], interval: float = 0.05) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"a condition was still false after {WAIT_SECONDS_MAX} s")
        time.sleep(interval)


@dataclass(frozen=True)
class CpuTime:
    """The microseconds of CPU time for one unit of work."""

    client: float
    servers: float

    @property
    def total(self) -> float:
        return self.client + self.servers


class Servers:
    """The processes of one store."""

    def __init__(self, processes: "list[subprocess.Popen[Any]]", url: str) -> None:
        self.url = url
        self._processes = processes

    def cpu_time(self, work: Callable[[], object], units: int) -> CpuTime:
        """Runs `work` once the servers are quiet, and returns its CPU time divided by `units`."""
        self.await_quiet()
        client = own_cpu_seconds()
        servers = self._cpu_seconds()
        work()
        return CpuTime((own_cpu_seconds() - client) / units * 1e6, (self._cpu_seconds() - servers) / units * 1e6)

    def await_quiet(self) -> None:
        """Waits a few seconds at most for deferred work, such as a checkpoint, which belongs to an earlier round."""
        for _ in range(QUIET_CHECKS_MAX):
            before = self._cpu_seconds()
            time.sleep(QUIET_SECONDS)
            if self._cpu_seconds() - before < QUIET_SHARE * QUIET_SECONDS:
                return

    def _cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self._processes))


class Troupe(Servers):
    """A cluster with one bucket. All clients call the first node."""

    def __init__(self, cluster: Cluster) -> None:
        self.port: int = cluster.k2v_ports[0]
        self.nodes = len(cluster.nodes)
        self._cluster = cluster
        super().__init__(cluster.nodes, self.url_at(self.port))
        self.bucket = Bucket.from_url(self.url)

    def url_at(self, port: int) -> str:
        """Returns the URL of the bucket behind another local port, such as a relay's."""
        return f"k2v://{':'.join(self._cluster.key)}@127.0.0.1:{port}/{BUCKET}"

    def fill(self, writes: Iterable[Write], batch_items: int = BATCH_ITEMS) -> None:
        remaining = iter(writes)
        while batch := list(islice(remaining, batch_items)):
            self.bucket.write(batch)

    def k2v_cli(self, *arguments: str) -> bytes:
        """Runs the `k2v-cli` that is in the directory of the server's binary, and returns its output."""
        command = [str(Path(self._cluster.troupe).with_name("k2v-cli")), "--quiet", *arguments]
        environment = {"K2V_URL": self.url, "HOME": str(self._cluster.folder), "TMPDIR": str(self._cluster.folder)}
        return subprocess.check_output(command, env=environment, timeout=WAIT_SECONDS_MAX)

    def admin(self, call: str, body: object) -> Any:
        return json.loads(self._admin_request(0, "POST", f"/v2/{call}", json.dumps(body)))

    def metric(self, name: str) -> float:
        """Returns the sum of a metric over all its labels and all nodes."""
        texts = (self._admin_request(node, "GET", "/metrics") for node in range(self.nodes))
        sample = re.compile(rf"^{name}(?:\{{.*\}})? (\S+)$", re.MULTILINE)
        return sum(float(value) for text in texts for value in sample.findall(text))

    def _admin_request(self, node: int, method: str, path: str, body: str | None = None) -> str:
        with closing(http.client.HTTPConnection("node")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(WAIT_SECONDS_MAX)
            connection.sock.connect(os.fspath(self._cluster.folder / str(node) / "admin.sock"))
            connection.request(method, path, body)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise RuntimeError(f"{path} has failed with {response.status}: {text}")
        return text


@contextmanager
def start_troupe(binary: Path, nodes: int) -> Iterator[Troupe]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        troupe = Troupe(Cluster(str(binary), Path(folder), cleanup, nodes))
        with troupe.bucket:
            yield troupe


@contextmanager
def start_redis() -> Iterator[Servers]:
    """Starts a Redis that flushes each write before it responds, as Troupe does, and never rewrites its log."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        # Linux gives a port that is bound in this way to no other program, but lets Redis listen on it.
        reservation = cleanup.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        host, port = reservation.getsockname()

        command = ["redis-server", "--bind", host, "--port", str(port), "--save", ""]
        command += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
        process = cleanup.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL))
        cleanup.callback(process.kill)

        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((host, port)) == 0

        wait_until(is_listening)
        yield Servers([process], f"redis://{host}:{port}")
