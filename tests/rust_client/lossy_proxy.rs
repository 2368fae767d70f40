//! A proxy in front of one node, which loses the answers to chosen writes, repeats or refuses them, and changes
//! headers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, JoinSet};

/// What happens to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Pass,
    /// The node gets the write, and the connection is closed when it answers.
    LoseAnswer,
    /// The node does not get the write, and the client is told so with a 503.
    RefuseUnapplied,
    /// The node's answer is lost, and the proxy repeats the write.
    LoseAnswerAndRepeat,
    /// The node does not get the write, and the client is told that it is an hour earlier.
    RefuseForItsTime,
    /// The node does not get the write, and the client gets a 403.
    Deny,
    /// The node does not get the write, and the client is told to wait for a second.
    SlowDown,
    /// The same for an hour.
    SlowDownForLong,
    /// The node gets the write, and the client gets a 200 that is not JSON.
    GarbleAnswer,
}

/// Changes a line of the head of an answer, or drops it.
pub(crate) type Rewrite = fn(&str) -> Option<String>;

impl Fate {
    /// The answer that the proxy gives instead of the node.
    fn refusal(self) -> Option<String> {
        let (head, body) = match self {
            Self::RefuseUnapplied => ("503 Service Unavailable\r\nx-troupe-applied: no", String::new()),
            Self::Deny => ("403 Forbidden", String::new()),
            Self::SlowDown => ("429 Too Many Requests\r\nretry-after: 1", String::new()),
            Self::SlowDownForLong => ("429 Too Many Requests\r\nretry-after: 3600", String::new()),
            Self::RefuseForItsTime => {
                let time = UNIX_EPOCH.elapsed().unwrap().as_secs() - 3600;
                ("403 Forbidden", format!(r#"{{"code":"RequestTimeTooSkewed","serverTime":{time}}}"#))
            }
            Self::Pass | Self::LoseAnswer | Self::LoseAnswerAndRepeat | Self::GarbleAnswer => return None,
        };
        Some(format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
    }
}

/// A running proxy for HTTP/1.1. It stops when it is dropped.
pub(crate) struct LossyProxy {
    pub(crate) endpoint: String,
    writes: Arc<AtomicUsize>,
    connections: Arc<Mutex<JoinSet<std::io::Result<()>>>>,
    task: JoinHandle<()>,
}

impl LossyProxy {
    /// `fate` gets the number of each write, counted from 0.
    pub(crate) async fn start(node: SocketAddr, fate: fn(usize) -> Fate) -> Self {
        Self::start_rewriting(node, fate, |line| Some(line.to_owned())).await
    }

    pub(crate) async fn start_rewriting(node: SocketAddr, fate: fn(usize) -> Fate, rewrite: Rewrite) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let writes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&writes);
        let connections = Arc::new(Mutex::new(JoinSet::new()));
        let relays = Arc::clone(&connections);
        let task = tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let counter = Arc::clone(&counter);
                let next_fate = move || fate(counter.fetch_add(1, Ordering::Relaxed));
                relays.lock().await.spawn(relay(client, node, next_fate, rewrite));
            }
        });
        Self { endpoint, writes, connections, task }
    }

    /// Closes the connections that are open.
    pub(crate) async fn cut(&self) {
        self.connections.lock().await.shutdown().await;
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
async fn relay(
    mut client: TcpStream,
    address: SocketAddr,
    next_fate: impl Fn() -> Fate,
    rewrite: Rewrite,
) -> std::io::Result<()> {
    let mut node = TcpStream::connect(address).await?;
    client.set_nodelay(true).and(node.set_nodelay(true))?;
    let mut request = vec![0; 65_536];
    let mut answer = vec![0; 65_536];
    let mut fate = Fate::Pass;
    let mut to_repeat = Vec::new();
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let chunk = &request[..length?];
                if is_write(chunk) {
                    fate = next_fate();
                }
                if fate == Fate::LoseAnswerAndRepeat {
                    to_repeat.extend_from_slice(chunk);
                }
                match fate.refusal() {
                    _ if chunk.is_empty() => return Ok(()),
                    Some(refusal) if is_write(chunk) => client.write_all(refusal.as_bytes()).await?,
                    Some(_) => {}
                    None => node.write_all(chunk).await?,
                }
            }
            length = node.read(&mut answer) => {
                let chunk = &answer[..length?];
                if chunk.is_empty() || fate == Fate::LoseAnswer {
                    return Ok(());
                }
                if fate == Fate::GarbleAnswer {
                    return client.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n<html>").await;
                }
                if fate == Fate::LoseAnswerAndRepeat {
                    node = TcpStream::connect(address).await?;
                    fate = Fate::Pass;
                    node.write_all(&std::mem::take(&mut to_repeat)).await?;
                } else {
                    client.write_all(&rewritten(chunk, rewrite)).await?;
                }
            }
        }
    }
}

fn rewritten(chunk: &[u8], rewrite: Rewrite) -> Vec<u8> {
    let end = memchr::memmem::find(chunk, b"\r\n\r\n").filter(|_| chunk.starts_with(b"HTTP/1.1 "));
    let Some((head, rest)) = end.map(|end| chunk.split_at(end)) else { return chunk.to_vec() };
    let lines: Vec<String> = String::from_utf8_lossy(head).lines().filter_map(rewrite).collect();
    [lines.join("\r\n").as_bytes(), rest].concat()
}

fn is_write(chunk: &[u8]) -> bool {
    let line = String::from_utf8_lossy(chunk.split(|&byte| byte == b'\r').next().unwrap_or_default());
    let is_query = ["?search", "?poll_range", "?watch"].iter().any(|keyword| line.contains(keyword));
    ["PUT /", "DELETE /", "POST /"].iter().any(|start| line.starts_with(start)) && !is_query
}
