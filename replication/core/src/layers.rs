//! Checks that the top-level modules import each other in one direction only.

use std::fs;
use std::path::Path;

/// All modules, from the ground up. A module may import only those before it. Tests may import any.
const ORDER: &str = "
    opaque planted errors codec json durations stamp format id context twins system lww
    happened fingerprint event query subject timer submission chain signature digest bundle signing
    declared aggregate rights conflict class prepared groups limits refusal names cursor feed residency topic retention atlas
    command region claim order compare import kafka purge sequencer shard";
/// The root, and the modules that only tests have.
const EXEMPT: [&str; 4] = ["lib", "layers", "recorded", "sample"];

/// Returns the code of a file or a directory, without comments and tests.
fn code(path: &Path) -> String {
    if path.file_stem().unwrap() == "tests" {
        return String::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(str::trim).take_while(|line| *line != "mod tests {");
    lines.filter(|line| !line.starts_with("//")).collect()
}

/// Returns the first name of each path that begins at the root of the crate.
fn imports(code: &str) -> impl Iterator<Item = &str> {
    let lists = code.split("crate::").skip(1).map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split('}').next().unwrap(),
        None => rest.split(',').next().unwrap(),
    });
    let paths = lists.flat_map(|list| list.split_terminator(','));
    paths.filter_map(|path| path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

#[test]
fn a_module_imports_only_those_below_it() {
    let level = |name: &str| ORDER.split_whitespace().position(|module| module == name);
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if EXEMPT.contains(&module) || module.starts_with('.') {
            continue;
        }
        let own = level(module).unwrap_or_else(|| panic!("{module} is missing from ORDER"));
        for name in imports(&code(&path)) {
            let is_below = level(name).is_some_and(|level| level <= own);
            assert!(is_below, "{module} imports {name}, which is not a module below it");
        }
    }
}
