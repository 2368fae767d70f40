//! Notifications to the service manager, in systemd's datagram protocol, `sd_notify(3)`.

use std::env;
use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The notification socket of a service manager.
#[derive(Debug)]
pub(crate) struct Notify {
    socket: UnixDatagram,
    manager: SocketAddr,
    /// The manager's watchdog timeout, if it has one.
    pub(super) watchdog: Option<Duration>,
}

impl Notify {
    /// Connects to the manager that the environment names. If that fails, the node logs a warning and runs without it.
    pub(crate) fn from_environment() -> Option<Notify> {
        let path = env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())?;
        match Notify::at(&path, watchdog()) {
            Ok(notify) => Some(notify),
            Err(error) => {
                log::warn!("cannot connect to the service manager at {}: {error}", path.display());
                None
            }
        }
    }

    pub(super) fn at(path: &OsString, watchdog: Option<Duration>) -> io::Result<Notify> {
        let manager = match path.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A slow manager must not block the node. The next ping follows anyway.
        socket.set_nonblocking(true)?;
        Ok(Notify { socket, manager, watchdog })
    }

    /// Reports that the node is serving.
    pub(super) fn ready(&self) {
        self.send("READY=1\nSTATUS=serving");
    }

    /// Reports that the node is shutting down.
    pub(crate) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=finishing what is in progress");
    }

    /// Reports that every thread makes progress.
    pub(super) fn ping(&self) {
        self.send("WATCHDOG=1");
    }

    fn send(&self, what: &str) {
        if let Err(error) = self.socket.send_to_addr(what.as_bytes(), &self.manager) {
            log::warn!("cannot send {what:?} to the service manager: {error}");
        }
    }
}

/// The watchdog timeout, if it applies to this process.
fn watchdog() -> Option<Duration> {
    let number = |name| env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    if env::var_os("WATCHDOG_PID").is_some() && number("WATCHDOG_PID") != Some(std::process::id().into()) {
        return None;
    }
    number("WATCHDOG_USEC").filter(|micros| *micros > 0).map(Duration::from_micros)
}
