"""Test fixtures: the nodes, one user's partition on them, and the network link between a device and the nodes."""

import http.client
import json
import os
import random
import secrets
import shutil
import signal
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import proxy
from cluster import BUCKET, Cluster
from troupe_k2v import Bucket, Credentials, K2VError, Partition

WAIT_SECONDS_MAX = 120


def wait_until(what: str, test) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not test():
        assert time.monotonic() < deadline, f"never: {what}"
        time.sleep(0.05)


def copy_files(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-aT", source, target], check=True)


class Store(Cluster):
    def __init__(self, troupe: str, folder: Path, cleanup: ExitStack, size: int) -> None:
        super().__init__(troupe, folder, cleanup, size, {"TROUPE_TOMBSTONE_DELAY_SECONDS": "2"})
        endpoints = [f"http://127.0.0.1:{port}" for port in self.k2v_ports]
        self.bucket = cleanup.enter_context(Bucket(BUCKET, endpoints, Credentials(*self.key)))

    def copy_options(self, prefix: str) -> dict:
        """Returns the options that every device of the user with this prefix gets."""
        return {}

    def snapshot(self) -> None:
        for index in range(len(self.nodes)):
            shutil.rmtree(self.folder / f"{index}/snapshots", ignore_errors=True)
            self.await_success(lambda index=index: self.command(index, "meta", "snapshot"))

    def restore(self) -> None:
        """Takes all nodes back to their snapshots, as docs/how-to/snapshots.md describes."""
        for index, node in enumerate(self.nodes):
            node.kill()
            node.wait()
            [snapshot] = self.folder.glob(f"{index}/snapshots/*/store")
            shutil.rmtree(self.folder / f"{index}/store")
            shutil.copytree(snapshot, self.folder / f"{index}/store")
        self.nodes = [self.start_node(index) for index in range(len(self.nodes))]
        for index in range(len(self.nodes)) if len(self.nodes) > 1 else ():
            self.await_success(lambda index=index: self.command(index, "repair", "accept-data-loss", "--yes") or self.serves())
        self.await_success(self.serves)

    def take_images(self) -> None:
        """Copies the files of all running nodes at one instant, as a snapshot of their disks does."""
        for node in self.nodes:
            node.send_signal(signal.SIGSTOP)
            os.waitpid(node.pid, os.WUNTRACED)
        for index in range(len(self.nodes)):
            shutil.rmtree(self.folder / f"{index}.image", ignore_errors=True)
            copy_files(self.folder / str(index), self.folder / f"{index}.image")
        for node in self.nodes:
            node.send_signal(signal.SIGCONT)

    def roll_back(self) -> None:
        """Puts the images back into the same folders. Nobody tells the nodes."""
        for index, node in enumerate(self.nodes):
            node.kill()
            node.wait()
            subprocess.run(["find", self.folder / str(index), "!", "-type", "d", "-delete"], check=True)
            copy_files(self.folder / f"{index}.image", self.folder / str(index))
        self.nodes = [self.start_node(index) for index in range(len(self.nodes))]
        self.await_success(self.serves)

    def back_up(self) -> None:
        """Makes a backup with default settings, which has no secrets."""
        shutil.rmtree(self.folder / "backup", ignore_errors=True)
        self.require(0, "backup", "create", str(self.folder / "backup"), "--new-repository")

    def restore_into_new_cluster(self) -> None:
        self.replace_cluster()
        # Devices that are online may already have written to the new cluster.
        self.require(0, "backup", "restore", str(self.folder / "backup"), "--mode", "missing", "--yes")

    def replace_cluster(self) -> None:
        """Starts an empty cluster at the same addresses, with the same access key and bucket name."""
        for index in range(len(self.nodes)):
            shutil.rmtree(self.folder / f"{index}.former", ignore_errors=True)
        self.swap_folders()
        self.allow_pages()

    def bring_back_cluster(self) -> None:
        self.swap_folders()
        self.await_success(self.serves)

    def swap_folders(self) -> None:
        for index, node in enumerate(self.nodes):
            node.kill()
            node.wait()
            folder, former = self.folder / str(index), self.folder / f"{index}.former"
            aside = folder.rename(self.folder / "aside")
            if former.exists():
                former.rename(folder)
            aside.rename(former)
        self.nodes = [self.start_node(index) for index in range(len(self.nodes))]

    def move(self, index: int) -> None:
        """Stops a node, and starts it on a copy of its folder."""
        self.nodes[index].terminate()
        self.nodes[index].wait()
        old = (self.folder / str(index)).rename(self.folder / "old")
        copy_files(old, self.folder / str(index))
        shutil.rmtree(old)
        self.restart(index)

    def restart(self, index: int) -> None:
        self.nodes[index].kill()
        self.nodes[index].wait()
        self.nodes[index] = self.start_node(index)
        self.await_success(lambda: self.command(index, "healthcheck"))

    def keep_cursors(self, cleanup: ExitStack) -> None:
        """Otherwise a cursor expires before its copy is idle, and each new shared watch can wake that copy again."""

        def restart_with(variables: dict) -> None:
            self.variables = variables
            for index in range(len(self.nodes)):
                self.restart(index)

        cleanup.callback(restart_with, self.variables)
        restart_with({})

    def await_collection(self, partition: Partition) -> None:
        """Returns when the tombstones that exist now have been collected."""

        def is_collected() -> bool:
            with suppress(K2VError):
                return not partition.get("~copy/probe").has_tombstone

        partition.set("~copy/probe", "")
        partition.delete("~copy/probe")
        wait_until("tombstones are collected", is_collected)

    def serves(self) -> bool:
        return all(self.command(index, "healthcheck") for index in range(len(self.nodes)))


class User:
    """The partition of one test run, accessed as the application's backend would access it."""

    def __init__(self, store: Store, cleanup: ExitStack, link_kind: type["Link"]) -> None:
        self.store = store
        self.link_kind = link_kind
        self.cleanup = cleanup
        self.prefix = f"u/{secrets.token_hex(4)}/"
        self.partition = store.bucket[f"{self.prefix}notes"]
        self.log: list[str] = []
        self.albums: dict[str, Partition] = {}
        """The partitions that `album` has returned, by key."""

    def album(self, name: str) -> Partition:
        """Returns one of the partitions that a local copy of the prefix covers."""
        key = self.prefix + name
        return self.albums.setdefault(key, self.store.bucket[key])

    def credentials(self, **limits) -> dict:
        key = self.store.bucket.delegate(**{"prefix": self.prefix, "expires_in": 3600, "write": True, **limits})
        return {
            "accessKeyId": key.access_key_id,
            "secretAccessKey": key.secret_access_key,
            "sessionToken": key.session_token,
        }

    def everything(self) -> dict[str, dict[str, list[str]]]:
        """Returns the items of each album that has any."""
        return {key: items for key, album in self.albums.items() if (items := self.items(album))}

    def items(self, partition: Partition | None = None) -> dict[str, list[str]]:
        partition = self.partition if partition is None else partition
        items = (item for item in partition.items() if not item.sort_key.startswith("~copy/"))
        return {item.sort_key: sorted(value.decode() for value in item.values) for item in items}

    def await_collection(self) -> None:
        self.store.await_collection(self.partition)


class Link:
    """The way from a device to the nodes. To those of proxy.py it adds these faults:

    late       resets the connection, and keeps the request for `release`
    tardy      holds the answer back for half a second
    unstamped  drops the stamp from the answer
    too-large  answers 413 without the headers of CORS, as nginx does
    """

    RANDOM_FAULTS = "late late lose lose tardy unstamped reset repeat bad-gateway unavailable far".split()

    def __init__(self, user: User) -> None:
        self.is_up = True
        self.is_silent = False
        """Whether it holds all requests and events, and breaks no connection."""
        self.has_nodes = True
        """If not, it answers 502 without the headers of CORS."""
        self.odds = 0.0
        """The probability that a request gets a random fault, and also that delayed requests arrive just before it."""
        self.random = random.Random(0)
        self.trap = None
        """The fault of the next write. The link then goes down."""
        self.releases_after_cancelling = False
        """Whether the late requests arrive just before the next batch that has items."""
        self.late = []
        self.events = b""
        self.bytes_sent = 0
        self.requests = 0
        self.probes = 0
        self.watched: list[set[str]] = []
        """The partitions of each watch so far."""
        self.delay = 0.0
        """Seconds that each request is held."""
        self.write_fault = lambda body: None
        """Chooses a fault for each write. The link stays up."""
        self.filter_events = lambda chunk: chunk
        """What it passes on of each piece of a watch. Nothing ends that watch."""
        self.lock = threading.Lock()
        self.endpoints = self.connect(user)

    def set_up(self, is_up: bool) -> None:
        self.is_up = is_up
        if not is_up:
            self.cut_streams()

    def await_sound(self) -> None:
        while self.is_silent:
            time.sleep(0.1)

    def release(self) -> None:
        with self.lock:
            late, self.late = self.late, []
        for request in late:
            self.deliver_late(request)

    def choose_fault(self, method: str, path: str, content: bytes) -> str:
        self.await_sound()
        if not self.is_up:
            return "reset"
        if not self.has_nodes:
            self.probes += path == "/"
            return "no-nodes"
        if method != "OPTIONS":
            self.requests += 1
            time.sleep(self.delay)
        if "watch" in path and content:
            self.watched.append(set(json.loads(content).get("partitions", [])))

        fault = "pass"
        is_write = method == "POST" and "stamp=" in path and "transact" not in path
        if is_write and (chosen := self.write_fault(content)):
            fault = chosen
        elif is_write and self.trap:
            fault = self.trap
            self.trap = None
            self.set_up(False)
        elif method != "OPTIONS" and self.random.random() < self.odds:
            fault = self.random.choice(Link.RANDOM_FAULTS)

        has_items = is_write and content.count(b'"sk"') > 1
        if self.random.random() < self.odds or (self.releases_after_cancelling and has_items):
            self.release()
        return fault


class ProxyLink(Link):
    """A faulty proxy before each node."""

    def connect(self, user: User) -> list[str]:
        nodes = [f"127.0.0.1:{port}" for port in user.store.k2v_ports]
        self.servers = [proxy.serve(LinkProxy, node=node, link=self, **LinkProxy.state()) for node in nodes]
        return [f"http://127.0.0.1:{server.server_port}" for server in self.servers]

    def cut_streams(self) -> None:
        for server in self.servers:
            while server.streams:
                with suppress(OSError):
                    server.streams.pop().shutdown(socket.SHUT_RDWR)

    def deliver_late(self, late: tuple) -> None:
        node, *request = late
        with suppress(OSError), closing(http.client.HTTPConnection(node)) as connection:
            connection.request(*request)
            connection.getresponse().read()


class LinkProxy(proxy.FaultyProxy):
    @staticmethod
    def state() -> dict:
        return {"script": proxy.Script("pass"), "lock": threading.Lock(), "writes": 0, "streams": []}

    def handle(self) -> None:
        # Nodes are killed.
        with suppress(OSError, http.client.HTTPException):
            super().handle()

    def body(self) -> bytes:
        self.content = super().body()
        self.server.link.bytes_sent += len(self.content)
        return self.content

    def fault(self) -> str:
        link = self.server.link
        self.chosen = link.choose_fault(self.command, self.path, self.content)
        if self.chosen == "late" and "watch" not in self.path:
            with link.lock:
                link.late.append((self.server.node, self.command, self.path, self.content, dict(self.headers)))
        return {"late": "reset", "tardy": "pass", "unstamped": "pass"}.get(self.chosen, self.chosen)

    def refusal(self, fault: str) -> tuple | None:
        if self.chosen == "too-large":
            return 413, [], b"<h1>Request Entity Too Large</h1>"
        if self.chosen == "no-nodes":
            return 502, []
        return super().refusal(fault)

    def answer(self, status: int, headers: list, body: bytes = b"") -> None:
        super().answer(status, [] if self.chosen in ("too-large", "no-nodes") else headers, body)

    def forward(self, node: http.client.HTTPConnection, body: bytes) -> http.client.HTTPResponse:
        # The link reads and changes the events of a watch.
        if "gzip" in self.headers.get("accept-encoding", ""):
            del self.headers["accept-encoding"]
        response = super().forward(node, body)
        if self.chosen == "unstamped":
            del response.headers["x-troupe-stamp"]
        time.sleep(0.5 if self.chosen == "tardy" else 0)
        return response

    def stream(self, response: http.client.HTTPResponse) -> None:
        def read() -> bytes:
            link = self.server.link
            chunk = read_chunk()
            link.await_sound()
            if not link.is_up or self.connection not in self.server.streams:
                return b""
            link.events += chunk
            return link.filter_events(chunk)

        read_chunk, response.read1 = response.read1, read
        super().stream(response)
