"""Parses a node's URL, and holds what the client knows about that node."""

import ssl
from urllib.parse import urlsplit

from .. import _arguments as arguments
from .._errors import (
    InvalidRequest,
)
from .._http import Pool


class Endpoint:
    """A node's address, its connection pool, and the time of its last response."""

    def __init__(self, text: str, tls: ssl.SSLContext | None) -> None:
        try:
            url = urlsplit(arguments.check("an endpoint", text, str).strip())
            name, port = (url.hostname or "").encode("idna").decode(), url.port
        except ValueError:
            # Drop the cause, whose message may contain a secret.
            raise InvalidRequest("an endpoint is not a URL such as http://localhost:3904") from None
        default_port = {"http": 80, "https": 443}.get(url.scheme)
        if not default_port or not name or "@" in url.netloc or url.path not in ("", "/") or url.query or url.fragment:
            raise InvalidRequest("an endpoint must look like http://localhost:3904, without a path or a user")
        self.host = (f"[{name}]" if ":" in name else name) + ("" if port in (None, default_port) else f":{port}")
        self.origin = f"{url.scheme}://{self.host}"
        tls = (tls or ssl.create_default_context()) if url.scheme == "https" else None
        self.pool = Pool(name, default_port if port is None else port, tls)
        self.answered_at = float("-inf")
        self.probe_failure = ""
        """The error message of the last failed probe (health check) of this endpoint."""
        self.pipelines_from = float("-inf")
        """The monotonic time before which calls to this endpoint are not pipelined, because it rejected a pipeline."""
