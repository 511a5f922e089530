//! A node of Anabranch.

pub mod admission;
pub mod api;
pub mod config;
pub mod console;
pub mod env;
pub mod gateway;
pub mod hex;
pub mod identity;
pub mod kafka;
pub mod keys;
pub mod kurrentdb;
pub mod node;
pub mod raft;
pub mod regions;
pub mod shard;
pub mod telemetry;
pub mod traces;
pub mod utc;
pub mod views;

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    /// The rooms of the server, from the ground up, each with the rooms that it may import.
    const ROOMS: [(&str, &[&str]); 12] = [
        ("env", &[]),
        ("admission", &["env"]),
        ("traces", &["env"]),
        ("keys", &["env", "hex"]),
        ("raft", &["env", "keys"]),
        ("views", &["env", "admission", "keys"]),
        ("shard", &["env", "keys", "raft", "views"]),
        ("gateway", &["env", "keys", "admission", "raft", "views", "shard", "traces"]),
        ("regions", &["shard"]),
        (
            "api",
            &[
                "env",
                "admission",
                "raft",
                "views",
                "shard",
                "gateway",
                "regions",
                "traces",
                "utc",
                "keys",
            ],
        ),
        ("kurrentdb", &["env", "admission", "views", "shard", "gateway", "api"]),
        ("kafka", &["env", "keys", "admission", "views", "shard", "gateway", "api"]),
    ];

    /// Returns the files of a folder whose code is not for tests.
    fn sources(at: &Path) -> Vec<PathBuf> {
        let name = at.file_stem().unwrap_or_default().to_string_lossy();
        if name.starts_with("test") {
            Vec::new()
        } else if at.is_dir() {
            let entries = std::fs::read_dir(at).unwrap();
            entries.flat_map(|entry| sources(&entry.unwrap().path())).collect()
        } else {
            vec![at.to_owned()]
        }
    }

    #[test]
    fn a_room_imports_only_rooms_below_it() {
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for (room, may_import) in ROOMS {
            let folder = src.join(room);
            let at = if folder.is_dir() { folder } else { folder.with_extension("rs") };
            for file in sources(&at) {
                let text = std::fs::read_to_string(&file).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
                let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
                for import in lines.flat_map(|line| line.split("crate::").skip(1)) {
                    let other = import.split(|c: char| !c.is_ascii_lowercase()).next().unwrap();
                    let may = other == room || may_import.contains(&other);
                    assert!(may, "{} imports crate::{other}: {room} may not", file.display());
                }
            }
        }
    }
}
