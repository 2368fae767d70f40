use crate::response::Repeat;
use crate::topology::one_of;
use crate::wait::TIMEOUT;
use crate::{Request, Response};
use socket2::{Domain, Socket, Type};
use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

/// One TCP connection, to be used for one request after the other. Its own requests are never
/// repeated.
#[derive(Debug)]
pub struct Connection {
    reader: BufReader<TcpStream>,
    /// Sends the request of [`Client::begin`](crate::Client::begin) again.
    pub(crate) repeat: Option<Repeat>,
}

impl Connection {
    /// Connects to the node at this address, or to another node of its cluster: see `topology.rs`.
    pub fn open(addr: SocketAddr) -> io::Result<Connection> {
        Connection::open_at(one_of(addr))
    }

    /// Connects and sends a request, without waiting for the response.
    pub fn sending(addr: SocketAddr, request: &Request) -> Connection {
        let mut connection = Connection::open(addr).expect("the node accepts connections");
        connection
            .send(&request.to_bytes())
            .expect("the node reads");
        connection
    }

    pub fn open_at(addr: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        let connection = Connection::of(stream);
        connection.set_timeout(TIMEOUT)?;
        Ok(connection)
    }

    /// Connects with a small receive buffer, so that the kernel accepts little of an unread
    /// response.
    pub fn open_narrow(addr: SocketAddr) -> io::Result<Connection> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
        socket.set_recv_buffer_size(32 << 10)?;
        socket.connect(&addr.into())?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Connection::of(socket.into()))
    }

    pub fn of(stream: TcpStream) -> Connection {
        Connection {
            reader: BufReader::with_capacity(64 << 10, stream),
            repeat: None,
        }
    }

    /// The socket. Every response must have been read.
    pub fn into_stream(self) -> TcpStream {
        assert!(
            self.reader.buffer().is_empty(),
            "bytes of an answer would be lost"
        );
        self.reader.into_inner()
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.reader.get_mut().write_all(bytes)
    }

    pub fn receive(&mut self) -> io::Result<Response> {
        let mut response = Response::read(&mut self.reader, false)?;
        response.repeat = self.repeat.take().filter(|_| response.is_unapplied());
        Ok(response)
    }

    pub fn call(&mut self, request: &Request) -> io::Result<Response> {
        self.send(&request.to_bytes())?;
        Response::read(&mut self.reader, request.method == "HEAD")
    }

    /// For a response that is read piece by piece.
    pub fn into_reader(self) -> BufReader<TcpStream> {
        self.reader
    }

    /// Sets the timeout of each read and each write.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        let stream = self.reader.get_ref();
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))
    }

    /// Closes the sending half. The response can still be read.
    pub fn finish_sending(&mut self) -> io::Result<()> {
        self.reader.get_mut().shutdown(Shutdown::Write)
    }

    /// Reads until the connection ends.
    pub fn read_to_end(&mut self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        self.reader.read_to_end(bytes)
    }

    /// Whether the server has left an idle connection open, as a client's pool checks before it
    /// sends a request.
    pub fn is_reusable(&self) -> bool {
        let stream = self.reader.get_ref();
        let peeked = stream
            .set_nonblocking(true)
            .and_then(|()| stream.peek(&mut [0]));
        stream.set_nonblocking(false).is_ok()
            && peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Waits for the server to close the connection, and returns whether it did.
    pub fn is_closed_by_server(&mut self) -> bool {
        use std::io::BufRead;
        match self.reader.fill_buf() {
            Ok(bytes) => bytes.is_empty(),
            Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}
