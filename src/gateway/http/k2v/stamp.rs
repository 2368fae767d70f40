//! Implements the `stamp` query parameter of writes. A watching client's last event id does not
//! cover its own write yet, so the response includes a history stamp, which the client appends to
//! that id. The stamp lets the cluster detect later that the write was lost in a rollback. See
//! `actors/polls/design/commit-history.md`.

use super::service::{Admitted, CallResult, Service};
use super::watch::ListEventIds;
use crate::http::error::ApiError;
use actix_web::HttpResponse;
use actix_web::http::header::{HeaderName, HeaderValue};
use futures_util::future::LocalBoxFuture;
use troupe_base::ids::Partition;
use troupe_data_plane::Replicas;

const STAMP_HEADER: HeaderName = HeaderName::from_static("x-troupe-stamp");

type Answer = LocalBoxFuture<'static, Result<HttpResponse, ApiError>>;

struct Stamper {
    replicas: Replicas,
    ids: ListEventIds,
    partition: Partition,
}

/// Runs `call`. If the request has the `stamp` parameter, adds a history stamp for the partition
/// that it names to the response, in the `x-troupe-stamp` header.
pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
    call: impl Future<Output = Result<CallResult, ApiError>>,
) -> Result<CallResult, ApiError> {
    let Some(key) = &request.query.stamp else {
        return call.await;
    };
    let stamper = Stamper {
        replicas: service.replicas.clone(),
        ids: ListEventIds::new(request.control.token_key.clone(), request.grant.bucket()),
        partition: request.grant.partition(key)?,
    };

    Ok(match call.await? {
        CallResult::Now(response) => {
            CallResult::Later(stamper.after(Box::pin(async { Ok(response) })))
        }
        CallResult::Later(answer) => CallResult::Later(stamper.after(answer)),
        CallResult::Revised {
            grant,
            is_poll,
            answer,
        } => CallResult::Revised {
            grant,
            is_poll,
            answer: stamper.after(answer),
        },
    })
}

impl Stamper {
    fn after(self, answer: Answer) -> Answer {
        Box::pin(async move {
            let mut response = answer.await?;

            // The call has already taken effect, so return success without a stamp if the replicas
            // are now unreachable.
            if let Ok(stamp) = self.replicas.stamp(&self.partition).await {
                let id = self.ids.of_stamp(self.partition.hash, stamp);
                let value = HeaderValue::try_from(id).expect("an id is printable ASCII");
                response.headers_mut().insert(STAMP_HEADER, value);
            }
            Ok(response)
        })
    }
}
