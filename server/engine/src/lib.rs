//! The shards of a node, the gateway that all protocols call, and the procedures for regions.

pub mod gateway;
pub mod regions;

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// Asserts that the code at a path uses no module of this crate but these.
    fn check(at: &Path, allowed: &[&str]) {
        if at.is_dir() {
            return at.read_dir().unwrap().for_each(|entry| check(&entry.unwrap().path(), allowed));
        }
        let text = std::fs::read_to_string(at).unwrap();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for used in code.flat_map(|line| line.split("crate::").skip(1)) {
            let is_allowed = allowed.iter().any(|module| used.starts_with(module));
            assert!(is_allowed, "{} uses crate::{used}", at.display());
        }
    }

    #[test]
    fn a_module_imports_only_itself_and_shard() {
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for module in ["shard", "gateway", "regions"] {
            check(&src.join(module), &[module, "shard"]);
        }
    }
}
