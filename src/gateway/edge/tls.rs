//! TLS for a listener: the certificate, which can be reloaded without closing connections, and the
//! handshake settings.
//!
//! The client chooses between HTTP/2 and HTTP/1.1 in the handshake.

use super::limits::TLS_WRITE_BYTES_MAX;
use arc_swap::ArcSwap;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use jiff::Timestamp;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::{Accept, TlsAcceptor};
use troupe_base::clock::{WallMs, wall_now};
use troupe_config::{Secret, SecretFileError, TlsFiles};

/// The reason why a TLS certificate or its private key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The certificate file cannot be read or parsed.
    #[error("{}: {}", .path.display(), describe_pem(.source, "certificate"))]
    Certificate { path: PathBuf, source: pem::Error },
    /// The key file cannot be read.
    #[error("{}: {source}", .path.display())]
    KeyFile {
        path: PathBuf,
        source: SecretFileError,
    },
    /// The key file contains no key.
    #[error("{}: {}", .path.display(), describe_pem(.source, "private key"))]
    Key { path: PathBuf, source: pem::Error },
    /// A certificate of the chain is not well-formed DER, so clients would abort the handshake.
    #[error("{}: the file is damaged: certificate {number} of the chain is malformed", .path.display())]
    Malformed {
        path: PathBuf,
        /// The position in the file, counted from 1.
        number: usize,
    },
    /// The certificate has expired or is not valid yet.
    #[error("{}: the certificate is not valid at present: it is valid from {from} to {to}", .path.display())]
    OutOfDate {
        path: PathBuf,
        from: Timestamp,
        to: Timestamp,
    },
    /// The key does not match the certificate, or its type is not supported.
    #[error("{} and {}: {}", .files.cert.display(), .files.key.display(), describe_pair(.source))]
    Pair {
        files: TlsFiles,
        source: rustls::Error,
    },
}

/// Describes why a PEM file yields no `item`. The library's own messages print parts of the file as
/// lists of bytes.
fn describe_pem(error: &pem::Error, item: &str) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            "the file is incomplete: a BEGIN line has no matching END line".to_owned()
        }
        pem::Error::IllegalSectionStart { .. } => {
            "the file is incomplete or damaged: a BEGIN line is malformed".to_owned()
        }
        pem::Error::Base64Decode(_) => "the file is damaged: it contains invalid base64".to_owned(),
        pem::Error::NoItemsFound => format!("the file contains no {item} in PEM format"),
        other => other.to_string(),
    }
}

/// Describes why a certificate and a key cannot be used together.
fn describe_pair(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch) => {
            "the private key does not match the certificate".to_owned()
        }
        other => other.to_string(),
    }
}

/// The certificate of a listener and its key.
pub struct Certificate {
    files: TlsFiles,
    loaded: ArcSwap<Loaded>,
}

/// The certificate chain that was read from the files, and the handshake settings that use it.
struct Loaded {
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
}

impl Certificate {
    /// Loads the certificate and its private key. An expired or not yet valid certificate is logged
    /// but still used, because it serves clients that do not verify it, whereas a node that refuses
    /// to start serves nobody.
    pub fn read(files: &TlsFiles) -> Result<Arc<Certificate>, CertificateError> {
        let (loaded, dates) = server_config(files)?;
        if let Err(error) = dates {
            log::error!("{error}: clients will refuse it");
        }
        Ok(Arc::new(Certificate {
            files: files.clone(),
            loaded: ArcSwap::from_pointee(loaded),
        }))
    }

    /// Reloads the certificate and its private key, for use by new connections. If the files are
    /// invalid or the certificate is outside its validity period, returns an error and keeps the
    /// current certificate.
    pub fn reload(&self) -> Result<(), CertificateError> {
        let (loaded, dates) = server_config(&self.files)?;
        dates?;
        self.loaded.store(Arc::new(loaded));
        Ok(())
    }

    /// Reads the certificate file, and returns whether it is unreadable or differs from the chain in
    /// use. The key file is not compared, because a new key is useless without a new certificate.
    pub fn has_changed(&self) -> bool {
        !read_chain(&self.files.cert).is_ok_and(|chain| chain == self.loaded.load().chain)
    }

    /// Returns the earliest expiry time of any certificate in the current chain, or `None` if no
    /// expiry time can be parsed.
    pub fn expires(&self) -> Option<WallMs> {
        self.loaded.load().chain.iter().filter_map(expiry_of).min()
    }

    pub fn path(&self) -> &Path {
        &self.files.cert
    }

    /// Returns a future that performs the TLS handshake on `io`. All the computation happens on the
    /// thread that polls the future.
    pub(super) fn accept(&self, io: TcpStream) -> Accept<TcpStream> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.loaded.load().config));
        let limit = |session: &mut rustls::ServerConnection| {
            session.set_buffer_limit(Some(TLS_WRITE_BYTES_MAX));
        };
        acceptor.accept_with(io, limit)
    }
}

type IsValidNow = Result<(), CertificateError>;

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let unusable = |source| CertificateError::Certificate {
        path: path.to_owned(),
        source,
    };
    let chain = CertificateDer::pem_file_iter(path).map_err(unusable)?;
    let chain = chain.collect::<Result<Vec<_>, _>>().map_err(unusable)?;
    if chain.is_empty() {
        return Err(unusable(pem::Error::NoItemsFound));
    }
    let is_malformed = |certificate: &CertificateDer<'_>| {
        !AnyRef::from_der(certificate).is_ok_and(|outer| outer.tag() == Tag::Sequence)
    };
    if let Some(index) = chain.iter().position(is_malformed) {
        return Err(CertificateError::Malformed {
            path: path.to_owned(),
            number: index + 1,
        });
    }
    Ok(chain)
}

fn server_config(files: &TlsFiles) -> Result<(Loaded, IsValidNow), CertificateError> {
    let chain = read_chain(&files.cert)?;
    let dates = chain
        .iter()
        .try_for_each(|certificate| check_dates(&files.cert, certificate));

    let text = Secret::read_file(&files.key, files.is_open_key_allowed).map_err(|source| {
        CertificateError::KeyFile {
            path: files.key.clone(),
            source,
        }
    })?;
    let key = PrivateKeyDer::from_pem_slice(text.reveal().as_bytes()).map_err(|source| {
        CertificateError::Key {
            path: files.key.clone(),
            source,
        }
    })?;

    let pair = |source| CertificateError::Pair {
        files: files.clone(),
        source,
    };
    // Offer only cheap key exchange groups: the client chooses the group, and P-384 costs more than
    // ten times as much.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    let builder = ServerConfig::builder_with_provider(Arc::new(CryptoProvider {
        kx_groups,
        ..troupe_transport::crypto::provider()
    }));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(pair)?;
    let mut config = builder
        .with_no_client_auth()
        .with_single_cert(chain.clone(), key)
        .map_err(pair)?;
    config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    let config = Arc::new(config);
    Ok((Loaded { chain, config }, dates))
}

fn expiry_of(certificate: &CertificateDer<'_>) -> Option<WallMs> {
    let (_, to) = validity(certificate).ok()?;
    Some(WallMs(to.as_millisecond().unsigned_abs()))
}

/// Checks the validity period against the clock. If the dates cannot be parsed, the check is left
/// to clients.
fn check_dates(path: &Path, certificate: &CertificateDer<'_>) -> IsValidNow {
    let Ok((from, to)) = validity(certificate) else {
        return Ok(());
    };
    let now = i64::try_from(wall_now().0 / 1000).unwrap_or(i64::MAX);
    if (from.as_second()..=to.as_second()).contains(&now) {
        return Ok(());
    }
    Err(CertificateError::OutOfDate {
        path: path.to_owned(),
        from,
        to,
    })
}

/// Parses the first and the last second of a certificate's validity period (RFC 5280, section 4.1).
fn validity(certificate: &CertificateDer<'_>) -> der::Result<(Timestamp, Timestamp)> {
    let signed = AnyRef::from_der(certificate)?;
    let mut fields = contents_of_next(&mut SliceReader::new(signed.value())?)?;
    // The version is optional. The serial number, the algorithm and the issuer follow.
    let skipped = if Tag::peek(&fields)?.is_context_specific() {
        4
    } else {
        3
    };
    for _ in 0..skipped {
        fields.tlv_bytes()?;
    }
    let mut times = contents_of_next(&mut fields)?;
    Ok((next_time(&mut times)?, next_time(&mut times)?))
}

fn contents_of_next<'a>(reader: &mut SliceReader<'a>) -> der::Result<SliceReader<'a>> {
    SliceReader::new(AnyRef::decode(reader)?.value())
}

fn next_time(reader: &mut SliceReader<'_>) -> der::Result<Timestamp> {
    let since_1970 = match Tag::peek(reader)? {
        Tag::UtcTime => UtcTime::decode(reader)?.to_unix_duration(),
        _ => GeneralizedTime::decode(reader)?.to_unix_duration(),
    };
    Ok(Timestamp::UNIX_EPOCH
        .checked_add(since_1970)
        .unwrap_or(Timestamp::MAX))
}

/// The ALPN name of HTTP/2.
pub(super) const HTTP2: &[u8] = b"h2";
