//! Tests of pages in the documentation that show commands with their output.

use std::path::{Path, PathBuf};

use crate::text;

/// Runs the commands of a page at a node, and compares their output with the page. A `…` on the page
/// stands for any text. Returns the number of commands.
pub fn shows_what_happens(page: &str, endpoint: &str) -> usize {
    run_page(page, &format!("export ANABRANCH_ENDPOINT={endpoint}"))
}

/// Runs the commands of a page in a shell that has run `exports` first. Returns the number of commands.
pub fn run_page(page: &str, exports: &str) -> usize {
    blocks(page).iter().map(|block| run_block(block, exports)).sum()
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the blocks of a page that show output.
pub fn blocks(page: &str) -> Vec<String> {
    let page = std::fs::read_to_string(root().join(page)).unwrap();
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(str::to_owned).collect()
}

/// Runs the commands of one block. Returns their number.
pub fn run_block(block: &str, exports: &str) -> usize {
    // Files that the commands write must not stay in the repository.
    let folder = tempfile::tempdir().unwrap();
    let examples = root().canonicalize().unwrap().join("examples");
    std::os::unix::fs::symlink(examples, folder.path().join("examples")).unwrap();
    let mut commands = 0;
    for part in block.split("$ anabranch ").skip(1) {
        let (command, shown) = part.split_once('\n').unwrap();
        let mut shell = crate::tool("sh");
        shell.args(["-c", &format!("{exports}\nanabranch {command}")]);
        let output = shell.current_dir(folder.path()).output().unwrap();
        let succeeds = !shown.starts_with("error: ");
        assert_eq!(output.status.success(), succeeds, "{command}: {}", text(&output.stderr));
        let told = text(if succeeds { &output.stdout } else { &output.stderr });
        // Several pages use the same node. One may declare what another has declared already.
        let fits = fits(&told, shown) || fits(&told.replace(" already", ""), shown);
        assert!(fits, "{command}\n{told}\ndoes not fit\n{shown}");
        commands += 1;
    }
    commands
}

/// Returns true if `told` matches `shown`, where a `…` stands for any text.
pub fn fits(told: &str, shown: &str) -> bool {
    let mut parts = shown.trim().split('…');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = told.trim().strip_prefix(first) else { return false };
    let parts: Vec<_> = parts.collect();
    let Some((last, between)) = parts.split_last() else { return rest.is_empty() };
    for part in between {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// Runs a block whose command shows a plan. `operator` does meanwhile what the plan asks for.
pub fn run_plan(block: &str, exports: &str, operator: impl FnOnce()) {
    std::thread::scope(|scope| {
        scope.spawn(|| run_block(block, exports));
        operator();
    });
}
