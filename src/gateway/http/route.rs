//! Routing: determines the K2V call from a request's method, raw path and query keywords.

use super::query::{PercentError, Query, decode};
use crate::call::Call;
use std::borrow::Cow;

/// The bucket and the optional partition key in a request's path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target<'a> {
    /// The bucket, by name or id.
    pub(crate) bucket: Cow<'a, str>,
    /// The percent-decoded rest of the path after `/<bucket>/`, which may be empty. `None` if no
    /// slash follows the bucket.
    pub partition_key: Option<Cow<'a, str>>,
}

/// The reason why a request's method, path and query match no K2V call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("the path cannot be read: {0}")]
    Path(#[from] PercentError),
    /// The path has no bucket name, or does not begin with a slash.
    #[error("the path names no bucket: use /<bucket> or /<bucket>/<partition key>")]
    NoBucket,
    #[error("the path names no partition: use /<bucket>/<partition key>")]
    NoPartition,
    #[error("the query says both 'search' and 'delete': send one of them")]
    Keywords,
    /// `?take` or `?transact` was used with another keyword, without a partition, or with a method
    /// other than POST.
    #[error(
        "'{0}' needs POST on a partition, and no other keyword: send POST /<bucket>/<partition key>?{0}"
    )]
    PostOnPartition(&'static str),
    /// A POST or SEARCH on a partition has no keyword that selects a call. Batches must be sent to
    /// the bucket.
    #[error(
        "{method} on a partition needs '?poll_range', '?take' or '?transact': send a batch to /<bucket>"
    )]
    BatchOnPartition { method: String },
    /// `?watch` was used with another keyword, with a partition in the path, or with a method other
    /// than GET or POST.
    #[error(
        "'?watch' needs GET or POST /<bucket>, and no other keyword: name partitions in 'partitions'"
    )]
    Watch,
    #[error("'?pipeline' needs POST /<bucket>: each entry names its partition in 'pk'")]
    Pipeline,
    #[error("{method} is not a K2V method: use GET, HEAD, PUT, DELETE, POST or SEARCH")]
    Method { method: String },
}

impl<'a> Target<'a> {
    /// Splits a raw path into bucket and partition key, and percent-decodes both. The path is not
    /// normalised, so `a//b` and `a/../b` are ordinary partition keys.
    pub fn parse(raw_path: &'a str) -> Result<Target<'a>, RouteError> {
        let path = raw_path.strip_prefix('/').ok_or(RouteError::NoBucket)?;
        let (bucket, partition_key) = match path.split_once('/') {
            Some((bucket, partition_key)) => (bucket, Some(decode(partition_key)?)),
            None => (path, None),
        };
        if bucket.is_empty() {
            return Err(RouteError::NoBucket);
        }
        Ok(Target {
            bucket: decode(bucket)?,
            partition_key,
        })
    }
}

/// Determines which K2V call a request makes.
///
/// `/<bucket>/` is treated like `/<bucket>`, because clients that join paths add the slash. But if
/// the query has `sort_key` or `poll_range`, the path is taken to have an empty partition key,
/// which is rejected later.
pub fn route(method: &str, target: &Target<'_>, query: &Query<'_>) -> Result<Call, RouteError> {
    let has_partition = match target.partition_key.as_deref() {
        None => false,
        Some("") => query.sort_key.is_some() || query.has_poll_range,
        Some(_) => true,
    };
    let has_other_keyword = query.has_poll_range || query.has_search || query.has_delete;

    // The order of the arms matters: a misplaced keyword is rejected before the method alone could
    // select a call.
    match (method, has_partition) {
        ("POST", false) if query.has_pipeline => Ok(Call::Pipeline),
        _ if query.has_pipeline => Err(RouteError::Pipeline),
        ("POST", false) if query.has_revoke => Ok(Call::Revoke),
        ("POST", true)
            if query.has_transact && !query.has_take && !query.has_watch && !has_other_keyword =>
        {
            Ok(Call::Transact)
        }
        _ if query.has_transact => Err(RouteError::PostOnPartition("transact")),
        ("POST", true) if query.has_take && !query.has_watch && !has_other_keyword => {
            Ok(Call::Take)
        }
        _ if query.has_take => Err(RouteError::PostOnPartition("take")),
        ("GET" | "POST", false) if query.has_watch && !has_other_keyword => Ok(Call::Watch),
        _ if query.has_watch => Err(RouteError::Watch),
        ("GET" | "HEAD", true) if query.causality_token.is_some() => Ok(Call::PollItem),
        ("GET" | "HEAD", true) => Ok(Call::ReadItem),
        ("GET" | "HEAD", false) => Ok(Call::ReadIndex),
        ("PUT", true) => Ok(Call::InsertItem),
        ("DELETE", true) => Ok(Call::DeleteItem),
        ("POST" | "SEARCH", true) if query.has_poll_range => Ok(Call::PollRange),
        ("POST" | "SEARCH", false) if query.has_poll_range => Err(RouteError::NoPartition),
        ("POST" | "SEARCH", false) if query.has_search && query.has_delete => {
            Err(RouteError::Keywords)
        }
        ("SEARCH", false) if query.has_delete => Err(RouteError::Keywords),
        ("SEARCH", false) => Ok(Call::ReadBatch),
        ("POST", false) if query.has_search => Ok(Call::ReadBatch),
        ("POST", false) if query.has_delete => Ok(Call::DeleteBatch),
        ("POST", false) => Ok(Call::InsertBatch),
        ("PUT" | "DELETE", false) => Err(RouteError::NoPartition),
        ("POST" | "SEARCH", true) => Err(RouteError::BatchOnPartition {
            method: method.to_owned(),
        }),
        _ => Err(RouteError::Method {
            method: method.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(
        clippy::needless_pass_by_value,
        reason = "the expectation is written where it is passed"
    )]
    fn check(request: &str, expected: Result<Call, RouteError>) {
        let (method, uri) = request.split_once(' ').unwrap();
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let call = Target::parse(path).and_then(|target| {
            route(
                method,
                &target,
                &Query::parse(query).expect("the query parses"),
            )
        });
        assert_eq!(call, expected, "{request}");
    }

    #[test]
    fn every_call_has_its_method_path_and_keyword() {
        check("GET /b/pk?sort_key=sk", Ok(Call::ReadItem));
        check("HEAD /b/pk?sort_key=sk", Ok(Call::ReadItem));
        check(
            "GET /b/pk?sort_key=sk&causality_token=ct",
            Ok(Call::PollItem),
        );
        check("GET /b/pk?sort_key=sk&timeout=3", Ok(Call::ReadItem));
        check("PUT /b/pk?sort_key=sk", Ok(Call::InsertItem));
        check("DELETE /b/pk?sort_key=sk", Ok(Call::DeleteItem));
        check("GET /b", Ok(Call::ReadIndex));
        check("GET /b/?prefix=x", Ok(Call::ReadIndex));
        check("GET /b?watch=&prefix=x", Ok(Call::Watch));
        check("POST /b?watch", Ok(Call::Watch));
        check("POST /b/pk?transact", Ok(Call::Transact));
        check("POST /b?revoke", Ok(Call::Revoke));
        check("POST /b?pipeline", Ok(Call::Pipeline));
        check("POST /b", Ok(Call::InsertBatch));
        check("SEARCH /b", Ok(Call::ReadBatch));
        check("POST /b?search", Ok(Call::ReadBatch));
        check("POST /b?search=", Ok(Call::ReadBatch));
        check("POST /b?delete", Ok(Call::DeleteBatch));
        check("SEARCH /b/pk?poll_range", Ok(Call::PollRange));
        check("POST /b/pk?poll_range=", Ok(Call::PollRange));
    }

    #[test]
    fn what_is_no_call_is_refused() {
        check("GET /", Err(RouteError::NoBucket));
        check("GET //pk?sort_key=sk", Err(RouteError::NoBucket));
        check(
            "PATCH /b/pk",
            Err(RouteError::Method {
                method: "PATCH".to_owned(),
            }),
        );
        check(
            "get /b/pk",
            Err(RouteError::Method {
                method: "get".to_owned(),
            }),
        );
        check(
            "POST /b/pk",
            Err(RouteError::BatchOnPartition {
                method: "POST".to_owned(),
            }),
        );
        check(
            "SEARCH /b/pk",
            Err(RouteError::BatchOnPartition {
                method: "SEARCH".to_owned(),
            }),
        );
        check("HEAD /b?watch", Err(RouteError::Watch));
        check("POST /b?watch&delete", Err(RouteError::Watch));
        check("GET /b/pk?watch", Err(RouteError::Watch));
        check(
            "PUT /b/pk?transact",
            Err(RouteError::PostOnPartition("transact")),
        );
        check(
            "POST /b/pk?transact&take",
            Err(RouteError::PostOnPartition("transact")),
        );
        check("POST /b/pk?pipeline", Err(RouteError::Pipeline));
        check("PUT /b", Err(RouteError::NoPartition));
        check("SEARCH /b?poll_range", Err(RouteError::NoPartition));
        check("POST /b?search&delete", Err(RouteError::Keywords));
        check("SEARCH /b?delete", Err(RouteError::Keywords));
    }

    #[test]
    fn an_item_of_the_empty_partition_key_is_not_taken_for_the_index() {
        check("GET /b/?sort_key=sk", Ok(Call::ReadItem));
    }

    #[test]
    fn the_partition_key_is_everything_after_the_buckets_slash() {
        let check = |path, partition_key: &str| {
            let target = Target::parse(path).unwrap();
            assert_eq!(target.bucket, "b");
            assert_eq!(
                target.partition_key.as_deref(),
                Some(partition_key),
                "{path}"
            );
        };
        check("/b/a//b", "a//b");
        check("/b/a/../b", "a/../b");
        check("/b//", "/");
        check("/b/%2F", "/");
        check("/b/./", "./");
        check("/b/%C3%A9+%20", "é+ ");
        assert_eq!(
            Target::parse("/b/%ff"),
            Err(RouteError::Path(PercentError::Utf8))
        );
    }
}
