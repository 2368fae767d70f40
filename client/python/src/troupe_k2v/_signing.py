"""AWS Signature Version 4, and temporary credentials."""

import base64
import hashlib
import hmac
import json
import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from urllib.parse import quote

from . import _arguments as arguments
from ._errors import InvalidRequest
from ._items import encode_text
from ._secrets import hiding_locals

ALGORITHM = "AWS4-HMAC-SHA256"
UNRESERVED = re.compile(r"[A-Za-z0-9_.~-]*")


@dataclass(frozen=True, init=False)
class Credentials:
    """An access key. Temporary credentials also have a session token."""

    access_key_id: str
    secret_access_key: str = field(repr=False)
    session_token: str | None = field(default=None, repr=False)

    @hiding_locals
    def __init__(self, access_key_id: str, secret_access_key: str, session_token: str | None = None) -> None:
        given = {"access_key_id": access_key_id, "secret_access_key": secret_access_key}
        if session_token is not None:
            given["session_token"] = session_token
        for name, text in given.items():
            object.__setattr__(self, name, arguments.key(name, text))
        if "://" in self.access_key_id:
            raise InvalidRequest("access_key_id is a URL: pass that to `Bucket.from_url`")


def percent_encode(text: str) -> str:
    return text if UNRESERVED.fullmatch(text) else quote(encode_text(text), safe="")


def canonical_query(query: Iterable[tuple[str, str]]) -> str:
    pairs = sorted([(percent_encode(name), percent_encode(value)) for name, value in query])
    return "&".join([f"{name}={value}" for name, value in pairs])


class Signer:
    """Signs requests with AWS Signature Version 4, for one set of credentials and one timestamp in whole seconds.

    Pass each `path` as it is sent, header names in lower case, and a `query_string` from `canonical_query`.
    """

    @hiding_locals
    def __init__(self, credentials: Credentials, region: str, unix_seconds: int, service: str = "k2v") -> None:
        self.credentials = credentials
        self.unix_seconds = unix_seconds
        self._date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(unix_seconds))
        self._scope = f"{self._date[:8]}/{region}/{service}/aws4_request"
        key = encode_text(f"AWS4{credentials.secret_access_key}")
        for part in self._scope.split("/"):
            key = hmac.digest(key, encode_text(part), "sha256")
        # Every string to sign starts with this prefix, and copying the HMAC state is cheaper than creating a new HMAC.
        self._mac = hmac.new(key, f"{ALGORITHM}\n{self._date}\n{self._scope}\n".encode(), "sha256")

    def headers(
        self, method: str, path: str, query_string: str, headers: Mapping[str, str], body_hash: str
    ) -> dict[str, str]:
        """Returns `headers` plus the date, the session token if any, and an `authorization` header that signs them all.

        `headers` must include `host`.
        """
        signed = {**headers, "x-amz-date": self._date}
        if self.credentials.session_token:
            signed["x-amz-security-token"] = self.credentials.session_token
        signature = self._signature(method, path, query_string, signed, body_hash)
        names = ";".join(sorted(signed))
        credential = f"{self.credentials.access_key_id}/{self._scope}"
        signed["authorization"] = f"{ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={signature}"
        return signed

    def query(
        self,
        method: str,
        path: str,
        query: Iterable[tuple[str, str]],
        headers: Mapping[str, str],
        body_hash: str,
        seconds: int,
    ) -> str:
        """The query string of a presigned URL that is valid for `seconds`."""
        signed = [
            *query,
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", f"{self.credentials.access_key_id}/{self._scope}"),
            ("X-Amz-Date", self._date),
            ("X-Amz-Expires", str(seconds)),
            ("X-Amz-SignedHeaders", ";".join(sorted(headers))),
        ]
        if self.credentials.session_token:
            signed.append(("X-Amz-Security-Token", self.credentials.session_token))
        query_string = canonical_query(signed)
        return f"{query_string}&X-Amz-Signature={self._signature(method, path, query_string, headers, body_hash)}"

    def _signature(self, method: str, path: str, query_string: str, headers: Mapping[str, str], body_hash: str) -> str:
        names = sorted(headers)
        lines = "".join([f"{name}:{' '.join(headers[name].split())}\n" for name in names])
        # The already encoded path is percent-encoded a second time, and is never normalised.
        request = "\n".join([method, quote(path), query_string, lines, ";".join(names), body_hash])
        mac = self._mac.copy()
        mac.update(hashlib.sha256(request.encode()).hexdigest().encode())
        return mac.hexdigest()


@hiding_locals
def derive(parent: Credentials, policy: Mapping[str, object]) -> Credentials:
    """Derives temporary credentials restricted by `policy` from the access key `parent`, without a request."""
    if parent.session_token:
        raise InvalidRequest("temporary credentials cannot delegate: use the access key itself")
    document = encode_text(json.dumps(policy, ensure_ascii=False, separators=(",", ":")))
    token = base64.urlsafe_b64encode(document).rstrip(b"=").decode()
    secret = hmac.digest(parent.secret_access_key.encode(), f"troupe-delegation-v1\n{token}".encode(), "sha256")
    return Credentials(parent.access_key_id, secret.hex(), token)
