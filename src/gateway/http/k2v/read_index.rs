//! ReadIndex: lists the partitions of a bucket with their counters, merged from the replicas in key
//! order.

use super::listing::{Listing, push_bounds, push_tail};
use super::pages::{PageEnd, Pages, json_response};
use super::receipt_counts::without_receipts;
use super::service::{Admitted, CallResult, Service};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_number, push_optional_number, push_string};
use crate::http::limits::SIDE_BY_SIDE_MAX;
use crate::http::query::Query;
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;
use troupe_quorum::index::{IndexEntry, IndexPages};
use troupe_quorum::page::{PageBudget, PageLimits};
use troupe_store::partition::PartitionCounters;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    request.count(None);
    let listing = parse_read_index(&request.query)?;
    let with_receipts = truth_value("receipts", request.query.receipts.as_deref())?;
    let index = service.replicas.index(
        request.grant.bucket(),
        request.grant.partition_range(&listing)?,
        listing.limit,
    );
    let pages = ReadIndexPages {
        head: Some(listing),
        index,
        replicas: service.replicas.clone(),
        grant: request.grant.clone(),
        with_receipts: with_receipts.unwrap_or(true),
        unwritten: Vec::new(),
        is_at_end: false,
        next_start: None,
        has_rows: false,
    };
    CallResult::later(json_response(pages, service.response_budget(request)))
}

/// Parses the listing parameters of a ReadIndex request from the query string.
pub fn parse_read_index(query: &Query<'_>) -> Result<Listing, ApiError> {
    let limit = match query.limit.as_deref() {
        None => None,
        Some(limit) => Some(non_negative(limit).ok_or(ApiError::Parameter {
            name: "limit",
            rule: "must be a whole number that is not negative",
        })?),
    };
    let reverse = truth_value("reverse", query.reverse.as_deref())?.unwrap_or(false);

    Ok(Listing {
        prefix: query.prefix.as_deref().map(str::to_owned),
        start: query.start.as_deref().map(str::to_owned),
        end: query.end.as_deref().map(str::to_owned),
        limit,
        reverse,
    })
}

/// Parses the query parameter `name`, which must be `true` or `false` if it is given.
fn truth_value(name: &'static str, text: Option<&str>) -> Result<Option<bool>, ApiError> {
    let parsed = text.map(str::parse).transpose();
    parsed.map_err(|_| ApiError::Parameter {
        name,
        rule: "must be true or false",
    })
}

/// Parses a string of decimal digits. Returns `None` if it contains any other character, including
/// a sign, or if the number overflows.
fn non_negative(digits: &str) -> Option<u64> {
    digits
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

/// Generates the ReadIndex response body, page by page.
struct ReadIndexPages {
    /// The request's parameters, which the first page echoes. `None` after the first page.
    head: Option<Listing>,
    index: IndexPages,
    replicas: Replicas,
    grant: Grant,
    /// Whether the counters include the receipts of local copies.
    with_receipts: bool,
    /// The rows that were read from the index, but are not in the response yet. They are kept here
    /// because a page is resumed after [`ReadError::TooLarge`].
    unwritten: Vec<(String, PartitionCounters)>,
    /// Whether the index has no rows beyond `unwritten`.
    is_at_end: bool,
    next_start: Option<String>,
    has_rows: bool,
}

impl ReadIndexPages {
    /// Returns the next rows of the response. The list can be empty although more rows follow.
    async fn next_rows(
        &mut self,
        item_bytes_max: usize,
    ) -> Result<Vec<(String, PartitionCounters)>, ReadError> {
        while !self.is_at_end && self.unwritten.len() < SIDE_BY_SIDE_MAX {
            match self.index.next().await? {
                IndexEntry::Partition(key, counters, _) => self.unwritten.push((key, counters)),
                IndexEntry::End(next_start) => {
                    self.next_start = next_start;
                    self.is_at_end = true;
                }
            }
        }

        if !self.with_receipts {
            let partition = |key: &str| self.grant.partition(key).ok();
            self.unwritten =
                without_receipts(&self.replicas, partition, &self.unwritten, item_bytes_max)
                    .await?;
        }
        Ok(std::mem::take(&mut self.unwritten))
    }
}

impl Pages for ReadIndexPages {
    async fn next_page(
        &mut self,
        out: &mut Vec<u8>,
        item_bytes_max: usize,
    ) -> Result<PageEnd, ReadError> {
        if let Some(listing) = self.head.take() {
            push_head(out, &listing);
        }
        let mut budget = PageBudget::new(PageLimits::default());
        while !budget.is_spent() {
            for (key, counters) in self.next_rows(item_bytes_max).await? {
                if std::mem::replace(&mut self.has_rows, true) {
                    out.push(b',');
                }
                budget.take(key.len());
                push_row(out, &key, counters);
            }
            if self.is_at_end {
                push_tail(out, self.next_start.as_deref());
                return Ok(PageEnd::Last);
            }
        }
        Ok(PageEnd::More)
    }
}

fn push_head(out: &mut Vec<u8>, listing: &Listing) {
    out.push(b'{');
    push_bounds(out, listing);
    out.extend_from_slice(br#","limit":"#);
    push_optional_number(out, listing.limit);
    out.extend_from_slice(br#","reverse":"#);
    push_bool(out, listing.reverse);
    out.extend_from_slice(br#","partitionKeys":["#);
}

fn push_row(out: &mut Vec<u8>, key: &str, counters: PartitionCounters) {
    out.extend_from_slice(br#"{"pk":"#);
    push_string(out, key);
    for (name, count) in [
        (&br#","entries":"#[..], counters.entries),
        (br#","conflicts":"#, counters.conflicts),
        (br#","values":"#, counters.values),
        (br#","bytes":"#, counters.bytes),
    ] {
        out.extend_from_slice(name);
        push_number(out, count);
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expected: Result<(Option<u64>, bool), &str>) {
        let query = Query::parse(query).unwrap();
        let parsed = parse_read_index(&query).map(|listing| (listing.limit, listing.reverse));
        assert_eq!(
            parsed.map_err(|error| error.to_string()),
            expected.map_err(str::to_owned)
        );
    }

    #[test]
    fn limit_is_digits_and_reverse_a_truth_value() {
        const LIMIT: &str =
            "the query parameter 'limit' must be a whole number that is not negative";
        const REVERSE: &str = "the query parameter 'reverse' must be true or false";
        check("", Ok((None, false)));
        check("limit=0&reverse=true", Ok((Some(0), true)));
        check("limit=18446744073709551615", Ok((Some(u64::MAX), false)));
        check("limit=18446744073709551616", Err(LIMIT));
        for limit in ["", "-1", "%2B1", "1.0", "1e3", "%201", "٣"] {
            check(&format!("limit={limit}"), Err(LIMIT));
        }
        for reverse in ["", "1", "True", "yes"] {
            check(&format!("reverse={reverse}"), Err(REVERSE));
        }
    }
}
