//! The certificates of the node's ports, reloaded on SIGHUP.

use super::NodeError;
use std::sync::Arc;
use tokio::signal::unix::Signal;
use troupe_base::blocking;
use troupe_config::{Config, TlsFiles};
use troupe_gateway::edge::Certificate;

/// The certificates of the ports that use TLS.
#[derive(Clone)]
pub struct Certificates {
    pub(super) k2v: Option<Arc<Certificate>>,
    pub(super) admin: Option<Arc<Certificate>>,
}

impl Certificates {
    pub(super) fn read(config: &Config) -> Result<Certificates, NodeError> {
        let read = |what, files: &Option<TlsFiles>| {
            let certificate = files.as_ref().map(Certificate::read).transpose();
            certificate.map_err(|source| NodeError::Certificate { what, source: Box::new(source) })
        };
        Ok(Certificates {
            k2v: read("K2V API", &config.k2v.tls)?,
            admin: read("admin API", &config.admin.tls)?,
        })
    }

    /// Reloads the certificates on each signal. Open connections are not affected.
    pub async fn follow(self, mut signal: Signal) {
        while signal.recv().await.is_some() {
            let certificates = self.clone();
            if let Err(error) = blocking::run(move || certificates.reload()).await {
                log::error!("SIGHUP: the previous certificates stay in use: {error}");
            }
        }
    }

    fn reload(&self) {
        let certificates = || self.k2v.iter().chain(&self.admin);
        if certificates().next().is_none() {
            log::info!("SIGHUP: no port uses TLS, so there is no certificate to reload");
        }
        for certificate in certificates() {
            match certificate.reload() {
                Ok(()) => log::info!("SIGHUP: {} is in use from now on", certificate.path().display()),
                Err(error) => log::error!("SIGHUP: the previous certificate stays in use: {error}"),
            }
        }
    }
}
