//! Secrets of `anabranch dev`: the master key, and the first user.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anabranch_client::access::{Change, Holder, Rule, Setting};
use anabranch_proto::v1::access_setting;
use anyhow::{Context as _, Result};

use super::cluster::Endpoints;

/// File of the master key, within the folder of the cluster.
pub const MASTER_KEY: &str = "master.key";
/// File of the administrator's password, within the folder of the cluster.
pub const PASSWORD: &str = "admin.password";
/// Name of the administrator, and of its role.
pub const ADMIN: &str = "admin";

/// Returns the secret in a file. Makes a random one if there is no such file.
pub fn secret(file: &Path) -> Result<String> {
    if !file.exists() {
        let secret = blake3::Hash::from_bytes(rand::random()).to_hex();
        let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
        let written = created.and_then(|mut created| writeln!(created, "{secret}"));
        written.with_context(|| format!("write {}", file.display()))?;
    }
    Ok(crate::input::read(file)?.trim().to_owned())
}

/// Creates the administrator, and waits until all nodes of these regions know it. Does nothing if it exists.
pub async fn create_admin(regions: &[Endpoints], folder: &Path) -> Result<()> {
    let change = |holder, setting| Change { holder, setting, removed: false };
    let changes = [
        change(Holder::Role(ADMIN.into()), Setting::Rule(Rule::parse("administer", "")?)),
        change(Holder::User(ADMIN.into()), Setting::Role(ADMIN.into())),
        change(Holder::User(ADMIN.into()), Setting::Password(secret(&folder.join(PASSWORD))?)),
    ];
    let first = regions[0].client()?;
    let admin = Some(access_setting::Holder::User(ADMIN.into()));
    if first.list_access().await?.settings.iter().any(|setting| setting.holder == admin) {
        return Ok(());
    }
    first.change_access(changes).await?;
    for region in regions {
        for node in region.clients_of_nodes()? {
            node.session().merge(&first.session().token())?;
            node.list_access().await?;
        }
    }
    Ok(())
}
