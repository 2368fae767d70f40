//! Malicious clients, which open many connections from another address or send raw HTTP/2 frames.

use crate::Request;
use crate::tls::{Signed, Tls, handshake};
use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Opens `count` connections, and sends `bytes` on each.
pub fn send(addr: SocketAddr, bytes: &[u8], count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut tcp = connect(addr).expect("the node accepts connections");
        // The node may have shed it already.
        let _ = tcp.write_all(bytes);
        tcp
    };
    (0..count).map(open).collect()
}

/// Connects with a small receive buffer.
fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    if addr.ip().is_loopback() {
        socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into())?;
    }
    socket.set_recv_buffer_size(8 << 10)?;
    socket.connect_timeout(&addr.into(), TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket.into())
}

/// An HTTP/2 connection whose streams have a window of 0.
pub struct Windowless {
    tls: Tls,
    streams: u32,
}

impl Windowless {
    pub fn open(addr: SocketAddr, signed: &Signed) -> io::Result<Windowless> {
        let mut client = Windowless {
            tls: handshake(connect(addr)?, signed, b"h2")?,
            streams: 0,
        };
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]))?;
        Ok(client)
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tls.get_mut().write_all(bytes)
    }

    /// Sends the head of `request` on `count` streams. A body never follows.
    pub fn ask(&mut self, request: &Request, count: usize) -> io::Result<()> {
        let target = request.target();
        let pseudo = [
            (":method", request.method.as_str()),
            (":scheme", "https"),
            (":path", &target),
        ];
        let headers = pseudo.into_iter().chain(
            request
                .headers
                .iter()
                .map(|(name, value)| (&**name, &**value)),
        );
        let block: Vec<u8> = headers
            .flat_map(|(name, value)| [vec![0], literal(name), literal(value)].concat())
            .collect();
        let flags = if request.body.is_empty() {
            END_HEADERS | END_STREAM
        } else {
            END_HEADERS
        };
        (0..count).try_for_each(|_| {
            self.streams += 1;
            self.send(&frame(HEADERS, flags, 2 * self.streams - 1, &block))
        })
    }

    /// Lets one byte of each answer through.
    pub fn trickle(&mut self) -> io::Result<()> {
        (0..self.streams)
            .try_for_each(|at| self.send(&frame(WINDOW_UPDATE, 0, 2 * at + 1, &[0, 0, 0, 1])))
    }

    /// Reads until the last stream ends. Returns false if it was reset instead.
    pub fn wait_for_end(&mut self) -> io::Result<bool> {
        loop {
            let mut head = [0; 9];
            self.tls.read_exact(&mut head)?;
            let [high, middle, low, kind, flags, stream @ ..] = head;
            self.tls.read_exact(&mut vec![
                0;
                u32::from_be_bytes([0, high, middle, low]) as usize
            ])?;
            let is_end = matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0;
            if u32::from_be_bytes(stream) == 2 * self.streams - 1 && (kind == RST_STREAM || is_end)
            {
                return Ok(kind != RST_STREAM);
            }
        }
    }
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [
        &(payload.len() as u32).to_be_bytes()[1..],
        &[kind, flags],
        &stream.to_be_bytes(),
        payload,
    ]
    .concat()
}

/// An HPACK string, shorter than 16 KiB.
fn literal(text: &str) -> Vec<u8> {
    let length = match text.len().checked_sub(127) {
        None => vec![text.len() as u8],
        Some(rest) => vec![127, rest as u8 | 128, (rest >> 7) as u8],
    };
    [&length, text.as_bytes()].concat()
}
