"""Starts a node for a test that is written in Python. `tests/support/harness` does so for Rust."""

import os
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path

# Neither the systemd unit nor the image gives a node root's capabilities.
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
RPC_SECRET = secrets.token_hex(32)


def configure(path: Path, data: Path, replicas: int, rpc_port: int = 0, k2v_port: int = 0, more: str = "") -> None:
    """Writes the configuration of a server on loopback. For the port 0, the system chooses one."""
    path.touch(0o600)
    path.write_text(f"""
        metadata_dir = "{data}"
        replication_factor = {replicas}
        rpc_secret = "{RPC_SECRET}"
        rpc_bind_addr = "127.0.0.1:{rpc_port}"
        k2v_api.api_bind_addr = "127.0.0.1:{k2v_port}"
        {more}
    """)


def launch(command: list, log: Path, environment: dict, cleanup: Callable) -> subprocess.Popen:
    """Starts a node that appends its output to `log`. `cleanup` registers what kills it."""
    with log.open("ab") as output:
        node = subprocess.Popen([*UNPRIVILEGED, *command], env=environment, stdout=output, stderr=output)
    cleanup(node.wait)
    cleanup(node.kill)
    return node
