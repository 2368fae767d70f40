//! `DownloadSnapshot`. It has a scope of its own, because a snapshot holds the node's items and all secret keys.

use crate::access::Audience;
use crate::call::AdminCall;
use crate::endpoint::{Endpoint, SuccessResponse};
use crate::error::{AdminError, AdminResult};
use crate::limits::SNAPSHOT_PIECE_BYTES;
use crate::{Admin, SnapshotArchive};
use actix_web::HttpResponse;
use actix_web::body::SizedStream;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use std::io::{self, Read};
use tokio::sync::mpsc;
use troupe_base::blocking;
use troupe_base::clock::wall_now;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post::<()>(
            "DownloadSnapshot",
            download,
            "A snapshot of this node, with all of its items and all secret keys",
        )
        .extension()
        .responds(SuccessResponse::Binary("application/x-tar")),
    ]
}

async fn download(admin: &Admin, call: &AdminCall) -> AdminResult {
    let view = admin.view.clone();
    let archive = blocking::run(move || view.archive_snapshot()).await.map_err(AdminError::Aside)?;
    let SnapshotArchive { bytes, content } = archive.map_err(AdminError::NoSnapshot)?;

    // After any failure the body is shorter than announced, which the caller notices.
    let (sender, mut pieces) = mpsc::channel(1);
    actix_rt::spawn(async move {
        let sent = blocking::run(move || send(content, bytes, &sender)).await;
        if let Err(error) = sent.map_err(io::Error::other).flatten() {
            log::warn!("the download of a snapshot failed: {error}");
        }
    });
    let (admin, name, head) = (admin.clone(), call.endpoint, call.head.clone());
    let pieces = stream::poll_fn(move |cx| pieces.poll_recv(cx))
        .map(move |piece| admin.authorise(name, Audience::Scope, head.headers(), wall_now()).map(|_| piece));
    Ok(HttpResponse::Ok().content_type("application/x-tar").body(SizedStream::new(bytes, pieces)))
}

fn send(mut content: impl Read, mut bytes_left: u64, sender: &mpsc::Sender<Bytes>) -> io::Result<()> {
    loop {
        let mut piece = vec![0; bytes_left.min(SNAPSHOT_PIECE_BYTES) as usize];
        content.read_exact(&mut piece)?;
        bytes_left -= piece.len() as u64;
        let send = || sender.blocking_send(piece.into()).map_err(|_| io::ErrorKind::ConnectionAborted.into());
        if bytes_left == 0 {
            // Release the download slot first: a caller that has the last byte may start the next download at once.
            drop(content);
            return send();
        }
        send()?;
    }
}
