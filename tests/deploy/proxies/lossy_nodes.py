"""Two fake nodes that drop the response to every write. They print their port, and then the method of each write.

For a Pipeline, they send only the first line of the response, as if the other entries were slow. They send the response
to a ReadBatch in two parts.
"""

import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Node(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        # HAProxy resets the connections that it no longer needs.
        with suppress(ConnectionError):
            super().handle()

    def read(self) -> None:
        body = b"AccessDenied"
        self.send_response_only(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def write(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        if "?pipeline" in self.path:
            return self.begin_answer(b'{"index":0,"alone":true}\n')
        if "?search" in self.path:
            return self.answer_in_two_parts()
        print(self.command, flush=True)
        self.close_connection = True

    def answer_in_two_parts(self) -> None:
        self.begin_answer(b"first\n")
        # Longer than check.sh holds up a thread of the proxy.
        time.sleep(0.2)
        self.wfile.write(b"5\r\nlast\n\r\n0\r\n\r\n")

    def begin_answer(self, line: bytes) -> None:
        self.send_response_only(200)
        self.send_header("content-type", "application/x-ndjson")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))

    do_GET = do_HEAD = read
    do_PUT = do_DELETE = do_POST = write


first = ThreadingHTTPServer(("127.0.0.1", 0), Node)
second = ThreadingHTTPServer(("127.0.0.2", first.server_port), Node)
print(first.server_port, flush=True)
threading.Thread(target=second.serve_forever, daemon=True).start()
first.serve_forever()
