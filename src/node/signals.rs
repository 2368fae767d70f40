//! The signals that stop a node.

use super::NodeError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers are installed at startup, so that no signal kills the node before it has closed its
/// store.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub fn listen() -> Result<StopSignals, NodeError> {
        let listen = |kind| signal(kind).map_err(NodeError::Signals);
        let terminate = listen(SignalKind::terminate())?;
        let interrupt = listen(SignalKind::interrupt())?;
        Ok(StopSignals {
            terminate,
            interrupt,
        })
    }

    /// Returns the name of the next signal.
    pub async fn wait(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
