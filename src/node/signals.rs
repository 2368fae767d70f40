//! The signals that stop a node.

use super::NodeError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listeners for SIGTERM and SIGINT. They are installed at startup, so that neither signal kills
/// the node before it has closed its store.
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

    /// Waits for the next SIGTERM or SIGINT, and returns the signal's name.
    pub async fn wait(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
