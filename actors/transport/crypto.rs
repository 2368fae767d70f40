//! The cryptographic library behind every TLS connection of the server and its commands.

use rustls::crypto::CryptoProvider;

/// Returns the algorithms for TLS, which ring implements.
///
/// rustls deprecates ring because ring has no post-quantum key exchange. The alternative, AWS-LC,
/// would be a second large C library to build for each platform.
#[expect(deprecated, reason = "see above")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`provider`] the default of this process, unless a default is already set. Call this
/// function before building an HTTP client with reqwest, which panics without a default.
pub fn install_provider() {
    let _ = provider().install_default();
}
