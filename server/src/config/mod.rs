//! A node's configuration: first `node.toml`, then environment variables, then flags. The later ones win.
//!
//! [`Config`] is the configuration as written, and [`ValidConfig`] the one that was checked. A node only
//! accepts the latter.

mod access;
mod advertise;
mod backup;
mod error;
mod file;
mod memory;
mod origins;
mod overrides;
#[cfg(test)]
mod tests;
mod units;
mod valid;

use std::path::{Path, PathBuf};

pub use access::{Access, Issuer};
pub use advertise::{Advertise, PerNode};
pub use backup::Backup;
pub use error::ConfigError;
pub use file::{
    Admission, Archive, Clock, Config, Listen, Log, LogFormat, Member, Peer, Raft,
    ReplicationCompression, RequestLimits, Route, Tls,
};
pub use overrides::Overrides;
pub use units::{InvalidUnit, Size, Span};
pub use valid::{Listening, ValidConfig};

/// Returns the place of a path that is relative to `folder`, or begins with `~`.
fn locate(folder: &Path, path: &Path) -> PathBuf {
    let literal = folder.join(path);
    match (path.strip_prefix("~"), std::env::home_dir()) {
        // Releases before 0.3 made a folder named `~`. A node must not leave its data behind.
        (Ok(rest), Some(home)) if matches!(literal.try_exists(), Ok(false)) => home.join(rest),
        _ => literal,
    }
}

impl Config {
    /// Reads a file. Relative paths in it are relative to the file's folder.
    ///
    /// # Errors
    /// [`ConfigError::Read`], [`ConfigError::Parse`] with line and key.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read(path)
            .and_then(|bytes| crate::text::decode(&bytes))
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let mut config = Self::parse(path, &text)?;
        let folder = path.parent().unwrap_or(Path::new(""));
        let Tls { ca, cert, key, api_cert, api_key, client_ca, withdrawn, .. } = &mut config.tls;
        for file in [&mut config.data_dir, ca, cert, key]
            .into_iter()
            .chain(api_cert)
            .chain(api_key)
            .chain(client_ca)
            .chain(withdrawn)
            .chain(&mut config.master_key_file)
            .chain(&mut config.disk_key_file)
        {
            if !file.as_os_str().is_empty() {
                *file = locate(folder, file);
            }
        }
        for file in config.access.issuers.values_mut().flat_map(Issuer::files) {
            *file = locate(folder, file);
        }
        Ok(config)
    }

    /// Reads a text. `path` is only used in error messages.
    ///
    /// # Errors
    /// [`ConfigError::Parse`] with line and key.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        toml::from_str(text).map_err(|error| ConfigError::parse(path.to_owned(), text, &error))
    }
}
