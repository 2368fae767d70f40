"""Runs the test suites of the clients in parallel, against one cluster of three real nodes.

    cluster.py TROUPE COMMAND...    the `troupe` binary, and a shell command for each suite

A suite finds the cluster in the environment variables that `from_env` reads. TROUPE_TEST_CONTROL names the control
server of proxy.py, whose endpoints forward to the second node. On that server, `POST /gather` is a barrier: it returns
once every suite has sent it or has ended. `POST /kill` waits in the same way, and then kills the first node with
SIGKILL. Between the two calls, the suites put the first node under load.
"""

import http.client
import json
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import proxy
from launcher import configure, launch

BUCKET = "clients"
START_SECONDS_MAX = 180
# It only ends a suite that hangs. A busy machine needs more than ten minutes.
SUITE_SECONDS_MAX = 1800
# How long before that limit dump_stacks.py prints a suite's stacks.
DUMP_LEAD_SECONDS = 30
EXCERPT_LINES = 30
# How the scenarios, unittest, Node.js and Deno each begin the report of a failure.
FIRST_FAILURE = re.compile(r"^\w+ fails |^(FAIL|ERROR): |^Failed tests:|^ ERRORS")
METHODS = ["GET", "PUT", "DELETE", "POST"]
CORS = [{"AllowedOrigin": ["*"], "AllowedMethod": METHODS, "AllowedHeader": ["*"], "MaxAgeSeconds": 3600}]


class Cluster:
    def __init__(self, troupe: str, folder: Path, cleanup: ExitStack, size: int = 3, variables: dict | None = None):
        self.troupe, self.folder, self.cleanup = troupe, folder, cleanup
        self.variables = variables or {}
        self.key = (f"GK{secrets.token_hex(12)}", secrets.token_hex(32))
        self.k2v_ports = [self.reserve_port() for _ in range(size)]
        self.rpc_ports = [self.reserve_port() for _ in range(size)]
        self.nodes = [self.start_node(index) for index in range(size)]
        self.allow_pages()

    def allow_pages(self) -> None:
        rules = self.folder / "cors.json"
        rules.write_text(json.dumps(CORS))
        self.await_success(lambda: self.command(0, "bucket", "cors", BUCKET, "--set", str(rules)))
        for index in range(len(self.nodes)):
            self.await_success(lambda index=index: self.command(index, "healthcheck") and self.has_cors(index))

    def reserve_port(self) -> int:
        """A port that refuses connections until a node listens on it, and that the system gives to no other program."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def start_node(self, index: int) -> subprocess.Popen:
        configuration = self.folder / f"{index}.toml"
        size = len(self.rpc_ports)
        layout = f"""
            bootstrap_peers = {json.dumps([f"127.0.0.1:{port}" for port in self.rpc_ports])}
            troupe = {{ bootstrap_expect = {size}, zone = "zone{index}", capacity = "1G" }}
        """
        configure(configuration, self.folder / str(index), size, self.rpc_ports[index], self.k2v_ports[index], layout)

        environment = {"TROUPE_DEFAULT_BUCKET": BUCKET, "TROUPE_DEFAULT_KEY": ":".join(self.key), **self.variables}
        command = [self.troupe, "-c", configuration, "server"]
        return launch(command, self.folder / f"{index}.log", environment, self.cleanup.callback)

    def command(self, index: int, *arguments: str) -> bool:
        return self._run(index, arguments).returncode == 0

    def require(self, index: int, *arguments: str) -> None:
        """Runs a command that must succeed."""
        result = self._run(index, arguments)
        assert result.returncode == 0, f"troupe {' '.join(arguments)}: {result.stderr.decode()}"

    def _run(self, index: int, arguments: tuple[str, ...]) -> subprocess.CompletedProcess:
        command = [self.troupe, "-c", self.folder / f"{index}.toml", *arguments]
        return subprocess.run(command, env={}, capture_output=True)

    def has_cors(self, index: int) -> bool:
        headers = {"origin": "http://localhost", "access-control-request-method": "GET"}
        with closing(http.client.HTTPConnection("127.0.0.1", self.k2v_ports[index])) as node:
            node.request("OPTIONS", f"/{BUCKET}", headers=headers)
            return node.getresponse().status < 300

    def await_success(self, attempt) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while not attempt():
            if time.monotonic() > deadline or any(node.poll() is not None for node in self.nodes):
                sys.exit(f"the cluster did not start:\n{self.logs()}")
            time.sleep(0.2)

    def logs(self) -> str:
        lines = ((self.folder / f"{index}.log").read_text().splitlines()[-15:] for index in range(len(self.nodes)))
        return "\n\n".join("\n".join(tail) for tail in lines)


class Meeting:
    """A point at which each suite waits for the others."""

    def __init__(self, suites: int):
        self.arrivals = [threading.Event() for _ in range(suites)]
        self.is_over = threading.Event()

    def attend(self, suite: int) -> None:
        self.arrivals[suite].set()
        self.is_over.wait()

    def await_all(self) -> None:
        for arrival in self.arrivals:
            arrival.wait()


class Control(proxy.Control):
    def gather(self) -> None:
        self.server.meetings[0].attend(self.server.suite)

    def kill(self) -> None:
        self.server.meetings[1].attend(self.server.suite)


def end_group(suite: subprocess.Popen) -> None:
    with suppress(ProcessLookupError):
        os.killpg(suite.pid, signal.SIGKILL)


def run_suite(index: int, command: str, cluster: Cluster, meetings: list[Meeting]) -> str | None:
    """Runs one suite and prints its output. Returns an excerpt of that output if the suite has failed."""
    control = proxy.serve(Control, node=f"127.0.0.1:{cluster.k2v_ports[1]}", suite=index, meetings=meetings).server_port
    environment = {
        **os.environ,
        "K2V_URL": "",
        "K2V_ENDPOINT": ",".join(f"http://127.0.0.1:{port}" for port in cluster.k2v_ports),
        "K2V_BUCKET": BUCKET,
        "AWS_REGION": "garage",
        "AWS_ACCESS_KEY_ID": cluster.key[0],
        "AWS_SECRET_ACCESS_KEY": cluster.key[1],
        "AWS_SESSION_TOKEN": "",
        "TROUPE_TEST_CONTROL": f"http://127.0.0.1:{control}",
        "TROUPE_TEST_DUMP_AT": str(time.time() + SUITE_SECONDS_MAX - DUMP_LEAD_SECONDS),
    }
    with tempfile.TemporaryFile("w+") as output:
        suite = subprocess.Popen(
            command, shell=True, env=environment, stdout=output, stderr=output, start_new_session=True
        )
        cluster.cleanup.callback(end_group, suite)
        with suppress(subprocess.TimeoutExpired):
            suite.wait(SUITE_SECONDS_MAX)
        for meeting in meetings:
            meeting.arrivals[index].set()
        output.seek(0)
        verdict = {0: "passed", None: "TIMED OUT"}.get(suite.returncode, "FAILED")
        printed = output.read()
    print(f"{verdict}: {command}\n{printed}", flush=True)
    return None if suite.returncode == 0 else f"{verdict}: {command}\n{excerpt(printed)}"


def excerpt(output: str) -> str:
    """Returns the lines of a suite's output from its first failure on, or else the last lines."""
    lines = output.splitlines()
    first = next((index for index, line in enumerate(lines) if FIRST_FAILURE.search(line)), -EXCERPT_LINES)
    return "\n".join(lines[first:][:EXCERPT_LINES])


def main(troupe: str, *commands: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with ThreadPoolExecutor(len(commands)) as pool, tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        cluster = Cluster(troupe, Path(folder), cleanup)
        gathering, kill = meetings = [Meeting(len(commands)), Meeting(len(commands))]
        suites = [pool.submit(run_suite, index, command, cluster, meetings) for index, command in enumerate(commands)]
        gathering.await_all()
        gathering.is_over.set()

        kill.await_all()
        cluster.nodes[0].kill()
        cluster.nodes[0].wait()
        kill.is_over.set()
        if failures := [failure for suite in suites if (failure := suite.result())]:
            # The summary of .ci/run repeats the lines from "Failed suites:" on.
            sys.exit("\n".join(["The ends of the nodes' logs:", cluster.logs(), "", "Failed suites:", *failures]))


if __name__ == "__main__":
    main(*sys.argv[1:])
