//! The section `backup`.

use anabranch_backup::is_inside;
use serde::{Deserialize, Serialize};

use super::{Config, ConfigError, Span};

const EVERY_LEAST: Span = Span::millis(100);

/// Schedule of backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Backup {
    /// Absolute path of a folder, or `s3://`, `gs://` or `az://` with a bucket and a prefix.
    pub to: String,
    /// Another such place, for the keys of subjects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_to: Option<String>,
    /// Pause between two runs.
    pub every: Span,
    /// Age up to which every time can be restored.
    pub keep: Span,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            to: String::new(),
            keys_to: None,
            every: Span::millis(300_000),
            keep: Span::millis(30 * 86_400_000),
        }
    }
}

pub(super) fn checked(config: &Config) -> Result<Option<Backup>, ConfigError> {
    let Some(backup) = &config.backup else { return Ok(None) };
    check_address("backup.to", &backup.to)?;
    let refuse =
        |to: &str, why| Err(ConfigError::invalid("backup.keys-to", format!("{to:?}"), why));
    match (&backup.keys_to, config.master_key()?) {
        (None, None) => {}
        (None, Some(_)) => {
            return refuse(
                "",
                "must be set, because a master key is: subjects cannot be restored without their keys",
            );
        }
        (Some(to), None) => return refuse(to, "needs master-key-file or master-key-command"),
        (Some(to), Some(_)) if is_inside(to, &backup.to) => {
            return refuse(
                to,
                "must be outside backup.to, or its copies would keep forgotten subjects readable",
            );
        }
        (Some(to), Some(_)) => check_address("backup.keys-to", to)?,
    }
    if backup.every.0 < EVERY_LEAST.0 {
        return Err(ConfigError::invalid(
            "backup.every",
            backup.every,
            format!("must be at least {EVERY_LEAST}"),
        ));
    }
    if backup.keep.0 < backup.every.0 {
        return Err(ConfigError::invalid(
            "backup.keep",
            backup.keep,
            "must be at least backup.every",
        ));
    }
    Ok(Some(backup.clone()))
}

/// Checks the address of a folder or an object store.
pub(super) fn check_address(key: &str, address: &str) -> Result<(), ConfigError> {
    if ["/", "s3://", "gs://", "az://"].iter().any(|start| address.starts_with(start)) {
        return Ok(());
    }
    let allowed = "must be an absolute path, or an address such as s3://bucket/prefix";
    Err(ConfigError::invalid(key, format!("{address:?}"), allowed))
}
