use crate::wait::{TIMEOUT, poll};
use std::io::{self, BufRead, Read};
use std::sync::Arc;
use std::time::Duration;

/// A response as it came over the wire, with the body's framing removed.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// Set if this is a 503 whose request may be sent again.
    pub(crate) repeat: Option<Repeat>,
}

/// Sends a request again.
#[derive(Clone)]
pub(crate) struct Repeat(pub(crate) Arc<dyn Fn() -> Response + Send + Sync>);

impl std::fmt::Debug for Repeat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Repeat")
    }
}

impl Response {
    /// Reads one response. Set `has_no_body` for `HEAD`, whose `Content-Length` describes a body
    /// that is not sent.
    pub fn read(reader: &mut impl BufRead, has_no_body: bool) -> io::Result<Response> {
        let status_line = line(reader)?;
        let status = status_line
            .strip_prefix("HTTP/1.1 ")
            .and_then(|rest| rest.get(..3))
            .and_then(|digits| digits.parse().ok())
            .ok_or_else(|| invalid(&format!("no status line: {status_line:?}")))?;
        let mut headers = Vec::new();
        loop {
            let line = line(reader)?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line
                .split_once(':')
                .ok_or_else(|| invalid("a header without a colon"))?;
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
        let mut response = Response {
            status,
            headers,
            body: Vec::new(),
            repeat: None,
        };
        if !has_no_body && status != 204 && status != 304 && status >= 200 {
            response.read_body(reader)?;
        }
        Ok(response)
    }

    fn read_body(&mut self, reader: &mut impl BufRead) -> io::Result<()> {
        if self
            .header("transfer-encoding")
            .is_some_and(|coding| coding.eq_ignore_ascii_case("chunked"))
        {
            return self.read_chunks(reader);
        }
        match self.header("content-length") {
            Some(length) => {
                let length: usize = length
                    .parse()
                    .map_err(|_| invalid("a content-length that is no number"))?;
                self.body.resize(length, 0);
                reader.read_exact(&mut self.body)
            }
            None => reader.read_to_end(&mut self.body).map(drop),
        }
    }

    fn read_chunks(&mut self, reader: &mut impl BufRead) -> io::Result<()> {
        loop {
            let size = line(reader)?;
            let size = usize::from_str_radix(size.trim(), 16)
                .map_err(|_| invalid("a chunk without a size"))?;
            let start = self.body.len();
            self.body.resize(start + size, 0);
            reader.read_exact(&mut self.body[start..])?;
            if !line(reader)?.is_empty() {
                return Err(invalid("a chunk longer than it says"));
            }
            if size == 0 {
                return Ok(());
            }
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// The causality token, which must be there.
    pub fn token(&self) -> String {
        self.header("x-garage-causality-token")
            .unwrap_or_else(|| panic!("no token: {self}"))
            .to_owned()
    }

    /// The ETag, which must be there.
    pub fn etag(&self) -> String {
        assert_eq!(self.header("x-troupe-etag"), self.header("etag"), "{self}");
        self.header("etag")
            .unwrap_or_else(|| panic!("no ETag: {self}"))
            .to_owned()
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("the body is text")
    }

    /// Returns the body as text, without the request id that an error includes, because that id
    /// differs between retries.
    pub fn repeatable_text(&self) -> String {
        self.text()
            .replace(self.header("x-amz-request-id").unwrap_or_default(), "")
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self}"))
    }

    /// Whether the server closes the connection after this response.
    pub fn is_closing(&self) -> bool {
        self.header("connection")
            .is_some_and(|value| value.eq_ignore_ascii_case("close"))
    }

    /// The response if it has this status, and else its text for a wait's message.
    pub fn with_status(self, status: u16) -> Result<Response, String> {
        if self.status == status {
            Ok(self)
        } else {
            Err(self.to_string())
        }
    }

    /// The value of an integer metric in a response of `/metrics`.
    pub fn metric(&self, name: &str) -> u64 {
        let line = self
            .text()
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|number| number.trim().parse().ok())
            .unwrap_or_else(|| panic!("no {name} among {self}"))
    }

    /// Whether this is a 503 after which nothing was stored. A node on a busy machine may rightly
    /// answer so at any time.
    pub fn is_unapplied(&self) -> bool {
        self.status == 503 && self.header("x-troupe-applied") == Some("no")
    }

    /// Repeats the request of a [`Client`](crate::Client) while its response [is
    /// unapplied](Response::is_unapplied), as the client libraries do, and a call of an
    /// [`Admin`](crate::Admin) while it gets a 503 that allows it. Returns the first other
    /// response, or this one after [`TIMEOUT`].
    pub fn settled(self) -> Response {
        let Some(Repeat(repeat)) = &self.repeat else {
            return self;
        };
        let other = || Some(repeat()).filter(|response| response.repeat.is_none());
        poll(TIMEOUT, Duration::from_millis(20), other).unwrap_or(self)
    }

    /// Asserts the status and returns the response. Unless `status` is 503, a request that was not
    /// applied is first retried with [`Response::settled`].
    #[track_caller]
    pub fn expect(self, status: u16) -> Response {
        let response = if status == 503 { self } else { self.settled() };
        assert_eq!(response.status, status, "{response}");
        response
    }
}

impl std::fmt::Display for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = &self.body[..self.body.len().min(600)];
        write!(
            f,
            "{} {:?} {}",
            self.status,
            self.headers,
            String::from_utf8_lossy(shown)
        )
    }
}

fn line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    reader.take(64 << 10).read_until(b'\n', &mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let line = line
        .strip_suffix(b"\r\n")
        .ok_or_else(|| invalid("a line that does not end"))?;
    String::from_utf8(line.to_vec()).map_err(|_| invalid("a head that is not text"))
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_owned())
}
