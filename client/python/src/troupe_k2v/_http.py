"""HTTP/1.1 connections to one endpoint. httptools parses the answers, and `ssl` encrypts. Failures are `OSError`s.

Nothing here holds a lock or belongs to an event loop, so a process may fork at any moment. A connection is used only
by the process that opened it, and is used again only after its answer was read to the end.

HTTP/1.1 pairs answers with requests by their order alone, so a proxy that repeats an answer would give the next call
another key's value. Bytes on an idle connection therefore close it, and a node echoes a random header of each request.
"""

import ipaddress
import os
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

import httptools

from . import _limits as limits
from ._effects import Address, BackgroundCall, Connect, Join, Receive, Send, Steps, Watchdog, in_thread
from ._errors import InvalidRequest
from ._signals import reraise_if_from_handler

ECHO = "x-troupe-echo"
TLS_ALERT = b"\x15\x03"
"""The first bytes of one."""


class TlsExpected(ConnectionError):
    """The peer has answered plain HTTP with a TLS alert, so it has not understood the request."""


class Pool:
    """Opens as many connections as are asked for, and keeps some of those that are given back. Threads may share it."""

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
        """The lookup whose result no connection has received yet."""

    def acquire(self, timeout: float) -> Steps["Connection"]:
        """A connection for one request, which a `with` block gives back. No request was sent if this fails."""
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
        """Closes the idle connections, and makes the calls on the others fail."""
        self._is_closed = True
        while connection := self._pop_idle():
            connection.close()
        for connection in self._busy.copy():
            connection.shut_down()

    def _connect(self, timeout: float) -> Steps[socket.socket]:
        """Tries the address that worked last. Otherwise all take turns that grow, so a dead one costs little."""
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
        """Looks up the host. Connections share one lookup, because it occupies a thread and cannot be cancelled.

        If the lookup outlasts `timeout`, a later attempt gets its result.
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
    """Carries one request at a time. `response` is the answer to the last one."""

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
        """Sends a request, and reads the head of its answer. The peer may be silent for `timeout` at a time."""
        self._was_sent, self._timeout = False, timeout
        self.response.reset()
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        length = "" if method == "GET" else f"content-length: {len(body)}\r\n"
        echo = os.urandom(8).hex()
        head = f"{method} {target} HTTP/1.1\r\n{lines}{length}accept-encoding: identity\r\n{ECHO}: {echo}\r\n\r\n"
        data = head.encode() + body
        try:
            for start in range(0, len(data), limits.CHUNK_BYTES):
                chunk = data[start : start + limits.CHUNK_BYTES]
                yield Send(self._socket, self._tls.encrypt(chunk) if self._tls else chunk, timeout)
            self._was_sent = True
        except ConnectionError as error:
            # A peer that refuses a large body closes the connection, and its answer says why.
            reraise_if_from_handler(error)
        while not self.response.status:
            yield from self._receive()
        # A proxy's own answer has no echo.
        if self.response.headers.get(ECHO, echo) != echo:
            self.response.keeps_alive = False
            raise ConnectionError("the answer belongs to another request")

    def read(self) -> Steps[bytes]:
        """The next part of the answer's body. It is empty only at the end."""
        while not self.response.body and not self.response.is_complete:
            yield from self._receive()
        data = b"".join(self.response.body)
        self.response.body.clear()
        return data

    def finish(self, timeout: float) -> Steps[None]:
        """Waits for the end of an answer whose content has been read, so that the connection can be used again."""
        self._timeout = timeout
        yield from self.read()

    def is_reusable(self) -> bool:
        return self._was_sent and self.response.is_complete and self.response.keeps_alive

    def is_alive(self) -> bool:
        """Whether this process may send a request on the idle connection, and the peer is likely to read it."""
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
        """Ends the connection, although a forked child may have a copy of the socket. In that child it does nothing."""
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
            raise TlsExpected("the answer is a TLS alert")
        self._used_at = time.monotonic()
        if not data:
            self.response.feed_end()
        else:
            self.response.feed(self._tls.decrypt(data) if self._tls else data)


class Response:
    """An answer as far as it has arrived. `status` is 0 until its head has. httptools calls the `on_` methods."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self.reset()

    def reset(self) -> None:
        self.status = 0
        self.head_at = 0.0
        """The Unix time at which the head arrived, by this machine's clock."""
        self.headers: dict[str, str] = {}
        self.body: list[bytes] = []
        self.is_complete = False
        self.keeps_alive = False
        self._head_bytes = 0

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.keeps_alive = False
            if isinstance(error, httptools.HttpParserCallbackError) and error.__context__:
                # httptools wraps whatever is raised while an `on_` method runs, even `KeyboardInterrupt`.
                raise error.__context__ from None
            raise ConnectionError(f"the answer is not HTTP/1.1: {error}") from error
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > limits.HEAD_BYTES_MAX:
                raise ConnectionError(f"the head of the answer exceeds {limits.HEAD_BYTES_MAX} bytes")

    def feed_end(self) -> None:
        """The peer has closed the connection. That completes only a body whose length is not stated."""
        if not self.status or "content-length" in self.headers or "transfer-encoding" in self.headers:
            raise ConnectionError("the connection was closed")
        self.is_complete = True

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ConnectionError("a second answer follows the first")
        self.headers = {}

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        name, value = raw_name.decode("latin-1").lower(), raw_value.decode("latin-1").strip()
        if not self.status:
            self.headers[name] = f"{self.headers[name]},{value}" if name in self.headers else value

    def on_headers_complete(self) -> None:
        # An interim answer, such as 103, precedes the real one.
        if (status := self._parser.get_status_code()) >= 200:
            self.status = status
            self.head_at = time.time()
            self.keeps_alive = self._parser.should_keep_alive()

    def on_body(self, data: bytes) -> None:
        # A part of a TLS record decrypts to nothing, and `read` would take that for the end of the body.
        if data:
            self.body.append(data)

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.status)


class Tls:
    """TLS between two buffers, so that both drivers need only plain sockets."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)

    def handshake(self, tcp: socket.socket, timeout: float) -> Steps[None]:
        """Its last message leaves with the first request."""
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
        """The content of the records that `data` completes."""
        self._incoming.write(data)
        records = []
        with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while record := self._session.read(limits.CHUNK_BYTES):
                records.append(record)
        return b"".join(records)


def _is_numeric(host: str) -> bool:
    """Returns whether `host` is an IP address, whose lookup needs no name server."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
