//! A TCP relay that stands for a phone's network.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::TIMEOUT;

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    is_down: bool,
    accepted: usize,
    /// The connections with a number up to this one stay open, but carry nothing.
    silent_up_to: usize,
}

impl Relay {
    pub(crate) async fn to(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self {
            address: listener.local_addr().unwrap(),
            state: watch::Sender::default(),
        };
        let state = relay.state.clone();
        tokio::spawn(async move {
            while let Ok((device, _)) = listener.accept().await {
                state.send_modify(|state| state.accepted += 1);
                let now = *state.borrow();
                if !now.is_down {
                    tokio::spawn(carry(device, node, now.accepted, state.subscribe()));
                }
            }
        });
        relay
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets whether new connections are closed at once.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.state.send_modify(|state| state.is_down = is_down);
    }

    /// Silences the open connections, as moving to another network does.
    pub(crate) fn silence(&self) {
        self.state
            .send_modify(|state| state.silent_up_to = state.accepted);
    }

    pub(crate) fn accepted(&self) -> usize {
        self.state.borrow().accepted
    }

    pub(crate) async fn until_more_than(&self, count: usize) {
        let mut state = self.state.subscribe();
        let waiting = state.wait_for(|state| state.accepted > count);
        tokio::time::timeout(TIMEOUT, waiting)
            .await
            .unwrap()
            .unwrap();
    }
}

async fn carry(
    mut device: TcpStream,
    node: SocketAddr,
    number: usize,
    mut state: watch::Receiver<State>,
) {
    let mut node = TcpStream::connect(node).await.unwrap();
    let silenced = async { drop(state.wait_for(|state| state.silent_up_to >= number).await) };
    tokio::select! {
        biased;
        () = silenced => {}
        _ = copy_bidirectional(&mut device, &mut node) => return,
    }
    std::future::pending::<()>().await;
}
