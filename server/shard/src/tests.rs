use std::path::Path;

const ROOMS: [&str; 5] = ["apply", "guard", "exchange", "lead", "upkeep"];
/// Items of the crate's root that belong to no room.
const COMMON: [&str; 5] = ["Shard", "ShardConfig", "ShardParts", "ShardMemory", "ArchiveTimes"];

/// Returns the code of a file or a folder, without comments.
fn code_in(at: &Path) -> String {
    if at.is_dir() {
        return at.read_dir().unwrap().map(|entry| code_in(&entry.unwrap().path())).collect();
    }
    let text = std::fs::read_to_string(at).unwrap();
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

/// Returns the names in the crate's root that some code uses.
fn roots_in(code: &str) -> Vec<&str> {
    let named = code.split("crate::").skip(1).flat_map(|path| match path.strip_prefix('{') {
        Some(list) => Vec::from_iter(list.split_once('}').unwrap().0.split(',').map(first_word)),
        None => vec![first_word(path)],
    });
    named.filter(|name| !name.is_empty()).collect()
}

#[test]
fn a_room_knows_only_those_before_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for (nth, room) in ROOMS.into_iter().enumerate() {
        let top = code_in(&src.join(room).with_extension("rs"));
        let code = code_in(&src.join(room)) + &top;
        assert!(!top.contains("super::"), "{room} must name the crate's root with crate::");
        assert!(roots_in(&code).contains(&"Shard"), "the imports of {room} were not found");
        for used in roots_in(&code) {
            assert!(ROOMS[..=nth].contains(&used) || COMMON.contains(&used), "{room} uses {used}");
        }
    }
}
