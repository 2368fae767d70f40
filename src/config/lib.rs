//! A node's configuration, read from one TOML file. An environment variable can override each key.
//!
//! An existing `garage.toml` works unchanged. Garage's keys for objects, blocks and websites are
//! ignored and listed in one log line. Any other unknown key is an error, because it is usually a
//! typo that would otherwise go unnoticed.
//!
//! ```text
//! file ──▶ settings (each value and its origin) ──▶ keys (each key's type and section) ──▶ Config
//! environment ──▲
//! ```

mod config;
mod error;
mod keys;
mod load;
mod placeholder;
mod secret;
mod settings;
#[cfg(test)]
mod tests;
mod value;

pub use config::{
    AdminConfig, BackupConfig, BootstrapConfig, Config, ConsistencySetting, DurabilitySetting,
    GarageConfig, K2vConfig, ListenAddr, MAP_SIZE_BYTES_DEFAULT, NotAListenAddr, PublicEndpoints,
    RequestConfig, RpcConfig, SnapshotConfig, StoreConfig, TlsFiles,
};
pub use error::{ConfigError, Origin};
pub use load::{DEFAULT_FILES, environment};
pub use placeholder::is_placeholder;
pub use secret::{Secret, SecretFileError, cleaned, variable};
pub use value::{Bytes, HTTP_WORKERS_MAX, NotBytes, duration};
