//! The baseline: an actix-web server that only sends responses and does no other work.

use crate::server::{Server, TIME_LIMIT};
use actix_web::web::{Bytes, Payload};
use actix_web::{App, HttpRequest, HttpResponse, HttpServer};
use futures_util::StreamExt;
use std::path::Path;
use std::process::Command;
use troupe_harness::{Process, wait_within};

/// Starts this binary again as the bare server, with as many workers as the node has.
pub(crate) fn start(folder: &Path) -> Server {
    let port_file = folder.join("bare-port");
    let binary = std::env::current_exe().expect("this binary has a path");
    let process = Process::spawn(Command::new(binary).arg("--bare-server").arg(&port_file));
    let address = wait_within(TIME_LIMIT, "the bare server listens", || {
        std::fs::read_to_string(&port_file).map_err(|error| error.to_string())
    });
    Server::of(
        address.parse().expect("the file holds an address"),
        vec![process],
    )
}

/// Serves until it is killed; writes its address to `port_file` once it listens.
pub(crate) fn serve(port_file: &Path) {
    actix_web::rt::System::new().block_on(async {
        let server = HttpServer::new(|| App::new().default_service(actix_web::web::to(answer)))
            .workers(std::thread::available_parallelism().map_or(1, usize::from))
            .bind("127.0.0.1:0")
            .expect("a free port");
        let address = server.addrs()[0].to_string();
        let written = port_file.with_extension("new");
        std::fs::write(&written, address).expect("the address can be written");
        std::fs::rename(&written, port_file).expect("the address can be published");
        server.run().await.expect("the bare server runs");
    });
}

/// The bytes that the node would answer: 256 for a read, 100 items for a range, none for a write.
async fn answer(request: HttpRequest, mut body: Payload) -> HttpResponse {
    while let Some(chunk) = body.next().await {
        chunk.expect("the load generator sends whole bodies");
    }
    let token = (
        "x-garage-causality-token",
        "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
    );
    let etag = ("etag", "\"0123456789abcdef\"");
    match request.method().as_str() {
        "GET" => HttpResponse::Ok()
            .insert_header(token)
            .insert_header(etag)
            .content_type("application/octet-stream")
            .body(Bytes::from_static(&[b'v'; 256])),
        "SEARCH" => HttpResponse::Ok()
            .content_type("application/json")
            .body(Bytes::from_static(&[b'r'; 41_500])),
        "PUT" => HttpResponse::NoContent()
            .insert_header(token)
            .insert_header(etag)
            .finish(),
        _ => HttpResponse::NoContent().finish(),
    }
}
