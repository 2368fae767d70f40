//! The parameter `stamp`. A subscriber's own write lies beyond its last event id, so the answer
//! brings a stamp that it appends to that id. See `docs/design/history.md`.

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

/// Runs `call`, and stamps its answer if the request asks for that.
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

            // The call has taken effect, so it succeeds even if the replicas are gone by now.
            if let Ok(stamp) = self.replicas.stamp(&self.partition).await {
                let id = self.ids.of_stamp(self.partition.hash, stamp);
                let value = HeaderValue::try_from(id).expect("an id is printable ASCII");
                response.headers_mut().insert(STAMP_HEADER, value);
            }
            Ok(response)
        })
    }
}
