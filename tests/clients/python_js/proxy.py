"""A fault-injecting proxy for the tests of all clients. It prints its control port, and runs until its input ends.

    POST /endpoint/SCRIPT[?NODE]   returns the URL of a new endpoint that forwards to the node at this host and port
    POST /script/PORT/SCRIPT       replaces the script of the endpoint with this port
    POST /writes/PORT              returns the number of writes that the endpoint has received
    POST /pipelines/PORT           returns the number of Pipelines that the endpoint has received
    POST /preflights/PORT          returns the number of a browser's preflights that the endpoint has received
    POST /cut/PORT                 breaks the endpoint's open event streams
    POST /certificate              returns the path of the certificate that docs/how-to/tls.md creates

A script such as `lose,pass,deny+` lists one fault for each successive write. With `+`, the last fault applies to all
later writes, which otherwise pass. With the prefix `all:`, the faults apply to reads too. The script `dead` refuses
connections, and `silent` means `all:freeze`. The script `tls` creates an `https` endpoint with the certificate above.
`alert` and `bad-request` respond to the first bytes of a connection and then reset it, as the TLS ports of other
servers do when they receive plaintext HTTP. A Pipeline gets one fault, but each of its Transacts counts as a write.

    pass          no fault
    freeze        stalls this and all later requests, like a stopped process; a client that waits finally gets 403
    reset         resets the connection
    early         returns 304 at once, as a stopping node does for a poll
    timeout       returns 408
    slow, stop    return 429, with a delay of a second and of an hour
    refuse        returns 503 with `x-troupe-applied: no`
    unavailable   returns 503 without that header
    full, deny    return 507 and 403
    old, large    reject a Pipeline with 400, like a server without that call, and with 413
    get-only      rejects a preflight for any method but GET, as a CORS rule for readers does
    skew          responds that the server's time is an hour earlier
    portal        returns 200 with HTML, dated 1970; `redirect`, `missing` and `blocked` do so with 302, 404 and 403

With the following faults, the request reaches the node:

    lose          closes the connection instead of responding
    cut-N         closes the connection after N bytes of the response body
    hold          delays the response until the endpoint gets another script
    hold-fail     delays the response in the same way, and then returns 502
    bad-gateway   returns 502
    garble        returns 200 with HTML
    gate          delays a request whose body contains "gated" until the endpoint gets another script
    far           adds 100 ms
    thin          limits the request body and the response body to 256 kbit/s
    repeat        sends the request twice, and returns the second response
    trace         returns 400 if a call has no `traceparent`, and otherwise rewrites that header
    limit         returns 414 for a URL, and 431 for a header, of more than 2,048 bytes
    compress      compresses JSON if the request accepts gzip, and turns every `ETag: "x"` into `W/"x-gzip"`;
                  rejects a watch that does not accept gzip
    plain         removes Troupe's headers from the response
    misdate       sets the response's date to the year 2100
"""

import gzip
import http.client
import json
import re
import secrets
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import closing, suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

LINE_BYTES_MAX = 2048
# Less than the quarter of the longest deadline, after which a client leaves a node without a probe.
FREEZE_SECONDS = 120
OPEN_TO_PAGES = [("access-control-allow-origin", "*"), ("access-control-expose-headers", "*")]
PAGE = [("content-type", "text/html"), ("date", "Thu, 01 Jan 1970 00:00:00 GMT")]
THIN_BYTES_PER_SECOND = 32_000
REFUSALS = {
    "freeze": (403, [], b'{"code": "AccessDenied", "message": ""}'),
    "early": (304, []),
    "timeout": (408, []),
    "slow": (429, [("retry-after", "1")]),
    "stop": (429, [("retry-after", "3600")]),
    "refuse": (503, [("x-troupe-applied", "no")]),
    "unavailable": (503, []),
    "full": (507, [], b'{"code": "InsufficientStorage", "message": ""}'),
    "deny": (403, [], b'{"code": "AccessDenied", "message": ""}'),
    "portal": (200, PAGE, b"<h1>Log in</h1>"),
    "redirect": (302, [*PAGE, ("location", "/login")], b"<h1>Found</h1>"),
    "missing": (404, PAGE, b"<h1>Not Found</h1>"),
    "blocked": (403, PAGE, b"<h1>Forbidden</h1>"),
}
PIPELINE_REFUSALS = {
    "old": (400, [], b'{"code": "InvalidRequest", "message": ""}'),
    "large": (413, [], b'{"code": "EntityTooLarge", "message": ""}'),
}
RAW_ANSWERS = {"alert": b"\x15\x03\x03\x00\x02\x02\x32", "bad-request": b"HTTP/1.0 400 Bad Request\r\n\r\nNo.\n"}
OTHER_FAULTS = (
    "pass reset skew lose cut- hold hold-fail bad-gateway garble gate far thin repeat trace limit compress plain "
    "misdate get-only"
).split()


class Script:
    def __init__(self, text: str) -> None:
        text = "all:freeze" if text == "silent" else text
        self.covers_reads, self.lasts = text.startswith("all:"), text.endswith("+")
        self.faults = text.removeprefix("all:").removesuffix("+").split(",")
        self.replaced = threading.Event()
        names = {fault.rstrip("0123456789") for fault in self.faults}
        assert names <= {*REFUSALS, *PIPELINE_REFUSALS, *OTHER_FAULTS}, text

    def next_fault(self, is_write: bool) -> str:
        if not self.faults or not (is_write or self.covers_reads):
            return "pass"
        if self.faults[0] == "freeze":
            self.covers_reads = True
            return "freeze"
        return self.faults[0] if self.lasts and len(self.faults) == 1 else self.faults.pop(0)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def body(self) -> bytes:
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def begin(self, status: int, headers: list, framing: tuple[str, str]) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header(*framing)
        self.end_headers()

    def answer(self, status: int, headers: list, body: bytes = b"") -> None:
        self.begin(status, headers, ("content-length", str(len(body))))
        self.wfile.write(body)

    def handle(self) -> None:
        # Suites cancel calls and end watches.
        with suppress(ConnectionError, ssl.SSLError):
            super().handle()


class RawAnswer(Handler):
    def handle(self) -> None:
        with suppress(ConnectionError):
            # Until the client is silent: a reset that interrupts its upload could hide the answer.
            self.connection.recv(1)
            self.connection.settimeout(0.05)
            with suppress(TimeoutError):
                while self.connection.recv(1 << 16):
                    pass
            self.wfile.write(self.server.answer)
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.connection.close()


class FaultyProxy(Handler):
    def relay(self) -> None:
        body = self.body()
        is_pipeline = self.command == "POST" and "pipeline" in self.keywords()
        # A client that cancels its calls may leave a part of the body.
        self.entries = json.loads(body)["entries"] if is_pipeline and body.endswith(b"]}") else []
        script = self.server.script
        fault = self.fault()

        while fault == "gate" and b"gated" in body and "gate" in (script := self.server.script).faults:
            script.replaced.wait()
        time.sleep({"freeze": FREEZE_SECONDS, "far": 0.1, "thin": len(body) / THIN_BYTES_PER_SECOND}.get(fault, 0))
        if fault == "reset":
            self.close_connection = True
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            return self.connection.close()
        if refusal := self.refusal(fault):
            return self.answer(refusal[0], [*OPEN_TO_PAGES, *refusal[1]], *refusal[2:])
        if fault == "trace" and not self.entries:
            self.headers.replace_header("traceparent", f"{self.headers['traceparent'][:36]}{secrets.token_hex(8)}-01")
        with closing(http.client.HTTPConnection(self.server.node)) as node:
            response = self.forward(node, body)
            if response.headers.get_content_type() == "text/event-stream":
                return self.stream(response)
            content = response.read()
            if fault == "repeat":
                response = self.forward(node, body)
                content = response.read()
        headers = response.getheaders()
        if fault == "plain":
            headers = [(name, value) for name, value in headers if not name.startswith("x-troupe-")]
        if fault == "misdate":
            headers = [(name, "Fri, 01 Jan 2100 00:00:00 GMT" if name == "date" else value) for name, value in headers]
        if fault in ("hold", "hold-fail"):
            script.replaced.wait()
        if fault == "lose":
            self.close_connection = True
        elif fault.startswith("cut-"):
            self.close_connection = True
            self.begin(response.status, headers, ("content-length", str(len(content))))
            self.wfile.write(content[: int(fault.removeprefix("cut-"))])
        elif fault == "garble":
            self.answer(200, OPEN_TO_PAGES, b"<html>")
        elif fault in ("bad-gateway", "hold-fail"):
            self.answer(502, OPEN_TO_PAGES, b"<h1>Bad Gateway</h1>")
        elif fault == "thin":
            self.begin(response.status, headers, ("content-length", str(len(content))))
            for start in range(0, len(content), 4096):
                self.wfile.write(content[start : start + 4096])
                time.sleep(4096 / THIN_BYTES_PER_SECOND)
        elif fault == "compress":
            self.answer_compressed(response, content)
        else:
            self.answer(response.status, headers, content)

    do_GET = do_HEAD = do_PUT = do_DELETE = do_POST = do_SEARCH = do_OPTIONS = relay

    def keywords(self) -> set[str]:
        return set(parse_qs(urlsplit(self.path).query, keep_blank_values=True))

    def fault(self) -> str:
        """The fault that this request meets. A browser's preflight meets only `limit` and `get-only`."""
        if self.command == "OPTIONS":
            with self.server.lock:
                self.server.preflights += 1
            if "get-only" in self.server.script.faults and self.headers["access-control-request-method"] != "GET":
                return "deny"
            return "limit" if "limit" in self.server.script.faults else "pass"
        is_write = self.command not in ("GET", "SEARCH") and not self.keywords() & {"search", "watch", "poll_range"}
        writes = sum("transact" in entry for entry in self.entries) if self.entries else is_write
        with self.server.lock:
            self.server.writes += writes
            self.server.pipelines += bool(self.entries)
            return self.server.script.next_fault(writes > 0)

    def refusal(self, fault: str) -> tuple | None:
        """The status, the headers and perhaps the body with which the proxy answers instead of the node."""
        if fault == "skew":
            return 403, [], json.dumps({"code": "RequestTimeTooSkewed", "serverTime": int(time.time()) - 3600}).encode()
        if self.entries and fault in PIPELINE_REFUSALS:
            return PIPELINE_REFUSALS[fault]
        if fault == "trace" and any("traceparent" not in call for call in self.entries or [self.headers]):
            return 400, [], b'{"code": "InvalidRequest", "message": ""}'
        if fault == "compress" and "watch" in self.keywords() and "gzip" not in self.headers.get("accept-encoding", ""):
            return 400, [], b'{"code": "InvalidRequest", "message": ""}'
        if fault == "limit" and len(self.path) > LINE_BYTES_MAX:
            return 414, []
        if fault == "limit" and any(len(value) > LINE_BYTES_MAX for value in self.headers.values()):
            return 431, []
        return REFUSALS.get(fault)

    def forward(self, node: http.client.HTTPConnection, body: bytes) -> http.client.HTTPResponse:
        headers = {name: value for name, value in self.headers.items() if name.lower() != "transfer-encoding"}
        node.request(self.command, self.path, body, headers)
        return node.getresponse()

    def stream(self, response: http.client.HTTPResponse) -> None:
        self.close_connection = True
        self.server.streams.append(self.connection)
        self.begin(response.status, response.getheaders(), ("transfer-encoding", "chunked"))
        with suppress(http.client.IncompleteRead):
            while chunk := response.read1():
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
            self.wfile.write(b"0\r\n\r\n")

    def answer_compressed(self, response: http.client.HTTPResponse, content: bytes) -> None:
        headers = [(name, value) for name, value in response.getheaders() if name.lower() != "etag"]
        if etag := response.headers["etag"]:
            headers.append(("etag", f'W/{etag[:-1]}-gzip"'))
        is_json = response.headers.get_content_type() in ("application/json", "application/x-ndjson")
        if content and is_json and "gzip" in self.headers.get("accept-encoding", ""):
            headers.append(("content-encoding", "gzip"))
            content = gzip.compress(content)
        self.answer(response.status, headers, content)


class Control(Handler):
    """`node` of its server is the node of the endpoints that name none."""

    endpoints: dict[int, "Server | socket.socket"] = {}
    certificate_lock = threading.Lock()

    def do_POST(self) -> None:
        action, *arguments = urlsplit(self.path).path[1:].split("/")
        self.answer(200, OPEN_TO_PAGES, (getattr(self, action)(*arguments) or "").encode())

    def endpoint(self, script: str) -> str:
        if script == "dead":
            endpoint = socket.socket()
            endpoint.bind(("127.0.0.1", 0))
            port = endpoint.getsockname()[1]
        elif script in RAW_ANSWERS:
            endpoint = serve(RawAnswer, answer=RAW_ANSWERS[script])
            port = endpoint.server_port
        elif script == "tls":
            return self.with_tls(self.endpoint("pass"))
        else:
            node = urlsplit(self.path).query or self.server.node
            counts = {"writes": 0, "pipelines": 0, "preflights": 0}
            endpoint = serve(FaultyProxy, node=node, script=Script(script), lock=threading.Lock(), streams=[], **counts)
            port = endpoint.server_port
        self.endpoints[port] = endpoint
        return f"http://127.0.0.1:{port}"

    def with_tls(self, url: str) -> str:
        certificate = Path(self.certificate())
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, certificate.with_name("privkey.pem"))
        self.endpoints[urlsplit(url).port].tls = tls
        return url.replace("http", "https")

    def certificate(self) -> str:
        with self.certificate_lock:
            return f"{certificate_folder().name}/fullchain.pem"

    def script(self, port: str, script: str) -> None:
        endpoint = self.endpoints[int(port)]
        previous = endpoint.script
        endpoint.script = Script(script)
        previous.replaced.set()

    def writes(self, port: str) -> str:
        return str(self.endpoints[int(port)].writes)

    def pipelines(self, port: str) -> str:
        return str(self.endpoints[int(port)].pipelines)

    def preflights(self, port: str) -> str:
        return str(self.endpoints[int(port)].preflights)

    def cut(self, port: str) -> None:
        for connection in list(self.endpoints[int(port)].streams):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class Server(ThreadingHTTPServer):
    # A suite may open a hundred watches at once.
    request_queue_size = 512
    tls: ssl.SSLContext | None = None

    def get_request(self) -> tuple:
        connection, address = super().get_request()
        if self.tls:
            connection = self.tls.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        return connection, address


@cache
def certificate_folder() -> tempfile.TemporaryDirectory:
    page = (Path(__file__).parents[3] / "docs/how-to/tls.md").read_text("utf-8")
    command = re.search(r"```sh\n(openssl req .*?)```", page, re.DOTALL)[1]
    folder = tempfile.TemporaryDirectory()
    subprocess.run(command, shell=True, cwd=folder.name, check=True, capture_output=True)
    return folder


def serve(handler: type[Handler], **state) -> Server:
    server = Server(("127.0.0.1", 0), handler)
    vars(server).update(state)
    threading.Thread(target=server.serve_forever, args=(None,), daemon=True).start()
    return server


if __name__ == "__main__":
    print(serve(Control).server_port, flush=True)
    sys.stdin.read()
