"""Runs the suites of the Python and JavaScript clients, side by side, against one cluster of three real nodes.

    cluster.py TROUPE COMMAND...    the program, and a shell command for each suite

A suite finds the cluster in the variables of `from_env`, and a control server in TROUPE_TEST_CONTROL:

    POST /kill             kills the first node with SIGKILL, once every suite has asked for that or has ended
    POST /endpoint/FAULT   answers with the URL of a new endpoint that has a fault:
        dead         refuses connections
        silent       accepts connections, and never answers
        refuse       answers the first write with 503 and `x-troupe-applied: no`
        lose         passes the first write on, and closes the connection instead of answering
        bad-gateway  passes the first write on, and answers 502
        lose-all     does what `lose` does, to every write
        lose-deny    does what `lose` does, and answers every later write with 403
        deny         answers every write with 403
        slow         answers the first write with 429, for a second
        lose-stop    does what `bad-gateway` does, and answers every later write with 429, for an hour
        garble       passes the first write on, and answers 200 with HTML
        trace        answers 400 to a write without `traceparent`, and rewrites that header in the others
        repeat       sends every write to the node twice, and passes the second answer on
        compress     compresses JSON answers if the request accepts gzip, and turns every `ETag: "x"` into `W/"x-gzip"`
        limit        answers 414 to a URL, and 431 to a header, of more than 2,048 bytes
    POST /cut/PORT         breaks the event streams that are open through the endpoint with this port

All endpoints but the first two are proxies before the second node. They pass polls and event streams on.
"""

import gzip
import http.client
import json
import os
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
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

BUCKET = "clients"
START_SECONDS_MAX = 180
SUITE_SECONDS_MAX = 600
LINE_BYTES_MAX = 2048
CORS = [{"AllowedOrigin": ["*"], "AllowedMethod": ["GET", "PUT", "DELETE", "POST"], "AllowedHeader": ["*"]}]


class Cluster:
    def __init__(self, troupe: str, folder: Path, cleanup: ExitStack) -> None:
        self.troupe, self.folder, self.cleanup = troupe, folder, cleanup
        self.key = (f"GK{secrets.token_hex(12)}", secrets.token_hex(32))
        self.k2v_ports = [self.reserve_port() for _ in range(3)]
        rpc_ports, rpc_secret = [self.reserve_port() for _ in range(3)], secrets.token_hex(32)
        self.nodes = [self.start_node(index, rpc_ports, rpc_secret) for index in range(3)]
        (folder / "cors.json").write_text(json.dumps(CORS))
        self.await_success(lambda: self.command(0, "bucket", "cors", BUCKET, "--set", str(folder / "cors.json")))
        for index in range(3):
            self.await_success(lambda index=index: self.command(index, "healthcheck") and self.has_cors(index))

    def reserve_port(self) -> int:
        """A port that refuses connections until a node listens on it, and that the system gives to no other program."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def start_node(self, index: int, rpc_ports: list[int], rpc_secret: str) -> subprocess.Popen:
        configuration = self.folder / f"{index}.toml"
        configuration.touch(0o600)
        configuration.write_text(f"""
            metadata_dir = "{self.folder}/{index}"
            replication_factor = 3
            rpc_secret = "{rpc_secret}"
            rpc_bind_addr = "127.0.0.1:{rpc_ports[index]}"
            bootstrap_peers = {json.dumps([f"127.0.0.1:{port}" for port in rpc_ports])}
            k2v_api.api_bind_addr = "127.0.0.1:{self.k2v_ports[index]}"
            troupe = {{ bootstrap_expect = 3, zone = "zone{index}", capacity = "1G" }}
        """)
        environment = {"TROUPE_DEFAULT_BUCKET": BUCKET, "TROUPE_DEFAULT_KEY": ":".join(self.key)}
        with open(self.folder / f"{index}.log", "wb") as log:
            node = subprocess.Popen([self.troupe, "-c", configuration, "server"], env=environment, stderr=log)
        self.cleanup.callback(node.wait)
        self.cleanup.callback(node.kill)
        return node

    def command(self, index: int, *arguments: str) -> bool:
        command = [self.troupe, "-c", self.folder / f"{index}.toml", *arguments]
        return subprocess.run(command, env={}, capture_output=True).returncode == 0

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
        lines = ((self.folder / f"{index}.log").read_text().splitlines()[-15:] for index in range(3))
        return "\n\n".join("\n".join(tail) for tail in lines)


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
        with suppress(ConnectionError):
            super().handle()


OPEN_TO_PAGES = [("access-control-allow-origin", "*"), ("access-control-expose-headers", "*")]
LASTING_FAULTS = ("lose-all", "deny", "stop", "repeat", "trace")
NEXT_FAULT = {"lose-deny": "deny", "lose-stop": "stop", **{fault: fault for fault in LASTING_FAULTS}}


class FaultyProxy(Handler):
    def relay(self) -> None:
        body, fault = self.body(), self.fault()
        if fault == "refuse":
            return self.answer(503, [*OPEN_TO_PAGES, ("x-troupe-applied", "no")])
        if fault == "deny":
            return self.answer(403, OPEN_TO_PAGES)
        if fault in ("slow", "stop"):
            return self.answer(429, [*OPEN_TO_PAGES, ("retry-after", "1" if fault == "slow" else "3600")])
        if fault == "trace":
            if "traceparent" not in self.headers:
                return self.answer(400, OPEN_TO_PAGES)
            self.headers.replace_header("traceparent", f"{self.headers['traceparent'][:36]}{secrets.token_hex(8)}-01")
        if fault == "limit" and len(self.path) > LINE_BYTES_MAX:
            return self.answer(414, OPEN_TO_PAGES)
        if fault == "limit" and any(len(value) > LINE_BYTES_MAX for value in self.headers.values()):
            return self.answer(431, OPEN_TO_PAGES)
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.node_port)) as node:
            response = self.forward(node, body)
            if response.headers.get_content_type() == "text/event-stream":
                return self.stream(response)
            content = response.read()
            if fault == "repeat":
                response = self.forward(node, body)
                content = response.read()
        if fault in ("lose", "lose-all", "lose-deny"):
            self.close_connection = True
        elif fault == "garble":
            self.answer(200, OPEN_TO_PAGES, b"<html>")
        elif fault in ("bad-gateway", "lose-stop"):
            self.answer(502, OPEN_TO_PAGES, b"<h1>Bad Gateway</h1>")
        elif fault == "compress":
            self.answer_compressed(response, content)
        else:
            self.answer(response.status, response.getheaders(), content)

    do_GET = do_PUT = do_DELETE = do_POST = do_OPTIONS = relay

    def fault(self) -> str | None:
        """The fault that this request meets."""
        if self.server.fault in ("compress", "limit"):
            return self.server.fault
        keywords = parse_qs(urlsplit(self.path).query, keep_blank_values=True).keys()
        if self.command in ("GET", "OPTIONS") or keywords & {"search", "watch", "poll_range"}:
            return None
        fault, self.server.fault = self.server.fault, NEXT_FAULT.get(self.server.fault)
        return fault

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
        is_json = response.headers.get_content_type() == "application/json"
        if content and is_json and "gzip" in self.headers.get("accept-encoding", ""):
            headers.append(("content-encoding", "gzip"))
            content = gzip.compress(content)
        self.answer(response.status, headers, content)


class Control(Handler):
    def do_POST(self) -> None:
        action, _, argument = self.path[1:].partition("/")
        self.answer(200, OPEN_TO_PAGES, (getattr(self, action)(argument) or "").encode())

    def kill(self, _: str) -> None:
        self.server.arrived.set()
        self.server.killed.wait()

    def endpoint(self, fault: str) -> str:
        cluster = self.server.cluster
        if fault == "dead":
            port = cluster.reserve_port()
        elif fault == "silent":
            port = cluster.cleanup.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        else:
            streams = []
            port = serve(FaultyProxy, fault=fault, node_port=cluster.k2v_ports[1], streams=streams)
            self.server.streams[port] = streams
        return f"http://127.0.0.1:{port}"

    def cut(self, port: str) -> None:
        for connection in list(self.server.streams[int(port)]):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class Server(ThreadingHTTPServer):
    # A suite may open a hundred watches at once.
    request_queue_size = 512


def serve(handler: type[Handler], **state) -> int:
    server = Server(("127.0.0.1", 0), handler)
    vars(server).update(state)
    threading.Thread(target=server.serve_forever, args=(None,), daemon=True).start()
    return server.server_port


def end_group(suite: subprocess.Popen) -> None:
    with suppress(ProcessLookupError):
        os.killpg(suite.pid, signal.SIGKILL)


def run_suite(command: str, cluster: Cluster, arrived: threading.Event, killed: threading.Event) -> bool:
    control = serve(Control, cluster=cluster, arrived=arrived, killed=killed, streams={})
    environment = {
        **os.environ,
        "K2V_ENDPOINT": ",".join(f"http://127.0.0.1:{port}" for port in cluster.k2v_ports),
        "K2V_BUCKET": BUCKET,
        "AWS_REGION": "garage",
        "AWS_ACCESS_KEY_ID": cluster.key[0],
        "AWS_SECRET_ACCESS_KEY": cluster.key[1],
        "AWS_SESSION_TOKEN": "",
        "TROUPE_TEST_CONTROL": f"http://127.0.0.1:{control}",
    }
    with tempfile.TemporaryFile("w+") as output:
        suite = subprocess.Popen(
            command, shell=True, env=environment, stdout=output, stderr=output, start_new_session=True
        )
        cluster.cleanup.callback(end_group, suite)
        with suppress(subprocess.TimeoutExpired):
            suite.wait(SUITE_SECONDS_MAX)
        arrived.set()
        output.seek(0)
        verdict = {0: "passed", None: "TIMED OUT"}.get(suite.returncode, "FAILED")
        print(f"{verdict}: {command}\n{output.read()}", flush=True)
    return suite.returncode == 0


def main(troupe: str, *commands: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with ThreadPoolExecutor(len(commands)) as pool, tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        cluster, killed = Cluster(troupe, Path(folder), cleanup), threading.Event()
        arrivals = [threading.Event() for _ in commands]
        suites = [pool.submit(run_suite, c, cluster, a, killed) for c, a in zip(commands, arrivals, strict=True)]
        for arrived in arrivals:
            arrived.wait()
        cluster.nodes[0].kill()
        cluster.nodes[0].wait()
        killed.set()
        if not all([suite.result() for suite in suites]):
            sys.exit(f"a suite failed. The ends of the nodes' logs:\n{cluster.logs()}")


if __name__ == "__main__":
    main(*sys.argv[1:])
