"""Follows docs/how-to/delete-account.md on three nodes and in Chromium, and searches their files for the deleted
values.

    delete_account.py TROUPE JAVASCRIPT-PACKAGE BLOCKS [ACCOUNTS]

The directory BLOCKS contains the guide's code blocks in the files `py`, `sh` and `text`. With ACCOUNTS, the script also
deletes that many accounts while clients write to them. This needs an otherwise idle machine, because no write may stall
for a second.
"""

import base64
import functools
import io
import itertools
import math
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, redirect_stdout, suppress
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace

from cluster import BUCKET, Cluster
from playwright.sync_api import sync_playwright
from troupe_k2v import Bucket, Denied, OutcomeUnknown, Unavailable

WRITERS = 3
ACCOUNTS_AT_ONCE = 5
NIGHT_MS = 8 * 3600 * 1000
KEEP_A_COPY = """async (value) => {
  const { Bucket } = await import('/troupe-k2v.js')
  window.LocalCopy = (await import('/local-copy.js')).LocalCopy
  const credentials = { accessKeyId: 'id', secretAccessKey: 'secret' }
  const kv = new Bucket({ bucket: 'app', endpoints: 'http://127.0.0.1:81', credentials })
  const copy = await LocalCopy.open(kv.partition('u/bob/notes'), { user: 'bob' })
  await copy.setMany(Array.from({ length: 200 }, (_, key) => [`${key}`, value]))
}"""


def files_with(text: str, folder: Path) -> set[str]:
    """By the guide's command."""
    found = subprocess.run(["grep", "-rlaF", "--devices=skip", text, folder], capture_output=True, text=True).stdout
    # A snapshot's folder is named by its time.
    return {re.sub(r"(snapshots)/.*", r"\1", os.path.relpath(path, folder)) for path in found.splitlines()}


def load_backend(cluster: Cluster, code: str) -> SimpleNamespace:
    os.environ.update(
        K2V_URL="",
        K2V_ENDPOINT=f"http://127.0.0.1:{cluster.k2v_ports[0]}",
        K2V_BUCKET=BUCKET,
        AWS_ACCESS_KEY_ID=cluster.key[0],
        AWS_SECRET_ACCESS_KEY=cluster.key[1],
        AWS_SESSION_TOKEN="",
    )
    names: dict = {}
    with redirect_stdout(io.StringIO()) as printed:
        exec(code, names)
    assert printed.getvalue().splitlines() == re.findall("^# (.*)", code, re.MULTILINE), printed.getvalue()
    return SimpleNamespace(**names)


def writes_in_progress_are_deleted_too(cluster: Cluster, backend: SimpleNamespace, accounts: int) -> None:
    """The devices write to ever new partitions, and through another node than the backend."""

    def write(device: Bucket, prefix: str, has_written: threading.Event) -> None:
        with suppress(Denied):
            for number in itertools.count():
                with suppress(OutcomeUnknown, Unavailable):
                    device[f"{prefix}-{number}"].insert("a", "x")
                    has_written.set()

    def keeps_an_item(user: str) -> bool:
        backend.accounts.set(user, "open")
        has_written = threading.Event()
        endpoint = f"http://127.0.0.1:{cluster.k2v_ports[1]}"
        with Bucket(BUCKET, endpoint, backend.credentials(user)) as device, ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(write, device, f"u/{user}/{writer}", has_written) for writer in range(WRITERS)]
            assert has_written.wait(180)
            backend.delete_account(user)
            for writer in writers:
                writer.result()
        return any(backend.kv.partitions(prefix=f"u/{user}/"))

    with ThreadPoolExecutor(ACCOUNTS_AT_ONCE) as pool:
        kept = sum(pool.map(keeps_an_item, [f"busy{number}" for number in range(accounts)]))
    print(f"{kept} of {accounts} accounts have kept an item")
    assert kept == 0


def outcome_seconds_max() -> int:
    """Returns how long a node can keep an outcome after its request, according to the server's limits."""
    source = (Path(__file__).parents[3] / "actors/base/limits/quorum.rs").read_text()

    def limit(name: str) -> int:
        return math.prod(map(int, re.search(rf"const {name}: u64 = (.*);", source)[1].split("*")))

    return (limit("IDEMPOTENCY_KEPT_MS") + limit("IDEMPOTENCY_KEY_AHEAD_MS_MAX")) // 1000 + limit("IDEMPOTENCY_PURGE_INTERVAL_S")


def restart_after_a_night(cluster: Cluster) -> None:
    """Restarts all nodes as if they had been stopped for eight hours, so that none trusts its clock."""
    for index, node in enumerate(cluster.nodes):
        node.terminate()
        assert node.wait() == 0
        saved = cluster.folder / f"{index}/last-time"
        trusted, waited, highest = map(int, saved.read_text().split())
        saved.write_text(f"{trusted - NIGHT_MS} {waited} {highest - NIGHT_MS}\n")

    nodes = range(len(cluster.nodes))
    cluster.nodes = [cluster.start_node(index) for index in nodes]
    # `--wait` requires all links, so that the next write reaches every replica.
    cluster.await_success(lambda: all(cluster.command(index, "healthcheck", "--wait", "10s") for index in nodes))


def has_deleted_an_expired_value(cluster: Cluster, node: int) -> bool:
    command = ["curl", "--silent", "--unix-socket", cluster.folder / f"{node}/admin.sock", "http://node/metrics"]
    metrics = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return float(re.search(r"^troupe_expiry_items_total (.*)", metrics, re.MULTILINE)[1]) > 0


def no_file_of_a_node_keeps_a_value(cluster: Cluster, backend: SimpleNamespace, commands: str) -> None:
    kv, nodes = backend.kv, range(len(cluster.nodes))
    secret, neighbour = secrets.token_hex(12), secrets.token_hex(12)
    backend.accounts.set("eve", "open")
    kv["u/eve2/notes"].set("a", neighbour)
    # Transactions, plain writes, a sibling and a value that is stored apart from its item.
    kv["u/eve/notes"].set_many({str(number): secret for number in range(198)})
    for value in (secret, secret * 1000):
        kv["u/eve/photos"].insert("a", value)
    cluster.require(0, "meta", "snapshot", "--all")
    cluster.require(0, "backup", "create", str(cluster.folder / "backups"))

    # The default restore brings back the items, but not the account.
    assert backend.delete_account("eve") > 0
    repository = str(cluster.folder / "backups")
    cluster.require(0, "backup", "restore", repository, "--bucket", BUCKET, "--mode", "missing", "--yes")
    assert kv["u/eve/notes"].get("0") and backend.accounts.get("eve").text() == "deleted"

    # While the clocks are untrusted, an expired value is hidden from the deletion, but stays in the store.
    restart_after_a_night(cluster)
    kv["u/eve/sessions"].set("a", secret, expires_in=1)
    cluster.await_success(lambda: not kv["u/eve/sessions"].get("a"))
    backend.delete_again()
    assert not any(kv.partitions(prefix="u/eve/"))
    for node in nodes:
        assert "store/db/journal" in files_with(secret, cluster.folder / str(node))

    path = f"{Path(cluster.troupe).parent}:{os.environ['PATH']}"
    environment = {"PATH": path, "TROUPE_CONFIG_FILE": str(cluster.folder / "0.toml")}
    # Instead of sleeping, check the guide's time against the limits, and wait only for the expired value.
    before, seconds, after = re.split(r"&&\nsleep (\d+).*", commands)
    assert int(seconds) > outcome_seconds_max()
    subprocess.run(["bash", "-ec", before], env=environment, check=True)
    cluster.await_success(lambda: all(has_deleted_an_expired_value(cluster, node) for node in nodes))
    subprocess.run(["bash", "-ec", after], env=environment, check=True)
    for node in nodes:
        cluster.nodes[node].terminate()
        assert cluster.nodes[node].wait() == 0
        assert "the compacted file took the place" in (cluster.folder / f"{node}.log").read_text()
        cluster.nodes[node] = cluster.start_node(node)
        cluster.await_success(functools.partial(cluster.command, node, "healthcheck"))

    found = [files_with(secret, cluster.folder / str(node)) for node in nodes]
    assert set().union(*found) == {"snapshots"}, found
    for node in nodes:
        shutil.rmtree(cluster.folder / f"{node}/snapshots")
        cluster.require(node, "meta", "snapshot")
        assert not files_with(secret, cluster.folder / str(node))
        assert files_with(neighbour, cluster.folder / str(node)) >= {"store/db/data.mdb", "snapshots"}


def no_file_of_a_browser_keeps_a_value(package: str, header: str, profile: Path) -> None:
    class Site(SimpleHTTPRequestHandler):
        def end_headers(self) -> None:
            if self.path == "/?forget":
                self.send_header(*header.strip().split(": "))
            super().end_headers()

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Site, directory=package))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    secret = secrets.token_hex(12)
    # A copy stores its values in base64.
    stored = base64.b64encode(secret.encode()).decode()

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch_persistent_context(profile, executable_path=shutil.which("chromium"))
        page = browser.new_page()
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        page.evaluate(KEEP_A_COPY, secret)
        assert files_with(stored, profile)

        page.evaluate("LocalCopy.eraseAll({ user: 'bob', discardUnsent: true })")
        page.evaluate("fetch('/?forget').then((answer) => answer.text())")
        browser.close()
    assert not files_with(stored, profile)


def main(troupe: str, package: str, blocks: str, accounts: str | None = None) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    guide = {path.name: path.read_text() for path in Path(blocks).iterdir()}
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        cluster = Cluster(troupe, Path(folder), cleanup)
        backend = load_backend(cluster, guide["py"])
        no_file_of_a_node_keeps_a_value(cluster, backend, guide["sh"])
        if accounts:
            writes_in_progress_are_deleted_too(cluster, backend, int(accounts))
        no_file_of_a_browser_keeps_a_value(package, guide["text"], Path(folder) / "profile")


main(*sys.argv[1:])
