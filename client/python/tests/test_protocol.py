"""What needs no cluster: the signatures of AWS's test suite, and answers that a sound node does not give."""

import hashlib
import itertools
import json
import os
import unittest
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from unittest import mock
from urllib.parse import parse_qsl

import httpx

import troupe_k2v as k2v
from troupe_k2v._signing import Signer

VECTORS = Path(__file__).parents[3] / "tests/vectors/sigv4"


def answered_by(handler: Callable[[httpx.Request], httpx.Response]) -> k2v.Bucket:
    http = httpx.Client(transport=httpx.MockTransport(handler))
    return k2v.Bucket("b", "http://one,http://two", k2v.Credentials("id", "secret"), http=http)


class Protocol(unittest.TestCase):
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
        now = datetime.fromisoformat(context["timestamp"].replace("Z", "+00:00")).timestamp()
        signer = Signer(k2v.Credentials(*context["credentials"].values()), context["region"], now, context["service"])
        presigned = signer.query(method, path, query, headers, body_hash, context["expiration_in_seconds"])
        self.assertEqual(presigned[-64:], (folder / "query-signature.txt").read_text())
        if context["sign_body"]:
            headers["x-amz-content-sha256"] = body_hash
        signed = signer.headers(method, path, query, headers, body_hash)
        self.assertEqual(signed["authorization"][-64:], (folder / "header-signature.txt").read_text())

    def test_a_malformed_answer_is_an_error_of_the_right_class(self) -> None:
        items = answered_by(lambda _: httpx.Response(200, text="<html>"))["p"]
        self.assertRaises(k2v.Unavailable, items.get, "a")
        self.assertRaises(k2v.Unavailable, next, items.items())
        self.assertRaises(k2v.OutcomeUnknown, items.take)

    def test_a_listing_asks_for_less_after_an_answer_that_is_too_large(self) -> None:
        def answer(request: httpx.Request) -> httpx.Response:
            if json.loads(request.content)[0]["limit"] > 100:
                return httpx.Response(200, content=itertools.repeat(b" " * (1 << 20)))
            return httpx.Response(
                200, json=[{"items": [{"sk": "a", "ct": "", "etag": "", "v": [""]}], "nextStart": None}]
            )

        self.assertEqual([item.sort_key for item in answered_by(answer)["p"].items()], ["a"])

    def test_a_watch_resumes_from_the_last_complete_event(self) -> None:
        resumed = []

        def answer(request: httpx.Request) -> httpx.Response:
            resumed.append((request.url.host, request.url.params.get("last_event_id")))
            if len(resumed) == 2:
                return httpx.Response(403)
            events = b': alive\r\n\r\nevent: ready\r\ndata: {}\r\nid: 1\r\n\r\nid: 2\n\nid: 3\nevent: item\ndata: {"pk'
            single_bytes: Iterator[bytes] = (bytes([byte]) for byte in events)
            return httpx.Response(200, headers={"content-type": "text/event-stream"}, content=single_bytes)

        watch = answered_by(answer).watch(since="0")
        self.assertEqual(next(watch), k2v.Ready("1"))
        self.assertRaises(k2v.Denied, next, watch)
        self.assertEqual(resumed, [("one", "0"), ("two", "2")])

    def test_a_missing_variable_is_named(self) -> None:
        with mock.patch.dict(os.environ, {"K2V_ENDPOINT": " "}):
            self.assertRaisesRegex(k2v.InvalidRequest, "K2V_ENDPOINT", k2v.Bucket.from_env)
