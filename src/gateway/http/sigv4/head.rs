//! The request line and headers that a signature covers, borrowed from the HTTP library that
//! received them.

use super::error::SigV4Error;

/// The method, path, query and headers of a request exactly as received, without decoding or
/// normalisation.
#[derive(Debug, Clone, Copy)]
pub struct RequestHead<'a, H: ?Sized> {
    /// The HTTP method as received, without case conversion.
    pub method: &'a str,
    /// The path before the `?`, still percent-encoded.
    pub raw_path: &'a str,
    /// The query after the `?`, still percent-encoded; empty when there is none.
    pub raw_query: &'a str,
    pub headers: &'a H,
}

impl<'a> RequestHead<'a, actix_web::http::header::HeaderMap> {
    /// Borrows the method, path, query and headers of an actix-web request.
    #[must_use]
    pub fn of(request: &'a actix_web::HttpRequest) -> Self {
        let uri = request.uri();
        Self {
            method: request.method().as_str(),
            raw_path: uri.path(),
            raw_query: uri.query().unwrap_or_default(),
            headers: request.headers(),
        }
    }
}

/// A collection of HTTP headers that can be iterated without allocating.
pub trait HeaderSource {
    /// Calls `visit` with the name and value of each header. Names must be in **lower case**, and
    /// the values of a repeated header must be visited in the order in which they arrived. The HTTP
    /// parser limits the number of headers.
    fn visit<'a>(&'a self, visit: impl FnMut(&'a str, &'a [u8]));
}

impl HeaderSource for actix_web::http::header::HeaderMap {
    fn visit<'a>(&'a self, mut visit: impl FnMut(&'a str, &'a [u8])) {
        for (name, value) in self {
            visit(name.as_str(), value.as_bytes());
        }
    }
}

/// One header, and whether the signature covers it.
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a [u8],
    pub(super) is_signed: bool,
}

/// The number of headers that a typical request stays below. Collecting them takes one allocation.
const TYPICAL_HEADERS_MAX: usize = 16;

/// All headers of a request, with direct references to the authentication headers.
pub(super) struct Headers<'a> {
    pub(super) fields: Vec<Field<'a>>,
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) date: Option<&'a [u8]>,
    pub(super) payload_hash: Option<&'a [u8]>,
    pub(super) session_token: Option<&'a [u8]>,
}

impl<'a> Headers<'a> {
    /// Collects the headers of a request in one pass. Fails if an authentication header or `host`
    /// is repeated, because a proxy and this server could then pick different values. Also fails if
    /// `host` is missing.
    pub(super) fn collect<H: HeaderSource + ?Sized>(source: &'a H) -> Result<Self, SigV4Error> {
        let mut all = Headers {
            fields: Vec::with_capacity(TYPICAL_HEADERS_MAX),
            authorization: None,
            date: None,
            payload_hash: None,
            session_token: None,
        };
        let mut host = None;
        let mut repeated = None;

        source.visit(|name, value| {
            all.fields.push(Field {
                name,
                value,
                is_signed: false,
            });

            let (slot, known) = match name {
                "authorization" => (&mut all.authorization, "authorization"),
                "host" => (&mut host, "host"),
                "x-amz-content-sha256" => (&mut all.payload_hash, "x-amz-content-sha256"),
                "x-amz-date" => (&mut all.date, "x-amz-date"),
                "x-amz-security-token" => (&mut all.session_token, "x-amz-security-token"),
                _ => return,
            };
            if slot.replace(value).is_some() {
                repeated = Some(known);
            }
        });

        match (repeated, host) {
            (Some(name), _) => Err(SigV4Error::RepeatedHeader { name }),
            (None, None) => Err(SigV4Error::MissingHeader { name: "host" }),
            (None, Some(_)) => Ok(all),
        }
    }
}
