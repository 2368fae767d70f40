"""Tests that need no cluster: the signatures of AWS's test suite, and responses that a healthy node never sends."""

import asyncio
import errno
import hashlib
import itertools
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import tempfile
import threading
import time
import traceback
import unittest
import zlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import parse_qsl

import troupe_k2v as k2v
from troupe_k2v._http import Response
from troupe_k2v._limits import CHUNK_BYTES
from troupe_k2v._signing import Signer, canonical_query
from troupe_k2v.adapters._deadline import with_deadline

VECTORS = Path(__file__).parents[3] / "tests/vectors/sigv4"

KEY = k2v.Credentials("id", "secret")
OK = b"HTTP/1.1 200 OK\r\nconnection: close\r\n"
EMPTY_TAKE = b'\r\n{"items": []}'


class Secrets(unittest.TestCase):
    def test_an_access_key_id_that_is_a_url_is_refused_and_not_shown(self) -> None:
        with self.assertRaises(k2v.InvalidRequest) as caught:
            k2v.Credentials("k2v://id:hush@host/b", "x")
        self.assertNotIn("hush", str(caught.exception))

    def test_no_frame_of_an_error_has_a_secret_among_its_variables(self) -> None:
        url: Any = "k2v://id:hush@host/b"
        wrong: Any = {"secret": "hush"}

        def from_env(**variables: str) -> None:
            with mock.patch.dict(os.environ, variables, clear=True):
                k2v.Bucket.from_env()

        mistakes: list[Callable[[], object]] = [
            lambda: from_env(K2V_URL=f"{url}?unknown=1"),
            lambda: from_env(K2V_URL=url, K2V_BUCKET="another"),
            lambda: from_env(K2V_URL=url, K2V_ENDPOINT="http://another"),
            lambda: from_env(K2V_URL=url.removesuffix("/b")),
            lambda: from_env(K2V_ENDPOINT="http://host", AWS_ACCESS_KEY_ID=url, AWS_SECRET_ACCESS_KEY="hush"),
            lambda: k2v.Bucket.from_url(url, timeout=-1),
            lambda: k2v.AsyncBucket.from_url(url=url, **wrong),
            lambda: k2v.Bucket(url, "http://host", KEY),
            lambda: k2v.Bucket("b", url, KEY),
            lambda: k2v.Bucket("b", "http://id:hush@host:port", KEY),
            lambda: k2v.Bucket("b", "http://host", wrong),
            lambda: k2v.Bucket("b", "http://host", lambda: wrong)["p"].presign("a"),
            lambda: k2v.Bucket("b", "http://host", k2v.Credentials("id", "hush\ud800"))["p"].get("a"),
            lambda: k2v.Credentials("", "hush"),
        ]
        for index, mistake in enumerate(mistakes):
            # Not `assertRaises`, which clears the frames.
            try:
                mistake()
            except (k2v.K2VError, TypeError) as caught:
                error: BaseException | None = caught
            else:
                self.fail(f"mistake {index} is accepted")
            while error:
                frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
                variables = [frame.f_locals for frame in frames if frame.f_code.co_filename != __file__]
                self.assertNotIn("hush", f"{error} {variables}", index)
                error = error.__context__


class Protocol(unittest.TestCase):
    def serve(self, answer: Callable[[bytes], Iterable[bytes]], tls: ssl.SSLContext | None = None) -> str:
        """The address of a server that answers the body of each request with these bytes, and closes."""

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                with suppress(ConnectionError):
                    self.wfile.writelines(answer(self.rfile.read(int(self.headers.get("content-length", 0)))))

            do_GET = do_PUT = do_POST

        return self.start(Handler, tls)

    def start(self, handler: type[BaseHTTPRequestHandler], tls: ssl.SSLContext | None = None) -> str:
        server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def answered_by(self, answer: Callable[[bytes], Iterable[bytes]]) -> k2v.Partition:
        return self.enterContext(k2v.Bucket("b", f"http://{self.serve(answer)}", KEY, deadline=0.5))["p"]

    def test_signatures_are_those_of_the_vectors(self) -> None:
        # K2V does not normalise paths, and always signs the session token.
        skipped = ("-normalized", "post-sts-header-after")
        folders = [f for f in VECTORS.iterdir() if f.is_dir() and not f.name.endswith(skipped)]
        self.assertEqual(len(folders), 30)
        for folder in folders:
            with self.subTest(folder.name):
                self.check_vector(folder)

    def check_vector(self, folder: Path) -> None:
        context = json.loads((folder / "context.json").read_bytes())
        head, _, body = (folder / "request.txt").read_text("utf-8").partition("\n\n")
        first, *lines = head.replace("\n ", " ").splitlines()
        method, target = first.removesuffix(" HTTP/1.1").split(" ", 1)
        path, _, query_string = target.partition("?")
        query, body_hash = parse_qsl(query_string), hashlib.sha256(body.encode()).hexdigest()
        headers: dict[str, str] = {}
        for name, value in (line.split(":", 1) for line in lines):
            headers[name.lower()] = f"{headers[name.lower()]},{value}" if name.lower() in headers else value
        now = int(datetime.fromisoformat(context["timestamp"]).timestamp())
        signer = Signer(k2v.Credentials(*context["credentials"].values()), context["region"], now, context["service"])
        presigned = signer.query(method, path, query, headers, body_hash, context["expiration_in_seconds"])
        self.assertEqual(presigned[-64:], (folder / "query-signature.txt").read_text())
        if context["sign_body"]:
            headers["x-amz-content-sha256"] = body_hash
        signed = signer.headers(method, path, canonical_query(query), headers, body_hash)
        self.assertEqual(signed["authorization"][-64:], (folder / "header-signature.txt").read_text())

    def test_a_malformed_answer_is_an_error_of_the_right_class(self) -> None:
        for answer in (OK + b"\r\n<html>", b"SSH-2.0\r\n", OK + b'content-length: 99\r\n\r\n{"items":[]}'):
            items = self.answered_by(mock.Mock(return_value=[answer]))
            self.assertRaises(k2v.Unavailable, items.get, "a")
            self.assertRaises(k2v.OutcomeUnknown, items.take)

    def test_a_raw_value_is_accepted_only_if_it_is_known_to_be_whole(self) -> None:
        class Node(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                is_raw = "octet-stream" in self.headers["accept"]
                rest = b"content-type: application/octet-stream\r\n" + raw if is_raw else b'\r\n["anNvbg=="]'
                self.wfile.write(OK + b"x-garage-causality-token: t\r\nx-troupe-etag: e\r\n" + rest)

        self.enterContext(mock.patch("random.random", lambda: 0))
        items = self.enterContext(k2v.Bucket("b", f"http://{self.start(Node)}", KEY))["p"]
        raw = b"content-length: 3\r\n\r\nraw"
        self.assertEqual(items.get("a").text(), "raw")
        raw = b"\r\nra"
        self.assertEqual(items.get("a").text(), "json")
        raw = b"content-length: 3\r\n\r\nra"
        self.assertRaises(k2v.Unavailable, items.get, "a")

    def test_an_answer_that_a_proxy_repeats_late_is_not_taken_for_the_next(self) -> None:
        class Proxy(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            previous = b""

            def do_POST(self) -> None:
                sort_key = json.loads(self.rfile.read(int(self.headers["content-length"])))["prefix"]
                body = json.dumps({"items": [{"sk": sort_key, "v": [""]}]})
                head = f"HTTP/1.1 200 OK\r\nx-troupe-echo: {self.headers['x-troupe-echo']}\r\n"
                answer = f"{head}content-length: {len(body)}\r\n\r\n{body}".encode()
                self.wfile.write(self.previous or answer)
                self.previous = answer

        items = self.enterContext(k2v.Bucket("b", f"http://{self.start(Proxy)}", KEY))["p"]
        self.assertEqual(items.take(prefix="a")[0].sort_key, "a")
        self.assertEqual(items.take(prefix="b")[0].sort_key, "b")
        self.assertEqual(items.take(prefix="c")[0].sort_key, "c")

    def test_an_idempotency_key_changes_only_if_its_first_copy_is_refused(self) -> None:
        expired = b'HTTP/1.1 409 Conflict\r\n\r\n{"code": "IdempotencyKeyExpired", "message": ""}'
        unapplied = b"HTTP/1.1 503 Busy\r\nx-troupe-applied: no\r\n\r\n"
        cases = [(expired, k2v.InvalidRequest, 2), (b"", k2v.OutcomeUnknown, 1), (unapplied, k2v.InvalidRequest, 1)]
        for first, error, ids in cases:
            node = mock.Mock(side_effect=[[first], [expired]])
            with k2v.Bucket("b", f"http://{self.serve(node)}", KEY) as kv:
                self.assertRaises(error, kv["p"].incr, "n")
            self.assertEqual((node.call_count, len({call.args for call in node.call_args_list})), (2, ids))

    def test_a_useless_retry_after_causes_no_busy_loop_and_no_endless_pause(self) -> None:
        for header, seconds in ((b"", 1), (b"0", 1), (b"-5", 1), (b"nan", 1), (b"7", 7), (b"9" * 5000, 3600)):
            node = mock.Mock(return_value=[b"HTTP/1.1 429 Slow\r\nretry-after: %b\r\n\r\n" % header])
            with self.assertRaises(k2v.SlowDown) as refusal:
                self.answered_by(node).get("a")
            self.assertEqual((refusal.exception.retry_after, node.call_count), (seconds, 1))

    def test_a_listing_asks_for_less_after_an_answer_that_is_too_large(self) -> None:
        def answer(body: bytes) -> Iterable[bytes]:
            if json.loads(body)[0]["limit"] > 100:
                return itertools.chain([OK + b"\r\n"], itertools.repeat(b" " * (1 << 20), 65))
            return [OK, b'\r\n[{"items": [{"sk": "a", "ct": "", "etag": "", "v": [""]}], "nextStart": null}]']

        self.assertEqual([item.sort_key for item in self.answered_by(answer).items()], ["a"])

    def test_gzip_is_decoded_at_once_in_bounded_steps_and_must_end_with_its_response(self) -> None:
        for ending in ("whole", "truncated", "damaged", "continued"):
            response, gzip = Response(), zlib.compressobj(wbits=31)
            response.feed(OK + b"content-encoding: gzip\r\n\r\n")
            for length in (1, CHUNK_BYTES, CHUNK_BYTES + 1, 50 * CHUNK_BYTES):
                response.feed(gzip.compress(bytes(length)) + gzip.flush(zlib.Z_SYNC_FLUSH))
                steps = [*map(len, iter(response.take_body, b""))]
                self.assertEqual((sum(steps), max(steps)), (length, min(length, CHUNK_BYTES)))

            end = gzip.flush()
            response.feed({"whole": end, "truncated": end[:-1], "damaged": b"\xff", "continued": end + b"x"}[ending])
            response.feed_end()
            if ending == "whole":
                self.assertEqual(response.take_body(), b"")
            else:
                self.assertRaises(ConnectionError, response.take_body)

    def test_a_watch_resumes_from_the_last_complete_event(self) -> None:
        resumed = []

        def answer(body: bytes) -> Iterable[bytes]:
            resumed.append(json.loads(body)["lastEventId"])
            if len(resumed) == 2:
                return [b'HTTP/1.1 403 Forbidden\r\n\r\n{"code": "AccessDenied", "message": ""}']
            events = b': alive\r\n\r\nevent: ready\r\ndata: {}\r\nid: 1\r\n\r\nid: 2\n\nid: 3\nevent: item\ndata: {"pk'
            return [OK, b"content-type: text/event-stream\r\n\r\n", *(bytes([byte]) for byte in events)]

        watch = self.answered_by(answer).watch(since="0")
        self.assertEqual(next(watch), k2v.Ready("1"))
        self.assertEqual(next(watch), k2v.CursorMoved("2"))
        self.assertRaises(k2v.Denied, next, watch)
        self.assertEqual(resumed, ["0", "2"])

    def test_a_plain_write_avoids_a_connection_that_was_closed_while_the_program_was_busy(self) -> None:
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        endpoint = f"http://127.0.0.1:{listener.getsockname()[1]}"
        pool = self.enterContext(ThreadPoolExecutor(1))
        # If the test fails, the pool must not wait for a connection forever.
        listener.settimeout(120)

        def answer() -> socket.socket:
            connection, _ = listener.accept()
            connection.recv(1 << 16)
            connection.sendall(b'HTTP/1.1 200 OK\r\ncontent-length: 22\r\n\r\n[{"ct":"t","etag":""}]')
            return connection

        async def insert_thrice(bucket: Any) -> None:
            # The server closes in order, and then with a reset.
            for resets in (0, 1, 0):
                answered = pool.submit(answer)
                if asyncio.iscoroutine(written := bucket["p"].insert("a", "1")):
                    await written
                with answered.result() as connection:
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))

        for kind in (k2v.Bucket, k2v.AsyncBucket):
            asyncio.run(insert_thrice(kind("b", endpoint, KEY)))

    def test_a_second_answer_to_one_request_is_refused(self) -> None:
        answer = b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na"
        response = Response()
        self.assertRaises(ConnectionError, response.feed, answer * 2)
        self.assertEqual((response.take_body(), response.keeps_alive), (b"a", False))

    def test_a_cancelled_worker_ends_with_its_cancellation(self) -> None:
        async def cancel_a_worker() -> None:
            listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
            listener.setblocking(False)
            bucket = k2v.AsyncBucket("b", f"http://127.0.0.1:{listener.getsockname()[1]}", KEY)
            worker = asyncio.ensure_future(anext(aiter(k2v.AsyncQueue(bucket["p"]))))
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            worker.cancel()
            with connection, self.assertRaises(asyncio.CancelledError):
                await worker

        asyncio.run(cancel_a_worker())

    def test_a_presigned_url_has_one_of_four_methods_and_lasts_at_most_a_week(self) -> None:
        items: Any = k2v.Bucket("b", "http://node", KEY)["p"]
        self.assertIn("X-Amz-Expires=604800&", items.presign("a", expires_in=604_800))
        self.assertRaises(k2v.InvalidRequest, items.presign, "a", expires_in=604_801)
        self.assertRaises(k2v.InvalidRequest, items.presign, "a", method="POST")

    def test_a_tls_record_that_arrives_in_parts_does_not_end_the_body(self) -> None:
        response = Response()
        for decrypted in (OK + b"content-length: 4\r\n\r\nab", b"", b"cd"):
            response.feed(decrypted)
        self.assertEqual(response.take_body(), b"abcd")

    def test_tls_carries_large_bodies_and_checks_the_certificate(self) -> None:
        def echo(body: bytes) -> Iterable[bytes]:
            return [
                b"HTTP/1.1 103 Early Hints\r\n\r\n",
                OK,
                b'\r\n{"items":[{"sk":"a","v":["%b"]}]}' % json.loads(body)["prefix"].encode(),
            ]

        pem = Path(self.enterContext(tempfile.TemporaryDirectory()), "node.pem")
        command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(
            [*command.split(), "-keyout", pem.with_suffix(".key"), "-out", pem], check=True, capture_output=True
        )
        server, trust = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=pem)
        server.load_cert_chain(pem, pem.with_suffix(".key"))
        url, text = f"https://{self.serve(echo, server)}", "AAAA" * 100_000
        self.assertEqual(k2v.Bucket("b", url, KEY, tls=trust)["p"].take(prefix=text)[0].value(), bytes(300_000))
        taken = asyncio.run(k2v.AsyncBucket("b", url, KEY, tls=trust)["p"].take(prefix=text))
        self.assertEqual(taken[0].value(), bytes(300_000))
        self.assertRaisesRegex(k2v.Unavailable, "CERTIFICATE", k2v.Bucket("b", url, KEY)["p"].take)
        wrong_name = k2v.Bucket("b", url.replace("127.0.0.1", "localhost"), KEY, tls=trust)
        self.assertRaisesRegex(k2v.Unavailable, "mismatch", wrong_name["p"].take)

    def test_connection_urls_are_those_of_the_vectors(self) -> None:
        for vector in json.loads((VECTORS.parent / "urls.json").read_bytes()):
            variables = {"K2V_URL": vector["url"], "K2V_BUCKET": "other", "K2V_ENDPOINT": vector.get("endpoint", "")}
            with self.subTest(vector["url"]), mock.patch.dict(os.environ, variables):
                if "endpoint" not in vector:
                    with self.assertRaisesRegex(k2v.InvalidRequest, "^a connection URL must look like") as refusal:
                        k2v.Bucket.from_url(vector["url"])
                    self.assertNotIn("hush", "".join(traceback.format_exception(refusal.exception)))
                    self.assertRaisesRegex(k2v.InvalidRequest, "^K2V_URL must look like", k2v.Bucket.from_env)
                    continue
                kv = k2v.Bucket.from_url(vector["url"]) if vector["bucket"] else k2v.Bucket.from_env()
                self.assertEqual((kv.name, kv._caller.signer._region), (vector["bucket"] or "other", vector["region"]))
                self.assertEqual(
                    ",".join(endpoint.origin for endpoint in kv._caller.failover.endpoints), vector["endpoint"]
                )
                key = k2v.Credentials(vector["keyId"], vector["secret"], vector["sessionToken"])
                self.assertEqual(kv._caller.credentials.get_now(), key)
                self.assertRaisesRegex(k2v.InvalidRequest, "^[^:]*is a URL[^@]*$", k2v.Bucket.from_env, vector["url"])
                if vector["bucket"]:
                    self.assertRaisesRegex(k2v.InvalidRequest, "different buckets", k2v.Bucket.from_env)
                os.environ["K2V_ENDPOINT"] = "http://elsewhere"
                self.assertRaisesRegex(k2v.InvalidRequest, "different servers", k2v.Bucket.from_env)

    def test_a_function_for_credentials_that_hangs_or_fails_is_an_outage(self) -> None:
        url, never = f"http://{self.serve(lambda _: [OK, EMPTY_TAKE])}", threading.Event()
        self.addCleanup(never.set)
        steps: Iterator[Any] = iter([never.wait, mock.Mock(side_effect=OSError), dict])
        self.assertEqual(k2v.Bucket("b", url, lambda: next(steps, lambda: KEY)(), timeout=2)["p"].take(), [])
        denied = k2v.Bucket("b", url, mock.Mock(side_effect=k2v.Denied("signed out")))
        self.assertRaises(k2v.Denied, denied["p"].take)

        async def concurrent_calls_share_one() -> None:
            async def issue() -> k2v.Credentials:
                await asyncio.sleep(delays.pop(0))
                return KEY

            delays = [3600, 0.1]
            items = k2v.AsyncBucket("b", url, issue, timeout=2)["p"]
            self.assertEqual(await asyncio.gather(items.take(), items.take(), items.take()), [[], [], []])

        asyncio.run(concurrent_calls_share_one())

    def test_the_calls_of_an_adapter_wait_for_credentials_that_another_call_fetches(self) -> None:
        async def issue() -> k2v.Credentials:
            await asyncio.sleep(0.1)
            return KEY

        async def take_twice() -> None:
            bucket = k2v.AsyncBucket("b", f"http://{self.serve(lambda _: [OK, EMPTY_TAKE])}", issue)
            items = with_deadline(bucket, 60)["p"]
            self.assertEqual(await asyncio.gather(items.take(), items.take()), [[], []])

        asyncio.run(take_twice())

    def test_calls_share_one_lookup_which_outlasts_their_deadline(self) -> None:
        address = self.serve(lambda _: [OK, EMPTY_TAKE])
        addresses = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", int(address.partition(":")[2])))]
        answers, threads = threading.Event(), []
        self.addCleanup(answers.set)

        def look_up(*_: object, **__: object) -> object:
            threads.append(threading.current_thread())
            answers.wait()
            return addresses

        async def write_many() -> None:
            items = k2v.AsyncBucket("b", "http://node", KEY, deadline=0.1)["p"]
            errors = await asyncio.gather(*[items.set("a", "1") for _ in range(50)], return_exceptions=True)
            self.assertEqual({type(error) for error in errors}, {k2v.Unavailable})

        self.enterContext(mock.patch("socket.getaddrinfo", look_up))
        self.enterContext(mock.patch("troupe_k2v._limits.ATTEMPT_TIMEOUT_MIN", 0.1))
        asyncio.run(write_many())
        bucket = k2v.Bucket("b", "http://node", KEY, deadline=0.1)
        for _ in range(3):
            self.assertRaisesRegex(k2v.Unavailable, "nothing was sent", bucket["p"].set, "a", "1")

        # A result that arrives while no call waits serves the next connection, and no later connection.
        while len(threads) < 2:
            time.sleep(0.01)
        answers.set()
        for thread in threads:
            thread.join()
        self.enterContext(mock.patch("troupe_k2v._limits.ATTEMPT_TIMEOUT_MIN", 60))
        for lookups in (2, 3):
            self.assertEqual(bucket["p"].take(), [])
            self.assertEqual(len(threads), lookups)

    def test_the_limit_of_open_files_is_named(self) -> None:
        items = self.answered_by(lambda _: [OK, EMPTY_TAKE])
        with mock.patch.object(socket.socket, "connect", side_effect=OSError(errno.EMFILE, "")):
            self.assertRaisesRegex(k2v.Unavailable, "nothing was sent.*ulimit -n", items.incr, "n")

    def test_a_dead_address_costs_one_short_turn(self) -> None:
        port = int(self.serve(lambda _: [OK, EMPTY_TAKE]).partition(":")[2])
        addresses = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in ("127.0.0.2", "127.0.0.1")]
        connect, lost = socket.socket.connect, []

        def unless_dead(tcp: socket.socket, target: tuple[str, int]) -> None:
            if target[0] == "127.0.0.2":
                lost.append(tcp.gettimeout())
                raise TimeoutError
            connect(tcp, target)

        items = self.enterContext(k2v.Bucket("b", f"http://node:{port}", KEY))["p"]
        with mock.patch("socket.getaddrinfo", return_value=addresses):
            self.enterContext(mock.patch.object(socket.socket, "connect", unless_dead))
            self.assertEqual([items.take(), items.take(), items.take()], [[], [], []])
        self.assertEqual(lost, [0.25])

    def test_a_missing_variable_is_named(self) -> None:
        with mock.patch.dict(os.environ, {"K2V_URL": "", "K2V_ENDPOINT": " "}):
            self.assertRaisesRegex(k2v.InvalidRequest, "K2V_ENDPOINT", k2v.Bucket.from_env)

    def test_a_condition_is_not_an_etag(self) -> None:
        items = self.answered_by(lambda _: [])
        for etag in ("absent", "exists", "*"):
            self.assertRaisesRegex(k2v.InvalidRequest, "not an ETag", items.replace, "a", "1", etag=etag)
            self.assertRaisesRegex(k2v.InvalidRequest, "not an ETag", items.delete, "a", etag=etag)

    def test_a_unix_time_is_not_a_duration(self) -> None:
        address = self.serve(lambda _: [OK, b'\r\n[{"ct": "", "etag": ""}]'])
        kv, year = self.enterContext(k2v.Bucket("b", f"http://{address}", KEY)), 365 * 86_400
        kv.delegate(expires_in=year, prefix="p/")
        kv["p"].insert("a", "1", expires_in=30 * year)
        for slip in (2 * year, time.time() + 60):
            with self.assertRaisesRegex(k2v.InvalidRequest, "a year.*present time"):
                kv.delegate(expires_in=slip, prefix="p/")
        for slip in (31 * year, time.time() + 60):
            self.assertRaisesRegex(k2v.InvalidRequest, "30 years.*present time", kv["p"].set, "a", "1", expires_in=slip)
            self.assertRaisesRegex(
                k2v.InvalidRequest, "30 years", kv.write, [k2v.Write("p", "a", "1", expires_in=slip)]
            )

    def raise_on_signal(self, kind: type[BaseException]) -> None:
        def handler(*_: object) -> None:
            raise kind("from the handler")

        self.addCleanup(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, handler))

    def test_an_interruption_of_the_parser_reaches_the_caller_and_drops_the_connection(self) -> None:
        address = self.serve(lambda _: [b'HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n{"items":[]}'])
        callbacks = [name for name in vars(Response) if name.startswith("on_")]
        for name, kind in itertools.product(callbacks, (KeyboardInterrupt, SystemExit, TimeoutError, ValueError)):
            with self.subTest(name=name, kind=kind), k2v.Bucket("b", f"http://{address}", KEY) as kv:
                self.raise_on_signal(kind)
                with mock.patch.object(Response, name, lambda *_: signal.raise_signal(signal.SIGTERM)):
                    self.assertRaisesRegex(kind, "from the handler", kv["p"].take)
                pool = kv._caller.failover.current.pool
                self.assertEqual((pool._idle, pool._busy), ([], set()))
                self.assertEqual(kv["p"].take(), [])

    def test_the_timeout_of_a_signal_handler_is_not_that_of_a_socket(self) -> None:
        self.raise_on_signal(TimeoutError)
        receive = socket.socket.recv
        head = OK + b"content-type: text/event-stream\r\n\r\n"
        items = self.answered_by(lambda _: [head])

        def interrupt(*_: object) -> None:
            signal.raise_signal(signal.SIGTERM)

        def interrupt_the_body(tcp: socket.socket, size: int) -> bytes:
            if not (data := receive(tcp, size)):
                interrupt()
            return data

        for name, fault in (("connect", interrupt), ("recv", interrupt), ("recv", interrupt_the_body)):
            with self.subTest(name=name, fault=fault), mock.patch.object(socket.socket, name, fault):
                self.assertRaisesRegex(TimeoutError, "from the handler", items.get, "a")
                self.assertRaisesRegex(TimeoutError, "from the handler", items.take)
                self.assertRaisesRegex(TimeoutError, "from the handler", next, items.watch(on_interruption=self.fail))
