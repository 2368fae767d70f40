"""A TCP relay that counts the bytes that a client downloads."""

import socket
import socketserver
import threading
from collections.abc import Callable
from contextlib import suppress

from troupe_k2v import Bucket

from .servers import Troupe

CHUNK_BYTES = 64 << 10


def downloaded_bytes(troupe: Troupe, work: Callable[[Bucket], object]) -> int:
    """Runs `work` with a bucket behind a relay, and returns the bytes that the node has sent, with HTTP's framing."""
    downloads: list[int] = []

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", troupe.port)) as node:
                uploader = threading.Thread(target=_forward, args=(self.request, node))
                uploader.start()
                downloads.append(_forward(node, self.request))
                uploader.join()

    # Closing the server waits for the threads of its connections.
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection) as relay:
        threading.Thread(target=relay.serve_forever).start()
        try:
            with Bucket.from_url(troupe.url_at(relay.server_address[1])) as bucket:
                work(bucket)
        finally:
            relay.shutdown()
    return sum(downloads)


def _forward(source: socket.socket, target: socket.socket) -> int:
    """Copies bytes until either connection ends, then shuts down both, and returns the number of bytes."""
    count = 0
    with suppress(OSError):
        while chunk := source.recv(CHUNK_BYTES):
            target.sendall(chunk)
            count += len(chunk)
    for connection in source, target:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
    return count
