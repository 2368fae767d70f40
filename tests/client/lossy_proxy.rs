//! A proxy in front of one node, which loses the answers to chosen writes or refuses them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// What happens to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Pass,
    /// The node gets the write, and the connection is closed when it answers.
    LoseAnswer,
    /// The node does not get the write, and the client is told so with a 503.
    RefuseUnapplied,
}

const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nx-troupe-applied: no\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// A running proxy for HTTP/1.1. It stops when it is dropped.
pub(crate) struct LossyProxy {
    pub(crate) endpoint: String,
    writes: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl LossyProxy {
    /// `fate` gets the number of each write, counted from 0.
    pub(crate) async fn start(node: SocketAddr, fate: fn(usize) -> Fate) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let writes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&writes);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let counter = Arc::clone(&counter);
                connections.spawn(relay(client, node, move || fate(counter.fetch_add(1, Ordering::Relaxed))));
            }
        });
        Self { endpoint, writes, task }
    }

    /// How many writes have arrived.
    pub(crate) fn writes(&self) -> usize {
        self.writes.load(Ordering::Relaxed)
    }
}

impl Drop for LossyProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The client sends a request only after the last answer, so a request begins at the start of a chunk.
async fn relay(mut client: TcpStream, node: SocketAddr, next_fate: impl Fn() -> Fate) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true).and(node.set_nodelay(true))?;
    let (mut request, mut answer, mut fate) = (vec![0; 65_536], vec![0; 65_536], Fate::Pass);
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let chunk = &request[..length?];
                if is_write(chunk) {
                    fate = next_fate();
                }
                match fate {
                    _ if chunk.is_empty() => return Ok(()),
                    Fate::RefuseUnapplied if is_write(chunk) => client.write_all(REFUSAL).await?,
                    Fate::RefuseUnapplied => {}
                    Fate::Pass | Fate::LoseAnswer => node.write_all(chunk).await?,
                }
            }
            length = node.read(&mut answer) => {
                let chunk = &answer[..length?];
                if chunk.is_empty() || fate == Fate::LoseAnswer {
                    return Ok(());
                }
                client.write_all(chunk).await?;
            }
        }
    }
}

fn is_write(chunk: &[u8]) -> bool {
    let line = String::from_utf8_lossy(chunk.split(|&byte| byte == b'\r').next().unwrap_or_default());
    let is_query = line.contains("?search") || line.contains("?poll_range");
    ["PUT /", "DELETE /", "POST /"].iter().any(|start| line.starts_with(start)) && !is_query
}
