"""What needs no cluster: the signatures of AWS's test suite, and answers that a sound node does not give."""

import asyncio
import errno
import hashlib
import itertools
import json
import os
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import traceback
import unittest
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import parse_qsl

import troupe_k2v as k2v
from troupe_k2v._http import Response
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

    def test_one_call_corrects_both_its_clock_and_its_credentials(self) -> None:
        refusals = [
            {"code": "RequestTimeTooSkewed", "message": "", "serverTime": int(time.time())},
            {"code": "ExpiredToken", "message": ""},
        ]
        head = b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n"

        def answer(_: bytes) -> list[bytes]:
            return [head, json.dumps(refusals.pop(0)).encode()] if refusals else [OK, EMPTY_TAKE]

        credentials = mock.Mock(return_value=KEY)
        with k2v.Bucket("b", f"http://{self.serve(answer)}", credentials) as bucket:
            self.assertEqual(bucket["p"].take(), [])
        self.assertEqual(credentials.call_count, 2)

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

    def test_a_request_id_changes_only_if_its_first_copy_is_refused(self) -> None:
        expired = b'HTTP/1.1 409 Conflict\r\n\r\n{"code": "RequestIdExpired", "message": ""}'
        unapplied = b"HTTP/1.1 503 Busy\r\nx-troupe-applied: no\r\n\r\n"
        cases = [(expired, k2v.InvalidRequest, 2), (b"", k2v.OutcomeUnknown, 1), (unapplied, k2v.InvalidRequest, 1)]
        for first, error, ids in cases:
            node = mock.Mock(side_effect=[[first], [expired]])
            with k2v.Bucket("b", f"http://{self.serve(node)}", KEY) as kv:
                self.assertRaises(error, kv["p"].incr, "n")
            self.assertEqual((node.call_count, len({call.args for call in node.call_args_list})), (2, ids))

    def test_a_body_that_is_too_large_for_a_repetition_leaves_the_outcome_unknown(self) -> None:
        too_large = [b'HTTP/1.1 413 No\r\n\r\n{"code": "EntityTooLarge", "message": ""}']
        node = mock.Mock(side_effect=[too_large, [b""], too_large])
        with k2v.Bucket("b", f"http://{self.serve(node)}", KEY) as kv:
            self.assertRaises(k2v.InvalidRequest, kv["p"].incr, "n")
            self.assertRaises(k2v.OutcomeUnknown, kv["p"].incr, "n")

    def test_a_waiting_lock_outlasts_a_restart_of_the_only_node(self) -> None:
        failed = b'{"code": "", "message": "", "failed": [{"pk": "p", "sk": "a", "ct": "t", "etag": "e"}]}'
        claimed = b'\r\n{"results": [{"sk": "a", "etag": "e", "revision": 7}]}'
        address = self.serve(mock.Mock(side_effect=[[b"HTTP/1.1 412 Failed\r\n\r\n", failed], [OK, claimed]]))
        connect, attempts = socket.socket.connect, itertools.count()

        def restarting(tcp: socket.socket, target: tuple[str, int]) -> None:
            if 0 < next(attempts) < 20:
                raise ConnectionRefusedError
            connect(tcp, target)

        kv = self.enterContext(k2v.Bucket("b", f"http://{address}", KEY))
        with mock.patch.object(socket.socket, "connect", restarting), mock.patch("random.random", lambda: 0):
            lease = k2v.Lock(kv["p"], "a").acquire()
        self.assertEqual(lease and lease.fence, 7)

    def test_a_lost_lock_has_the_refusal_of_its_renewal_as_its_cause(self) -> None:
        claimed = [OK, b'\r\n{"results": [{"sk": "a", "etag": "e", "revision": 7}]}']
        slowed = [b"HTTP/1.1 429 Slow\r\nretry-after: 3600\r\n\r\n"]
        address = self.serve(lambda body: claimed if b"absent" in body else slowed)
        kv = self.enterContext(k2v.Bucket("b", f"http://{address}", KEY))
        with self.assertRaises(k2v.LockLost) as loss, k2v.Lock(kv["p"], "a", lease=5).hold() as lease:
            while lease.is_held:
                time.sleep(0.1)
        self.assertIsInstance(loss.exception.__cause__, k2v.SlowDown)

    def test_work_that_ends_within_its_lease_has_not_lost_it_although_a_renewal_outlasts_both(self) -> None:
        renewing = threading.Event()

        def answer(body: bytes) -> list[bytes]:
            if b"absent" in body:
                return [OK, b'\r\n{"results": [{"sk": "a", "etag": "e", "revision": 7}]}']
            if b"touch" in body:
                renewing.set()
                return [b"HTTP/1.1 503 Unavailable\r\nconnection: close\r\n\r\n"]
            return [b'HTTP/1.1 412 No\r\nconnection: close\r\n\r\n{"code": "PreconditionFailed", "message": ""}']

        kv = self.enterContext(k2v.Bucket("b", f"http://{self.serve(answer)}", KEY))
        is_reported = False
        try:
            with k2v.Lock(kv["p"], "a", lease=4).hold() as lease:
                renewing.wait(4)
                is_lost = not lease.is_held
        except k2v.LockLost:
            is_reported = True
        self.assertEqual(is_reported, is_lost)

    def test_a_wait_outlasts_many_credentials_and_asks_only_for_its_rest(self) -> None:
        asked = []
        expired = b'HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n{"code": "ExpiredToken", "message": ""}'

        def answer(body: bytes) -> list[bytes]:
            asked.append(json.loads(body).get("wait", 0))
            time.sleep(0.05)
            return [expired] if len(asked) <= 3 else [OK, b'\r\n{"items": [{"sk": "a", "v": ["eA=="]}]}']

        credentials = mock.Mock(return_value=KEY)
        kv = self.enterContext(k2v.Bucket("b", f"http://{self.serve(answer)}", credentials))
        with mock.patch("troupe_k2v._limits.WAITED_MIN", 0.05):
            self.assertEqual(len(kv["p"].take(wait=30)), 1)
        self.assertEqual((asked, credentials.call_count), (sorted(set(asked), reverse=True), 4))

    @mock.patch("troupe_k2v._limits.WAITED_MIN", 0.05)
    def test_a_take_that_broke_off_outlasts_many_credentials_until_its_deadline(self) -> None:
        bodies: list[bytes] = []
        expired = b'HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n{"code": "ExpiredToken", "message": ""}'

        def answer(body: bytes) -> list[bytes]:
            bodies.append(body)
            if len(bodies) == 1:
                return []
            time.sleep(0.05)
            is_served = len(bodies) == 9 and b"served" in body
            return [OK, b'\r\n{"items": [{"sk": "a", "v": ["eA=="]}]}'] if is_served else [expired]

        endpoint = f"http://{self.serve(answer)}"
        credentials = mock.Mock(side_effect=lambda: k2v.Credentials("id", "secret"))
        kv = self.enterContext(k2v.Bucket("b", endpoint, credentials))
        self.assertEqual(len(kv["p"].take(prefix="served", wait=30)), 1)
        self.assertEqual((len(set(bodies)), credentials.call_count), (1, 8))

        bodies.clear()
        hasty = self.enterContext(k2v.Bucket("b", endpoint, credentials, deadline=0.5))
        with self.assertRaises(k2v.OutcomeUnknown):
            hasty["p"].take(wait=0.5)

    def test_a_lease_ends_while_the_machine_is_suspended(self) -> None:
        node = mock.Mock(return_value=[OK, b'\r\n{"results": [{"sk": "a", "etag": "e", "revision": 7}]}'])
        lease = k2v.Lock(self.answered_by(node), "a", lease=600).acquire()
        assert lease is not None
        self.assertTrue(lease.is_held)
        with mock.patch("time.time", return_value=time.time() + 600):
            self.assertFalse(lease.is_held)

    def test_a_useless_retry_after_causes_no_busy_loop_and_no_endless_pause(self) -> None:
        for header, seconds in ((b"", 1), (b"0", 1), (b"-5", 1), (b"nan", 1), (b"7", 7), (b"9" * 5000, 3600)):
            node = mock.Mock(return_value=[b"HTTP/1.1 429 Slow\r\nretry-after: %b\r\n\r\n" % header])
            with self.assertRaises(k2v.SlowDown) as refusal:
                self.answered_by(node).get("a")
            self.assertEqual((refusal.exception.retry_after, node.call_count), (seconds, 1))

    def test_watches_takes_and_locks_wait_for_longer_than_the_deadline(self) -> None:
        def slowed(answer: bytes) -> k2v.Partition:
            node = mock.Mock(side_effect=[[b"HTTP/1.1 429 Slow\r\nretry-after: 90\r\n\r\n"], [OK, answer]])
            return self.enterContext(k2v.Bucket("b", f"http://{self.serve(node)}", KEY))["p"]

        with mock.patch("time.sleep") as sleep:
            next(slowed(b"content-type: text/event-stream\r\n\r\nevent: ready\ndata: {}\n\n").watch())
            slowed(b'\r\n{"items": [{"sk": "a", "v": [""]}]}').take(wait=600)
            k2v.Lock(slowed(b'\r\n{"results": [{"sk": "a", "etag": "e", "revision": 7}]}'), "a").acquire()
        self.assertEqual([int(call.args[0]) for call in sleep.call_args_list], [90] * 3)

    def test_a_listing_asks_for_less_after_an_answer_that_is_too_large(self) -> None:
        def answer(body: bytes) -> Iterable[bytes]:
            if json.loads(body)[0]["limit"] > 100:
                return itertools.chain([OK + b"\r\n"], itertools.repeat(b" " * (1 << 20), 65))
            return [OK, b'\r\n[{"items": [{"sk": "a", "ct": "", "etag": "", "v": [""]}], "nextStart": null}]']

        self.assertEqual([item.sort_key for item in self.answered_by(answer).items()], ["a"])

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

    def test_a_tls_record_that_arrives_in_parts_does_not_end_the_body(self) -> None:
        response = Response()
        for decrypted in (OK + b"content-length: 4\r\n\r\nab", b"", b"cd"):
            response.feed(decrypted)
        self.assertEqual(response.body, [b"ab", b"cd"])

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
                    with self.assertRaisesRegex(k2v.InvalidRequest, "must look like") as refusal:
                        k2v.Bucket.from_url(vector["url"])
                    self.assertNotIn("hush", "".join(traceback.format_exception(refusal.exception)))
                    continue
                kv = k2v.Bucket.from_url(vector["url"]) if vector["bucket"] else k2v.Bucket.from_env()
                self.assertEqual((kv.name, kv._caller._region), (vector["bucket"] or "other", vector["region"]))
                self.assertEqual(",".join(endpoint.origin for endpoint in kv._caller._endpoints), vector["endpoint"])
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

    @mock.patch("troupe_k2v._limits.WAIT_GRACE", 0.1)
    def test_frozen_nodes_end_a_finite_wait_after_the_grace(self) -> None:
        listeners = [self.enterContext(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        endpoints = [f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]
        # Of several endpoints, each gets a probe before it gets the write.
        for used, error in ((endpoints, k2v.Unavailable), (endpoints[:1], k2v.OutcomeUnknown)):
            items = self.enterContext(k2v.Bucket("b", used, KEY))["p"]
            for wait in (k2v.Lock(items, "l").acquire, k2v.Queue(items).take):
                self.assertRaisesRegex(error, "within its wait", wait, wait=1)

    @mock.patch("troupe_k2v._limits.WAIT_GRACE", 2)
    def test_a_wait_whose_writes_were_all_refused_is_unavailable(self) -> None:
        refusal = b"HTTP/1.1 503 No\r\nconnection: close\r\nx-troupe-applied: no\r\n\r\n"
        items = self.enterContext(k2v.Bucket("b", f"http://{self.serve(lambda _: [refusal])}", KEY))["p"]
        # The wait ends in the first pause.
        with mock.patch("random.random", lambda: 1000):
            self.assertRaisesRegex(k2v.Unavailable, "within its wait", k2v.Lock(items, "l").acquire, wait=0)

    @mock.patch("troupe_k2v._limits.WAIT_GRACE", 2)
    def test_a_wait_that_ends_among_refusals_names_the_last(self) -> None:
        refusal = b'HTTP/1.1 503 No\r\nconnection: close\r\n\r\n{"code": "ServiceUnavailable", "message": "no clock"}'
        items = self.enterContext(k2v.Bucket("b", f"http://{self.serve(lambda _: [refusal])}", KEY))["p"]
        self.assertRaisesRegex(k2v.OutcomeUnknown, "within its wait.*no clock", k2v.Queue(items).take, wait=0)

    @mock.patch("troupe_k2v._limits.WAIT_GRACE", 4)
    def test_a_wait_that_ends_within_a_request_names_the_refusal_before_it(self) -> None:
        refusal = b'HTTP/1.1 503 No\r\nconnection: close\r\n\r\n{"code": "ServiceUnavailable", "message": "no clock"}'
        requests, is_over = itertools.count(), threading.Event()

        def refuse_and_then_hang(_: bytes) -> list[bytes]:
            if next(requests) > 0:
                is_over.wait()
            return [refusal]

        items = self.enterContext(k2v.Bucket("b", f"http://{self.serve(refuse_and_then_hang)}", KEY))["p"]
        self.addCleanup(is_over.set)
        self.assertRaisesRegex(k2v.OutcomeUnknown, "within its wait.*no clock", k2v.Queue(items).take, wait=0)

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
        kv.delegate(expires_in=year, prefix="p")
        kv["p"].insert("a", "1", expires_in=30 * year)
        for slip in (2 * year, time.time() + 60):
            self.assertRaisesRegex(k2v.InvalidRequest, "a year.*present time", kv.delegate, expires_in=slip, prefix="p")
        for slip in (31 * year, time.time() + 60):
            self.assertRaisesRegex(k2v.InvalidRequest, "30 years.*present time", kv["p"].set, "a", "1", expires_in=slip)
            self.assertRaisesRegex(
                k2v.InvalidRequest, "30 years", kv.write, [k2v.Write("p", "a", "1", expires_in=slip)]
            )

    def raise_on_signal(self, kind: type[BaseException]) -> None:
        def handler(*_: object) -> None:
            raise kind("from the handler")

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))

    def test_an_interruption_of_the_parser_reaches_the_caller_and_drops_the_connection(self) -> None:
        address = self.serve(lambda _: [b'HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n{"items":[]}'])
        callbacks = [name for name in vars(Response) if name.startswith("on_")]
        for name, kind in itertools.product(callbacks, (KeyboardInterrupt, SystemExit, TimeoutError, ValueError)):
            with self.subTest(name=name, kind=kind), k2v.Bucket("b", f"http://{address}", KEY) as kv:
                self.raise_on_signal(kind)
                with mock.patch.object(Response, name, lambda *_: signal.raise_signal(signal.SIGUSR1)):
                    self.assertRaisesRegex(kind, "from the handler", kv["p"].take)
                pool = kv._caller._current.pool
                self.assertEqual((pool._idle, pool._busy), ([], set()))
                self.assertEqual(kv["p"].take(), [])

    def test_the_timeout_of_a_signal_handler_is_not_that_of_a_socket(self) -> None:
        self.raise_on_signal(TimeoutError)
        receive = socket.socket.recv
        head = OK + b"content-type: text/event-stream\r\n\r\n"
        items = self.answered_by(lambda _: [head])

        def interrupt(*_: object) -> None:
            signal.raise_signal(signal.SIGUSR1)

        def interrupt_the_body(tcp: socket.socket, size: int) -> bytes:
            if not (data := receive(tcp, size)):
                interrupt()
            return data

        for name, fault in (("connect", interrupt), ("recv", interrupt), ("recv", interrupt_the_body)):
            with self.subTest(name=name, fault=fault), mock.patch.object(socket.socket, name, fault):
                self.assertRaisesRegex(TimeoutError, "from the handler", items.get, "a")
                self.assertRaisesRegex(TimeoutError, "from the handler", items.take)
                self.assertRaisesRegex(TimeoutError, "from the handler", next, items.watch(on_interruption=self.fail))
