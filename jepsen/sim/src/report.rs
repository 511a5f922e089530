//! Describes a run for people.

use std::fmt::Write;

use anabranch_history::excerpt;

use crate::cluster::Shape;
use crate::run::{Findings, Settings};

/// Number of lines of the history that are shown for a broken law.
const EXCERPT_LINES: usize = 40;

/// Returns the command that repeats a run.
pub fn command(settings: &Settings, planted: &[String]) -> String {
    let mut command = format!("just sim --seed {}", settings.seed);
    let _ = write!(command, " --seconds {}", settings.lasts.as_secs());
    for argument in settings.choice.arguments() {
        let _ = write!(command, " {argument}");
    }
    for nth in &settings.without {
        let _ = write!(command, " --without {nth}");
    }
    for bug in planted {
        let _ = write!(command, " --plant {bug}");
    }
    command
}

/// Describes the result of each law.
pub fn verdicts(findings: &Findings) -> String {
    let mut text = String::new();
    for verdict in &findings.verdicts {
        let said = match (verdict.broken, verdict.facts) {
            (0, 0) => "not tested".to_owned(),
            (0, facts) => format!("holds, {facts} facts"),
            (broken, facts) => format!("BROKEN, {broken} of {facts} facts"),
        };
        let _ = writeln!(text, "  {:18} {:72} {said}", verdict.name, verdict.law);
        for words in &verdict.words {
            let _ = writeln!(text, "      {words}");
        }
        for note in verdict.notes.iter().take(3) {
            let _ = writeln!(text, "      (note: {note})");
        }
    }
    text
}

/// Returns the smallest parts of the history that show the broken laws.
pub fn excerpts(findings: &Findings) -> String {
    let mut text = String::new();
    for verdict in findings.verdicts.iter().filter(|verdict| verdict.broken > 0) {
        let _ = writeln!(text, "the events that show how the law '{}' was broken:", verdict.name);
        let excerpt = excerpt(&findings.evidence, verdict);
        let lines: Vec<&str> = excerpt.lines().collect();
        for line in lines.iter().take(EXCERPT_LINES) {
            let _ = writeln!(text, "    {line}");
        }
        if lines.len() > EXCERPT_LINES {
            let _ = writeln!(text, "    and {} more lines", lines.len() - EXCERPT_LINES);
        }
    }
    text
}

/// Summarises the cluster, the faults and the amount of work.
pub fn summary(findings: &Findings) -> String {
    let Shape { nodes, .. } = &findings.shape;
    let struck: Vec<String> =
        findings.struck.iter().map(|(kind, times)| format!("{times} × {}", kind.name())).collect();
    let ops = findings.evidence.history.ops.len();
    let faults = struck.join(", ");
    format!(
        "{} regions, {} nodes, {:.1} simulated seconds, {ops} operations; {}\nfingerprint {}",
        nodes.len(),
        nodes.iter().sum::<usize>(),
        findings.simulated.as_secs_f64(),
        if faults.is_empty() { "no faults".to_owned() } else { faults },
        findings.fingerprint(),
    )
}
