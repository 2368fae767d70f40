//! The two identifiers of an item's version that clients receive: the causality token and the ETag.

use crate::http::json::push_string;
use actix_web::HttpResponseBuilder;
use actix_web::http::StatusCode;
use actix_web::http::header::{ETAG, HeaderName, HeaderValue};
use troupe_base::ids::{ItemKey, PartitionHash, SortKey};
use troupe_causality::{Context, ETag, Item, TokenKey};

/// The header that contains the causality token, in both requests and responses.
pub(crate) const TOKEN_HEADER: HeaderName = HeaderName::from_static("x-garage-causality-token");

/// A response header with a copy of `ETag`. A proxy may rewrite or drop `ETag` itself when it
/// compresses the response.
pub(crate) const ETAG_COPY: HeaderName = HeaderName::from_static("x-troupe-etag");

/// An item's causality token and ETag. A client needs the token to overwrite the item with a plain
/// write, and the ETag for a conditional write.
#[derive(Debug)]
pub struct ItemVersion {
    token: String,
    etag: ETag,
}

impl ItemVersion {
    pub(super) fn of(key: &ItemKey, item: &Item<'_>, tokens: &TokenKey) -> ItemVersion {
        ItemVersion {
            token: tokens.seal_item(key.partition, key.sort_key.as_str(), item),
            etag: item.etag(),
        }
    }

    pub(super) fn seal(
        partition: PartitionHash,
        sort_key: &SortKey,
        context: &Context,
        etag: ETag,
        tokens: &TokenKey,
    ) -> ItemVersion {
        ItemVersion {
            token: tokens.seal_token(partition, sort_key.as_str(), context),
            etag,
        }
    }

    /// Starts a response with the given status and the headers for the causality token and the
    /// ETag.
    pub(crate) fn response(&self, status: StatusCode) -> HttpResponseBuilder {
        let header = |text: &[u8]| HeaderValue::from_bytes(text).expect("both are visible ASCII");
        let mut response = HttpResponseBuilder::new(status);
        response.insert_header((TOKEN_HEADER, header(self.token.as_bytes())));
        let etag = header(&self.etag.to_ascii());
        response
            .insert_header((ETAG, etag.clone()))
            .insert_header((ETAG_COPY, etag));
        response
    }

    /// Appends `"ct":…,"etag":…`.
    pub(super) fn push_fields(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(br#""ct":"#);
        push_string(out, &self.token);
        push_etag(out, self.etag);
    }
}

/// Appends `,"etag":…`. The string includes the tag's quotes, so a client can copy it into a
/// header.
pub(super) fn push_etag(out: &mut Vec<u8>, etag: ETag) {
    out.extend_from_slice(br#","etag":"\"#);
    out.extend_from_slice(&etag.to_ascii()[..17]);
    out.extend_from_slice(br#"\"""#);
}
