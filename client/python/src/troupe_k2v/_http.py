"""HTTP/1.1 connections to one endpoint, using httptools for parsing and `ssl` for TLS. Failures raise `OSError`.

Nothing here holds a lock or belongs to an event loop, so a process may fork at any moment. A connection is used only by
the process that opened it, and is reused only after its response has been read to the end.

HTTP/1.1 matches responses to requests only by their order, so a proxy that sends a response twice would give the next
call another key's value. To prevent this, an idle connection is closed if it receives bytes, and each request carries a
random header that the node echoes.
"""

import ipaddress
import os
import socket
import ssl
import time
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import httptools

from . import _limits as limits
from ._effects import Address, BackgroundCall, Connect, Join, Receive, Send, Steps, Watchdog, in_thread
from ._errors import InvalidRequest
from ._signals import reraise_if_from_handler

ECHO = "x-troupe-echo"
EVENTS = "text/event-stream"
TLS_ALERT = b"\x15\x03"
"""The first two bytes of a TLS alert record."""


class TlsExpected(ConnectionError):
    """The peer responded to a plaintext HTTP request with a TLS alert, so it has not processed the request."""


class Pool:
    """The connection pool of one endpoint. Threads may share it.

    The pool opens any number of connections on demand, and keeps up to `CALLS_MAX` idle connections for reuse.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None) -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._idle: list[Connection] = []
        self._busy: set[Connection] = set()
        self._is_closed = False
        self._reached: Address | None = None
        self._is_numeric = _is_numeric(host)
        self._lookup: BackgroundCall[Sequence[Address]] | None = None
        """The pending DNS lookup, until some connection attempt receives its result."""

    def acquire(self, timeout: float) -> Steps["Connection"]:
        """Returns an idle or new connection for one request. Use it in a `with` block, which returns it to the pool.

        If this fails, no request has been sent.
        """
        if self._is_closed:
            raise InvalidRequest("the bucket is closed: open a new one")
        while connection := self._pop_idle():
            if connection.is_alive():
                self._busy.add(connection)
                return connection
            connection.close()
        connection = Connection(self, (yield from self._connect(timeout)))
        self._busy.add(connection)
        try:
            yield from connection.start(self._tls, self._host, timeout)
        except BaseException:
            self.release(connection)
            raise
        return connection

    def release(self, connection: "Connection") -> None:
        self._busy.discard(connection)
        if connection.is_reusable() and len(self._idle) < limits.CALLS_MAX and not self._is_closed:
            self._idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        """Closes the pool and its idle connections, and shuts down busy connections so that their calls fail."""
        self._is_closed = True
        self.close_idle()
        for connection in self._busy.copy():
            connection.shut_down()

    def close_idle(self) -> None:
        while connection := self._pop_idle():
            connection.close()

    def _connect(self, timeout: float) -> Steps[socket.socket]:
        """Opens a TCP connection to one of the host's addresses, starting with the address that worked last.

        The other addresses are tried in rounds with growing timeouts, so that an unreachable address costs little time.
        """
        addresses = yield from self._resolve(timeout)
        lengths = sorted({min(turn, timeout) for turn in (*limits.CONNECT_TURNS, timeout)})
        turns = [(address, length) for length in lengths for address in addresses if address != self._reached]
        if len(addresses) == 1:
            turns = [(addresses[0], timeout)]
        elif self._reached and self._reached in addresses:
            turns.insert(0, (self._reached, timeout))
        failure = OSError(f"{self._host} has no address")
        for address, length in turns:
            try:
                tcp: socket.socket = yield Connect(address, length)
            except OSError as error:
                reraise_if_from_handler(error)
                failure = error
            else:
                self._reached = address
                return tcp
        self._reached = None
        raise failure

    def _resolve(self, timeout: float) -> Steps[Sequence[Address]]:
        """Resolves the host name to its addresses.

        Concurrent connection attempts share one DNS lookup, because a lookup occupies a thread and cannot be cancelled.
        If the lookup outlasts `timeout`, a later attempt receives its result.
        """
        look_up = partial(socket.getaddrinfo, self._host, self._port, type=socket.SOCK_STREAM)
        if self._is_numeric:
            return look_up()

        lookup = self._lookup
        if not lookup or not lookup.is_usable():
            lookup = self._lookup = BackgroundCall(limits.LOOKUP_AGE_MAX)
            try:
                in_thread(look_up, lookup.future)
            except BaseException:
                self._lookup = None
                raise
        try:
            yield Join(lookup.future, timeout)
        except TimeoutError as error:
            reraise_if_from_handler(error)
            raise TimeoutError(f"the name server has not answered for {self._host}") from error

        # The next connection looks the host up again, because its addresses may change.
        if self._lookup is lookup:
            self._lookup = None
        return lookup.future.result()

    def _pop_idle(self) -> "Connection | None":
        try:
            return self._idle.pop()
        except IndexError:
            return None


class Connection:
    """An HTTP/1.1 connection that carries one request at a time. `response` belongs to the most recent request."""

    def __init__(self, pool: Pool, tcp: socket.socket) -> None:
        self.response = Response()
        self.is_frozen: Watchdog | None = None
        self._pool = pool
        self._socket = tcp
        self._tls: Tls | None = None
        self._process = os.getpid()
        self._timeout = 0.0
        self._used_at = 0.0
        self._was_sent = False

    def start(self, tls: ssl.SSLContext | None, host: str, timeout: float) -> Steps[None]:
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        if tls:
            self._tls = Tls(tls, host)
            yield from self._tls.handshake(self._socket, timeout)

    def request(self, method: str, target: str, headers: Mapping[str, str], body: bytes, timeout: float) -> Steps[None]:
        """Sends a request, and reads the response headers. `timeout` applies to each socket read or write
        separately.
        """
        self._was_sent, self._timeout = False, timeout
        self.response.reset()
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        length = "" if method == "GET" else f"content-length: {len(body)}\r\n"
        echo = os.urandom(8).hex()
        # A node compresses only event streams. The header is not signed, because proxies rewrite it.
        encoding = "gzip" if headers.get("accept") == EVENTS else "identity"
        head = f"{method} {target} HTTP/1.1\r\n{lines}{length}accept-encoding: {encoding}\r\n{ECHO}: {echo}\r\n\r\n"
        try:
            for chunk in _chunks(head.encode(), body):
                yield Send(self._socket, self._tls.encrypt(chunk) if self._tls else chunk, timeout)
            self._was_sent = True
        except ConnectionError as error:
            # A peer that rejects a large body closes the connection. Read its response anyway, because that gives the
            # reason.
            reraise_if_from_handler(error)
        while not self.response.status:
            yield from self._receive()
        # A response that a proxy generates itself has no echo header.
        if self.response.headers.get(ECHO, echo) != echo:
            self.response.keeps_alive = False
            raise ConnectionError("the response belongs to another request")

    def read(self) -> Steps[bytes]:
        """Returns the next chunk of the decompressed response body, or empty bytes at the end of the body."""
        while not (data := self.response.take_body()) and not self.response.is_complete:
            yield from self._receive()
        return data

    def finish(self, timeout: float) -> Steps[None]:
        """Waits for the end of a response whose content has already been read, so that the connection can be reused."""
        self._timeout = timeout
        yield from self.read()

    def is_reusable(self) -> bool:
        return self._was_sent and self.response.is_complete and self.response.keeps_alive

    def is_alive(self) -> bool:
        """Returns whether this idle connection can be reused: this process opened it, used it recently, and it is still
        open.
        """
        if self._process != os.getpid() or time.monotonic() - self._used_at > limits.IDLE_MAX:
            return False
        try:
            self._socket.setblocking(False)
            self._socket.recv(1)
        except BlockingIOError:
            return True
        except OSError as error:
            reraise_if_from_handler(error)
        return False

    def shut_down(self) -> None:
        """Shuts the socket down, which ends the connection even if a forked child has inherited the socket.

        Does nothing when called in such a child.
        """
        if self._process == os.getpid():
            try:
                self._socket.shutdown(socket.SHUT_RDWR)
            except OSError as error:
                reraise_if_from_handler(error)

    def close(self) -> None:
        self.shut_down()
        self._socket.close()

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.release(self)

    def _receive(self) -> Steps[None]:
        if self._process != os.getpid():
            raise ConnectionError("the connection belongs to the process that this one was forked from")
        data = yield Receive(self._socket, self._timeout, self.is_frozen)
        is_first_plain_answer = not self._tls and not self._used_at
        if is_first_plain_answer and data.startswith(TLS_ALERT):
            raise TlsExpected("the response is a TLS alert")
        self._used_at = time.monotonic()
        if not data:
            self.response.feed_end()
        else:
            self.response.feed(self._tls.decrypt(data) if self._tls else data)


class Response:
    """An HTTP response that is parsed as it arrives. httptools calls the `on_` methods.

    `status` is 0 until all headers have arrived.
    """

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self.reset()

    def reset(self) -> None:
        self.status = 0
        self.head_at = 0.0
        """The Unix time at which the response headers arrived, by the local clock."""
        self.headers: dict[str, str] = {}
        self.is_complete = False
        self.keeps_alive = False
        self._head_bytes = 0
        self._body: list[bytes] = []
        self._gzip: Gzip | None = None

    def take_body(self) -> bytes:
        """Removes and returns decompressed bytes of the body. Returns empty bytes only if no more have arrived."""
        data = b"".join(self._body)
        self._body.clear()
        return self._gzip.decompress(data, self.is_complete) if self._gzip else data

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.keeps_alive = False
            if isinstance(error, httptools.HttpParserCallbackError) and error.__context__:
                # httptools wraps whatever is raised while an `on_` method runs, even `KeyboardInterrupt`.
                raise error.__context__ from None
            raise ConnectionError(f"the response is not HTTP/1.1: {error}") from error
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > limits.HEAD_BYTES_MAX:
                raise ConnectionError(f"the response headers exceed {limits.HEAD_BYTES_MAX} bytes")

    def feed_end(self) -> None:
        """Handles the peer closing the connection, which completes a response body that has no declared length.

        Raises `ConnectionError` in every other case, because the response is truncated.
        """
        if not self.status or is_delimited(self.headers):
            raise ConnectionError("the connection was closed")
        self.is_complete = True

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ConnectionError("the peer sent two responses to one request")
        self.headers = {}

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        name, value = raw_name.decode("latin-1").lower(), raw_value.decode("latin-1").strip()
        if not self.status:
            self.headers[name] = f"{self.headers[name]},{value}" if name in self.headers else value

    def on_headers_complete(self) -> None:
        # Skip an informational response, such as 103, which precedes the final response.
        if (status := self._parser.get_status_code()) >= 200:
            self.status = status
            self.head_at = time.time()
            self.keeps_alive = self._parser.should_keep_alive()
            if self.headers.get("content-encoding") == "gzip":
                self._gzip = Gzip()

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.status)


class Gzip:
    """Decompresses a body in steps of at most `CHUNK_BYTES`, because its bytes may grow a thousandfold."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)

    def decompress(self, data: bytes, is_last: bool) -> bytes:
        """Adds `data` to the input, and returns the next step. Returns empty bytes only if it needs more input."""
        try:
            step = self._stream.decompress(self._stream.unconsumed_tail + data, limits.CHUNK_BYTES)
        except zlib.error as error:
            raise ConnectionError(f"the response is not valid gzip: {error}") from error

        is_truncated = is_last and not step and not self._stream.eof
        if is_truncated or self._stream.unused_data:
            raise ConnectionError("the response and its gzip stream do not end together")
        return step


class Tls:
    """A TLS session that works on memory buffers, so that the blocking and asyncio drivers need only raw sockets."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)

    def handshake(self, tcp: socket.socket, timeout: float) -> Steps[None]:
        """Performs the TLS handshake. The client's last handshake message is buffered, and sent with the
        first request.
        """
        while True:
            with suppress(ssl.SSLWantReadError):
                return self._session.do_handshake()
            yield Send(tcp, self._outgoing.read(), timeout, is_handshake=True)
            if not (data := (yield Receive(tcp, timeout))):
                raise ConnectionError("the connection was closed during the TLS handshake")
            self._incoming.write(data)

    def encrypt(self, data: bytes) -> bytes:
        self._session.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Feeds received bytes to the TLS session, and returns the plaintext of the TLS records that are
        now complete.
        """
        self._incoming.write(data)
        records = []
        with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while record := self._session.read(limits.CHUNK_BYTES):
                records.append(record)
        return b"".join(records)


def is_delimited(headers: Mapping[str, str]) -> bool:
    """Returns whether a response marks the end of its body, so that a truncated body is detected."""
    return "content-length" in headers or "transfer-encoding" in headers


def _chunks(head: bytes, body: bytes) -> Iterator[bytes]:
    """Splits a request into pieces of `CHUNK_BYTES`, without first copying the whole body."""
    first = max(0, limits.CHUNK_BYTES - len(head))
    yield head + body[:first]
    for start in range(first, len(body), limits.CHUNK_BYTES):
        yield body[start : start + limits.CHUNK_BYTES]


def _is_numeric(host: str) -> bool:
    """Returns whether `host` is an IP address, whose lookup needs no name server."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
