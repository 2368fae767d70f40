//! The configuration: one TOML file, each key of which an environment variable may override.
//!
//! An existing `garage.toml` works unchanged. Keys for objects, blocks and websites are ignored and listed in one log
//! line. Any other unknown key is an error, because it is usually a typo that would go unnoticed.
//!
//! ```text
//! file ──▶ settings (what was written, and where) ──▶ shape (serde: keys and types) ──▶ Config
//! environment ──▲
//! ```

mod clean;
mod config;
#[cfg(test)]
mod documentation;
pub mod duration;
mod error;
mod keys;
mod listen;
mod load;
mod secret;
mod settings;
mod shape;
mod size;
#[cfg(test)]
mod tests;

pub use clean::{cleaned, variable};
pub use config::{
    AdminConfig, BackupConfig, BootstrapConfig, Config, ConsistencySetting, DurabilitySetting, GarageConfig,
    K2vConfig, MAP_SIZE_BYTES_DEFAULT, RequestConfig, RpcConfig, SnapshotConfig, StoreConfig, TlsFiles,
};
pub use error::{ConfigError, Origin};
pub use listen::{ListenAddr, NotAListenAddr};
pub use load::{DEFAULT_FILES, environment};
pub use secret::{Secret, SecretFileError};
pub use size::{Bytes, NotBytes};
