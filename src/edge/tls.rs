//! TLS on a listener: the certificate, which is read again while connections go on, and the handshake.
//!
//! The client chooses between HTTP/2 and HTTP/1.1 with it.

use super::limits::TLS_WRITE_BYTES_MAX;
use crate::config::{Secret, SecretFileError, TlsFiles};
use arc_swap::ArcSwap;
use jiff::Timestamp;
use rustls::ServerConfig;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};
use troupe_actors::clock::{WallMs, wall_now};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

/// A certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The file of the certificate.
    #[error("{}: {source}", .path.display())]
    Certificate {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: pem::Error,
    },
    /// The file of the key cannot be read.
    #[error("{}: {source}", .path.display())]
    KeyFile {
        /// The file.
        path: PathBuf,
        /// Why.
        source: SecretFileError,
    },
    /// It holds no key.
    #[error("{}: {source}", .path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: pem::Error,
    },
    /// No client accepts it today.
    #[error("{}: the certificate is valid from {from} to {to}, and not now", .path.display())]
    OutOfDate {
        /// The file.
        path: PathBuf,
        /// When it begins to be.
        from: Timestamp,
        /// When it ends.
        to: Timestamp,
    },
    /// They do not go together, or the key is of a kind that TLS does not know.
    #[error("{} and {}: {source}", .files.cert.display(), .files.key.display())]
    Pair {
        /// Both files.
        files: TlsFiles,
        /// What is wrong with them.
        source: rustls::Error,
    },
}

/// The certificate of a listener and its key.
pub(crate) struct Certificate {
    files: TlsFiles,
    config: ArcSwap<ServerConfig>,
    expires: ArcSwap<Option<WallMs>>,
}

impl Certificate {
    /// Reads both files. What is out of date is used and named in the log: a node that does not start serves nobody, and one
    /// that shows an old certificate those who do not look.
    pub(crate) fn read(files: &TlsFiles) -> Result<Arc<Certificate>, CertificateError> {
        let (config, dates, expires) = server_config(files)?;
        if let Err(error) = dates {
            log::error!("{error}: clients will refuse it");
        }
        let config = ArcSwap::from(config);
        Ok(Arc::new(Certificate { files: files.clone(), config, expires: ArcSwap::from_pointee(expires) }))
    }

    /// Reads them again, for connections that begin from now on. If they cannot be used, everything stays as it is.
    pub(crate) fn read_again(&self) -> Result<(), CertificateError> {
        let (config, dates, expires) = server_config(&self.files)?;
        dates?;
        self.config.store(config);
        self.expires.store(Arc::new(expires));
        Ok(())
    }

    /// When the first certificate of the chain in use expires; `None` if no date can be read.
    pub(crate) fn expires(&self) -> Option<WallMs> {
        **self.expires.load()
    }

    /// Its file.
    pub(crate) fn path(&self) -> &Path {
        &self.files.cert
    }

    /// Speaks TLS on a connection, beginning with the first byte that is read or written.
    pub(super) fn secure<Io: AsyncRead + AsyncWrite + Unpin>(&self, io: Io) -> Secured<Io> {
        let acceptor = TlsAcceptor::from(self.config.load_full());
        let limit =
            |session: &mut rustls::ServerConnection| session.set_buffer_limit(Some(TLS_WRITE_BYTES_MAX));
        Secured::Handshake(Box::new(acceptor.accept_with(io, limit)))
    }
}

type IsValidNow = Result<(), CertificateError>;

fn server_config(
    files: &TlsFiles,
) -> Result<(Arc<ServerConfig>, IsValidNow, Option<WallMs>), CertificateError> {
    let unusable = |source| CertificateError::Certificate { path: files.cert.clone(), source };
    let chain = CertificateDer::pem_file_iter(&files.cert).map_err(unusable)?;
    let chain = chain.collect::<Result<Vec<_>, _>>().map_err(unusable)?;
    if chain.is_empty() {
        return Err(unusable(pem::Error::NoItemsFound));
    }
    let dates = chain.iter().try_for_each(|certificate| check_dates(&files.cert, certificate));
    let expires = chain.iter().filter_map(expiry_of).min();
    let text = Secret::read_file(&files.key, files.is_open_key_allowed)
        .map_err(|source| CertificateError::KeyFile { path: files.key.clone(), source })?;
    let key = PrivateKeyDer::from_pem_slice(text.reveal().as_bytes())
        .map_err(|source| CertificateError::Key { path: files.key.clone(), source })?;
    let pair = |source| CertificateError::Pair { files: files.clone(), source };
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(pair)?;
    let mut config = builder.with_no_client_auth().with_single_cert(chain, key).map_err(pair)?;
    config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    Ok((Arc::new(config), dates, expires))
}

fn expiry_of(certificate: &CertificateDer<'_>) -> Option<WallMs> {
    let (_, read) = parse_x509_certificate(certificate).ok()?;
    let seconds = u64::try_from(read.validity().not_after.timestamp()).unwrap_or(0);
    Some(WallMs(seconds.saturating_mul(1000)))
}

/// Whether the clock says that clients accept it. One that cannot be read this way is left to them.
fn check_dates(path: &Path, certificate: &CertificateDer<'_>) -> IsValidNow {
    let Ok((_, read)) = parse_x509_certificate(certificate) else { return Ok(()) };
    let validity = read.validity();
    let time = |time: ASN1Time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX);
    let (from, to) = (time(validity.not_before), time(validity.not_after));
    let now = i64::try_from(wall_now().0 / 1000).unwrap_or(i64::MAX);
    if (from.as_second()..=to.as_second()).contains(&now) {
        return Ok(());
    }
    Err(CertificateError::OutOfDate { path: path.to_owned(), from, to })
}

/// What HTTP/2 is called in a handshake.
const HTTP2: &[u8] = b"h2";

/// A connection that speaks TLS.
pub(super) enum Secured<Io> {
    Handshake(Box<Accept<Io>>),
    Open(Box<TlsStream<Io>>),
    Failed,
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Secured<Io> {
    /// Whether the client chose HTTP/2, once the handshake is over.
    pub(super) fn poll_http2(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let open = ready!(self.poll_open(context))?;
        Poll::Ready(Ok(open.get_ref().1.alpn_protocol() == Some(HTTP2)))
    }

    /// The connection, once the handshake is over.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut TlsStream<Io>>>> {
        if let Secured::Handshake(accept) = self {
            let accepted = ready!(Pin::new(&mut **accept).poll(context));
            match accepted {
                Ok(stream) => *self = Secured::Open(Box::new(stream)),
                Err(error) => {
                    *self = Secured::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(match self {
            Secured::Open(stream) => Ok(Pin::new(&mut **stream)),
            Secured::Handshake(_) | Secured::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for Secured<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_read(context, buffer)
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Secured<Io> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            // Nothing was written yet.
            Secured::Handshake(_) | Secured::Failed => Poll::Ready(Ok(())),
            Secured::Open(stream) => Pin::new(&mut **stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            // Dropping it closes the connection.
            Secured::Handshake(_) | Secured::Failed => Poll::Ready(Ok(())),
            Secured::Open(stream) => Pin::new(&mut **stream).poll_shutdown(context),
        }
    }
}
