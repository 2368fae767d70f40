//! Host name lookups that concurrent connections share.
//!
//! A lookup blocks a thread and cannot be cancelled. hyper's resolver starts a lookup for each
//! connection in tokio's blocking pool, so a silent name server would fill that pool and delay the
//! runtime's shutdown. hyper also discards the result if the connection has timed out, so a name
//! server that is slower than the connect timeout would fail every connection.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::{io, thread, vec};

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::sync::watch;
use tokio::time::Instant;
use tower_service::Service;

use crate::error::Source;
use crate::limits;

/// A DNS resolver that runs each lookup in its own thread. Concurrent connections to the same host
/// share one lookup.
#[derive(Clone)]
pub(crate) struct Resolver {
    look_up: Arc<LookUp>,
    /// The lookups whose result no connection has received yet.
    lookups: Arc<Mutex<HashMap<Name, Lookup>>>,
}

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
type CallResult = Result<Vec<SocketAddr>, Arc<io::Error>>;

#[derive(Clone)]
struct Lookup {
    began: Instant,
    /// The result of the lookup, or `None` while the lookup is still running.
    result: watch::Receiver<Option<CallResult>>,
}

impl Resolver {
    /// Returns a resolver that asks the operating system.
    pub(crate) fn system() -> Self {
        Self {
            look_up: Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())),
            lookups: Arc::default(),
        }
    }

    async fn resolve(self, host: Name) -> Result<vec::IntoIter<SocketAddr>, Source> {
        let mut lookup = self.join_or_start(&host)?;
        let result = lookup.result.wait_for(Option::is_some).await?.clone();

        // Forget the finished lookup, so that the next connection resolves the host again. The
        // addresses may change.
        self.lookups()
            .retain(|_, other| !other.result.same_channel(&lookup.result));
        Ok(result.transpose()?.unwrap_or_default().into_iter())
    }

    fn join_or_start(&self, host: &Name) -> io::Result<Lookup> {
        let mut lookups = self.lookups();
        if let Some(lookup) = lookups.get(host).filter(|lookup| lookup.is_usable()) {
            return Ok(lookup.clone());
        }

        let (sender, result) = watch::channel(None);
        let look_up = Arc::clone(&self.look_up);
        let name = host.clone();
        thread::Builder::new()
            .name("k2v-lookup".into())
            .spawn(move || sender.send_replace(Some(look_up(name.as_str()).map_err(Arc::new))))?;

        let lookup = Lookup {
            began: Instant::now(),
            result,
        };
        lookups.insert(host.clone(), lookup.clone());
        Ok(lookup)
    }

    fn lookups(&self) -> MutexGuard<'_, HashMap<Name, Lookup>> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lookup {
    fn is_usable(&self) -> bool {
        let has_failed = matches!(*self.result.borrow(), Some(Err(_)));
        !has_failed && self.began.elapsed() < limits::LOOKUP_AGE_MAX
    }
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Source;
    type Future = BoxFuture<'static, Result<Self::Response, Source>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Source>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, host: Name) -> Self::Future {
        Box::pin(self.clone().resolve(host))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn connections_share_a_slow_lookup_and_its_result_outlasts_them() {
        // Each lookup waits for the name server, and returns its own number as the port.
        let name_server = Arc::new(tokio::sync::Mutex::new(()));
        let silence = Arc::clone(&name_server).lock_owned().await;
        let count = AtomicU16::new(0);
        let mut resolver = Resolver {
            look_up: Arc::new(move |_| {
                let _answering = name_server.blocking_lock();
                let number = count.fetch_add(1, Ordering::Relaxed);
                Ok(vec![SocketAddr::from(([127, 0, 0, 1], number))])
            }),
            lookups: Arc::default(),
        };
        let host: Name = "node".parse().unwrap();

        for _ in 0..100 {
            assert!(resolver.call(host.clone()).now_or_never().is_none());
        }
        drop(silence);
        let mut result = resolver.lookups()[&host].result.clone();
        drop(result.wait_for(Option::is_some).await.unwrap());

        for number in [0, 1] {
            let mut addresses = resolver.call(host.clone()).await.unwrap();
            assert_eq!(addresses.next().unwrap().port(), number);
        }
    }
}
