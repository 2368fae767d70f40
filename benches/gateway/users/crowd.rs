//! The connections of the other users. One thread sends their requests, which are signed
//! beforehand.

use super::{Results, listing, user, watch};
use crate::response;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;
use troupe_harness::{Client, Request};

/// What a slow reader takes in a second, and its receive buffer.
const SIP_BYTES: usize = 4096;
/// Before a connection that the node has closed is opened again.
const RECONNECT: Duration = Duration::from_millis(500);
/// The start of a response up to its status, as in `HTTP/1.1 200`.
const STATUS_END: usize = 12;

/// What a connection does with its answers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    /// Reads each, and sends the next request at once, round and round.
    Busy,
    /// Reads an event stream.
    Watching,
    /// Reads [`SIP_BYTES`] a second.
    Slow,
    /// Reads only the status.
    Stalled,
}

type Requests = Arc<[Vec<u8>]>;

#[derive(Default)]
pub(super) struct Crowd(Vec<(Habit, Requests)>);

impl Crowd {
    /// Adds connections that all send these requests.
    pub(super) fn with(
        mut self,
        connections: usize,
        habit: Habit,
        user: &Client,
        requests: impl IntoIterator<Item = Request>,
    ) -> Crowd {
        let requests: Requests = requests
            .into_iter()
            .map(|request| user.sign(request).to_bytes())
            .collect();
        self.0
            .extend(std::iter::repeat_n((habit, requests), connections));
        self
    }

    /// One user for each connection of `hostile`. It watches where that one does, and otherwise
    /// writes, reads and lists a small item without a pause.
    pub(super) fn honest_like(hostile: &Crowd, key: &Client) -> Crowd {
        hostile
            .0
            .iter()
            .enumerate()
            .fold(Crowd::default(), |crowd, (number, (habit, _))| {
                let prefix = format!("u/{number}/");
                let user = user(key, &prefix, None);
                if *habit == Habit::Watching {
                    return crowd.with(1, Habit::Watching, &user, [watch(&user, &prefix)]);
                }
                key.put(&prefix, "note", None, "text").expect(204);
                let put = user
                    .put_request(&prefix, "note", None, "text")
                    .with("if-match", "*");
                let get = user.request("GET", Some(&prefix), &[("sort_key", "note")]);
                crowd.with(1, Habit::Busy, &user, [put, get, listing(&user, &prefix)])
            })
    }

    pub(super) fn connections(&self) -> usize {
        self.0.len()
    }

    /// Keeps the connections at work during `measure`. Also returns the statuses that they got.
    pub(super) fn beside<T>(
        &self,
        address: SocketAddr,
        measure: impl FnOnce() -> T,
    ) -> (T, Results) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let statuses = Arc::<Mutex<Results>>::default();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        for (habit, requests) in &self.0 {
            let habit = *habit;
            let requests = Arc::clone(requests);
            let statuses = Arc::clone(&statuses);
            let mut opened = runtime.block_on(connect(address, habit));
            runtime.spawn(async move {
                loop {
                    if let Ok(stream) = opened {
                        let _ = converse(stream, habit, &requests, &statuses).await;
                    }
                    sleep(RECONNECT).await;
                    opened = connect(address, habit).await;
                }
            });
        }
        let thread = std::thread::spawn(move || _ = runtime.block_on(stopped));
        let measured = measure();
        drop(stop);
        thread.join().expect("the connections do not panic");
        (
            measured,
            statuses.lock().expect("they do not panic").clone(),
        )
    }
}

async fn connect(address: SocketAddr, habit: Habit) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    if matches!(habit, Habit::Slow | Habit::Stalled) {
        socket.set_recv_buffer_size(SIP_BYTES as u32)?;
    }
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Returns when the connection has ended.
async fn converse(
    mut stream: TcpStream,
    habit: Habit,
    requests: &[Vec<u8>],
    statuses: &Mutex<Results>,
) -> io::Result<()> {
    let mut answer = Vec::with_capacity(SIP_BYTES);
    for request in requests.iter().cycle() {
        stream.write_all(request).await?;
        answer.resize(STATUS_END, 0);
        stream.read_exact(&mut answer).await?;
        let status = String::from_utf8_lossy(&answer[STATUS_END - 3..]).into_owned();
        *statuses
            .lock()
            .expect("no connection panics")
            .entry(status)
            .or_default() += 1;
        while habit != Habit::Busy || response::http(&answer).is_none() {
            match habit {
                Habit::Busy => {}
                Habit::Watching => answer.clear(),
                Habit::Slow => {
                    answer.clear();
                    sleep(Duration::from_secs(1)).await;
                }
                Habit::Stalled => std::future::pending().await,
            }
            if stream.read_buf(&mut answer).await? == 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}
