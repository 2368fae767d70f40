use crate::cli::client::{Client, ClientError};
use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use troupe_backup::{BackupError, BackupRequest, ClusterAccess};

/// Sends the requests of a backup or a restore to one call of the admin API.
pub(super) struct NodeAccess {
    client: Client,
    call: &'static str,
}

impl NodeAccess {
    /// Fails at once if the node cannot be reached. Later requests wait for a node that restarts.
    pub(super) async fn connect(client: Client, call: &'static str) -> Result<NodeAccess, ClientError> {
        client.connect().await?;
        Ok(NodeAccess { client, call })
    }

    async fn send(&self, request: &BackupRequest) -> Result<Vec<u8>, ClientError> {
        let answer = self.client.send(Method::POST, self.call, &[], request.encode().into()).await?;
        Ok(answer.collect().await?.to_bytes().into())
    }
}

impl ClusterAccess for NodeAccess {
    fn call<'a>(&'a self, request: &'a BackupRequest) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async {
            self.send(request).await.map_err(|error| match error {
                ClientError::Refused { status, .. } | ClientError::UnexpectedResponse { status }
                    if !status.is_server_error() && status != StatusCode::REQUEST_TIMEOUT =>
                {
                    BackupError::Refused(error.to_string())
                }
                ClientError::NotHttp => BackupError::Refused(error.to_string()),
                _ => BackupError::Unavailable(error.to_string()),
            })
        })
    }
}
