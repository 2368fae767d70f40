"""Turns a call into a signed HTTP request or a presigned URL."""

import hashlib

from .. import _arguments as arguments
from .._credentials import CredentialSource
from .._errors import (
    InvalidRequest,
)
from .._signing import Credentials, Signer, canonical_query, percent_encode
from .call import Call
from .clock import NodeClock
from .endpoint import Endpoint


class CallSigner:
    """Signs the calls of one bucket."""

    def __init__(self, bucket: str, region: str, credentials: CredentialSource, clock: NodeClock) -> None:
        self._bucket = bucket
        self._region = region
        self._credentials = credentials
        self._clock = clock
        self._last_signer: Signer | None = None

    def sign(self, endpoint: Endpoint, call: Call, credentials: Credentials) -> tuple[str, dict[str, str], bytes]:
        """Signs `call` for `endpoint`, and returns the HTTP request target, headers and body."""
        query, body = call.with_id()
        body_hash = hashlib.sha256(body).hexdigest()
        headers = {**call.headers, "host": endpoint.host, "x-amz-content-sha256": body_hash}
        values = "".join([*headers.values(), self._region, credentials.access_key_id, credentials.session_token or ""])
        if not (values.isascii() and values.isprintable()):
            raise InvalidRequest("tokens, the region and the access key id must be printable ASCII")

        path = self._path(call.partition_key)
        query_string = canonical_query(query.items())
        headers = self._signer(credentials).headers(call.method, path, query_string, headers, body_hash)
        return f"{path}?{query_string}" if query else path, headers, body

    def presign(self, endpoint: Endpoint, method: str, partition_key: str, sort_key: str, seconds: int) -> str:
        path = self._path(partition_key)
        query = self._signer(self._credentials.get_now()).query(
            method, path, [("sort_key", sort_key)], {"host": endpoint.host}, "UNSIGNED-PAYLOAD", seconds
        )
        return f"{endpoint.origin}{path}?{query}"

    def use_region(self, region: str) -> None:
        """Signs all later calls for `region`."""
        self._region = region
        self._last_signer = None

    def _signer(self, credentials: Credentials) -> Signer:
        signer, now = self._last_signer, self._clock.now()
        if not signer or signer.unix_seconds != now or signer.credentials is not credentials:
            signer = self._last_signer = Signer(credentials, self._region, now)
        return signer

    def _path(self, partition_key: str | None) -> str:
        if partition_key is None:
            return _segment(self._bucket)
        return _segment(self._bucket) + _segment(arguments.key("the partition key", partition_key))


def _segment(text: str) -> str:
    # Proxies remove the segments `.` and `..` unless they are encoded.
    return "/" + ("%2E" * len(text) if text in (".", "..") else percent_encode(text))
