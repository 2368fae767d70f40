//! Finds the end of a response, with as little parsing as possible.

use memchr::memmem;

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Http,
    /// Redis' protocol.
    Resp,
    /// Troupe's Pipeline call, with this many entries.
    HttpPipeline {
        calls: usize,
    },
    /// This many of Redis' commands in one write.
    RespPipeline {
        calls: usize,
    },
    /// A request and its reply in the protocol of NATS.
    Nats,
    /// The calls of a load are spread over this many TCP connections.
    Grpc {
        channels: usize,
    },
}

pub(crate) struct Response<'b> {
    /// HTTP's status line and headers, the first line of RESP, or all before the payload of a
    /// message of NATS. Empty for gRPC.
    pub(crate) head: &'b str,
    /// A chunked body includes its framing.
    pub(crate) body: &'b [u8],
    pub(crate) is_success: bool,
}

/// The value of a header. `name` is in lower case.
pub(crate) fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines().find_map(|line| {
        let (start, rest) = line.split_at_checked(name.len())?;
        rest.strip_prefix(": ")
            .filter(|_| start.eq_ignore_ascii_case(name))
    })
}

/// `None` until `bytes` hold the whole response.
pub(crate) fn http(bytes: &[u8]) -> Option<Response<'_>> {
    let (head, body) = split_after(bytes, b"\r\n\r\n")?;
    let is_success = head.starts_with("HTTP/1.1 20");
    let is_whole = head.starts_with("HTTP/1.1 204")
        || match header(head, "content-length") {
            Some(length) => {
                body.len() >= length.parse::<usize>().expect("content-length is a number")
            }
            // The chunks are JSON, which has no empty line.
            None => header(head, "transfer-encoding").is_none() || body.ends_with(b"\r\n\r\n"),
        };
    is_whole.then_some(Response {
        head,
        body,
        is_success,
    })
}

/// `None` until `bytes` hold the whole response.
pub(crate) fn resp(bytes: &[u8]) -> Option<Response<'_>> {
    after_value(bytes)?;
    let (head, body) = split_after(bytes, b"\r\n")?;
    Some(Response {
        head,
        body,
        is_success: is_resp_success(bytes),
    })
}

/// `None` until `bytes` hold a whole message. The server's greeting or a ping may precede it.
pub(crate) fn nats(bytes: &[u8]) -> Option<Response<'_>> {
    let start = memmem::find(bytes, b"MSG _INBOX.")?;
    let (line, rest) = split_after(&bytes[start..], b"\r\n")?;
    let length = line.trim_end().rsplit(' ').next()?;
    let length: usize = length.parse().expect("the line ends with a length");
    let (head, body) = bytes.split_at(bytes.len() - rest.len());

    // A status, such as 404, is only sent for a failure.
    let is_success = !body.starts_with(b"NATS/1.0 ") && memmem::find(body, b"\"error\":").is_none();
    (body.len() >= length + 2).then(|| Response {
        head: std::str::from_utf8(head).expect("a head is text"),
        body,
        is_success,
    })
}

/// Like [`http`]. A pipeline is a success only if each of its entries is.
pub(crate) fn http_pipeline(bytes: &[u8], calls: usize) -> Option<Response<'_>> {
    let mut response = http(bytes)?;
    response.is_success &= memmem::find_iter(response.body, br#""status":200"#).count() == calls;
    Some(response)
}

/// Like [`resp`], for the answers to several commands. It is a success only if each of them is.
pub(crate) fn resp_pipeline(bytes: &[u8], calls: usize) -> Option<Response<'_>> {
    let mut response = resp(bytes)?;
    let mut rest = bytes;
    for _ in 0..calls {
        response.is_success &= is_resp_success(rest);
        rest = after_value(rest)?;
    }
    Some(response)
}

/// `$-1` is the answer to a read of a missing key, and to a refused `SET NX`.
fn is_resp_success(value: &[u8]) -> bool {
    !value.starts_with(b"-") && !value.starts_with(b"$-1")
}

/// The bytes after the first RESP value.
fn after_value(bytes: &[u8]) -> Option<&[u8]> {
    let (line, rest) = split_after(bytes, b"\r\n")?;
    let (kind, count) = line.trim_end().split_at(1);
    match (kind, count.parse::<usize>()) {
        ("$", Ok(length)) => rest.get(length + 2..),
        ("*", Ok(values)) => (0..values).try_fold(rest, |rest, _| after_value(rest)),
        _ => Some(rest),
    }
}

fn split_after<'b>(bytes: &'b [u8], end: &[u8]) -> Option<(&'b str, &'b [u8])> {
    let (text, rest) = bytes.split_at(memmem::find(bytes, end)? + end.len());
    Some((std::str::from_utf8(text).expect("a head is text"), rest))
}
