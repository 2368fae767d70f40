//! An in-memory HTTP/2 connection.

use actix_http::Request;
use actix_server::ServerBuilder;
use actix_service::ServiceFactory;
use actix_web::{App, HttpRequest, HttpResponse, web};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use troupe_base::tenant::Tenant;
use troupe_gateway::edge::http2::{WorkerServices, serve};
use troupe_gateway::edge::limits::CLIENT_SILENCE;
use troupe_gateway::edge::{Capacity, Purpose, Registry, Stream, claim, requests};

/// Small enough that short inputs reach the share limits and shedding.
const SLOTS: usize = 4;

/// Small enough that frames arrive in parts and writes have to wait.
const PIPE_BYTES: usize = 32;

/// Serves a client that sends the preface and `frames`, and hangs up. Returns what the client
/// received.
///
/// # Panics
/// If the connection or one of its slots outlives the client.
pub(crate) fn serve_frames(frames: &[u8]) -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let capacity = Capacity::new(SLOTS);
        let registry = Registry::start(Arc::clone(&capacity), None);
        let link = registry
            .admit(Instant::now(), None)
            .expect("all slots are free");
        let app = requests(App::new().default_service(web::to(answer)))
            .new_service(())
            .await
            .expect("an application");
        let builder = ServerBuilder::new();
        let services = WorkerServices {
            app,
            check_expect: |_: &Request| Ok(()),
            stopping: builder.graceful_shutdown_signal(),
            registry,
        };
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let (mut reader, mut writer) = tokio::io::split(client);
        let send = async {
            writer
                .write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frames].concat())
                .await?;
            writer.shutdown().await
        };
        let served = tokio::time::timeout(
            CLIENT_SILENCE,
            serve(
                Stream::new(server, link, services.stopping.clone()),
                Rc::new(services),
            ),
        );
        let mut received = Vec::new();
        let (served, ..) = tokio::join!(served, send, reader.read_to_end(&mut received));
        assert!(served.is_ok(), "the connection outlives its client");
        assert!(!capacity.is_in_use(), "a slot was not released");
        received
    })
}

/// `/poll` waits for ever, `/call` and `/open` echo their bodies, and other paths are refused.
async fn answer(request: HttpRequest, body: web::Payload) -> HttpResponse {
    match request.path() {
        "/poll" if claim(&request, Tenant::of_key([1; 12]), Purpose::Poll).is_ok() => {
            std::future::pending().await
        }
        "/call" if claim(&request, Tenant::of_key([1; 12]), Purpose::Call).is_ok() => {
            HttpResponse::Ok().streaming(body)
        }
        "/open" => HttpResponse::Ok().streaming(body),
        _ => HttpResponse::Forbidden().body("refused"),
    }
}
