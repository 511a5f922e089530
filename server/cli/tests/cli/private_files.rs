//! Modes of the files that have payloads or keys.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::backup::backed_up;
use crate::forgetting::set_master_key;
use crate::lifecycle::at;
use crate::region::one_region;

/// Returns the files and folders below a folder, with their modes.
fn modes_below(folder: &Path) -> Vec<(PathBuf, u32)> {
    let mut all = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        all.push((path.clone(), path.metadata().unwrap().permissions().mode() & 0o777));
        if path.is_dir() {
            all.extend(modes_below(&path));
        }
    }
    all
}

#[tokio::test]
async fn only_their_owner_may_read_exports_keys_and_backups() {
    let (dir, mut eu) = one_region();
    let folders = ["out", "scheduled", "saved"].map(|name| dir.path().join(name));
    folders.iter().try_for_each(fs::create_dir).unwrap();
    let [out, to, keys_to] = folders.each_ref().map(|folder| folder.display().to_string());
    eu.stop();
    set_master_key(&eu);
    eu.configure(&format!("backup = {{ to = {to:?}, keys-to = {keys_to:?}, every = '200ms' }}"));
    eu.start();
    at(&eu, "append p-1 Named --subject p1");
    fs::write(format!("{out}/again.ndjson"), "").unwrap();
    fs::set_permissions(format!("{out}/again.ndjson"), Permissions::from_mode(0o644)).unwrap();
    for file in ["all.ndjson", "all.parquet", "again.ndjson"] {
        at(&eu, &format!("export {out}/{file}"));
    }
    at(&eu, &format!("keys save {out}/keys"));
    at(&eu, &format!("backup create {out}/by/hand --new --keys {out}/hand.keys"));
    backed_up(&to).await;
    eu.stop();
    at(&eu, &format!("salvage {out}/salvaged.ndjson"));

    for folder in &folders {
        let mut found = modes_below(folder);
        assert!(found.len() > 2, "{found:?}");
        found.retain(|(path, mode)| *mode != if path.is_dir() { 0o700 } else { 0o600 });
        assert_eq!(found, []);
    }
}
