//! Promises of a release, as lines of the form `subject: word word …`. The next release may only add to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

/// Pairs of a subject and a word.
#[derive(Default)]
pub struct Facts(pub BTreeSet<(String, String)>);

impl Facts {
    pub fn add(&mut self, subject: &str, word: impl AsRef<str>) {
        self.0.insert((subject.to_owned(), word.as_ref().replace(' ', "_")));
    }

    /// Adds the path and the type of each value in a JSON document.
    pub fn add_shape(&mut self, subject: &str, path: &str, value: &Value) {
        match value {
            Value::Null => self.add(subject, path),
            Value::Bool(_) => self.add(subject, format!("{path}:bool")),
            Value::Number(_) => self.add(subject, format!("{path}:number")),
            Value::String(_) => self.add(subject, format!("{path}:string")),
            Value::Array(items) => {
                self.add(subject, format!("{path}:array"));
                items.iter().for_each(|item| self.add_shape(subject, &format!("{path}[]"), item));
            }
            Value::Object(fields) => {
                self.add(subject, format!("{path}:object"));
                for (key, field) in fields {
                    // Other keys are data, such as origins.
                    let is_name = key.chars().all(|c| c.is_alphanumeric() || "_-$".contains(c));
                    let key = if is_name { key } else { "*" };
                    self.add_shape(subject, &format!("{path}.{key}"), field);
                }
            }
        }
    }

    pub fn save(&self, file: &Path) {
        let mut lines = BTreeMap::<_, String>::new();
        for (subject, word) in &self.0 {
            lines.entry(subject).or_insert_with(|| format!("{subject}:")).extend([" ", word]);
        }
        fs::write(file, Vec::from_iter(lines.into_values()).join("\n") + "\n").unwrap();
    }

    /// Fails with the facts that the last release has in its `file`, and that are neither here nor in its `changed.txt`.
    pub fn cover(&self, file: &str) -> Result<(), String> {
        // A field that was null may have any type.
        let untyped = |(subject, word): &(String, String)| {
            Some(format!("{subject}: {}", word.rsplit_once(':')?.0))
        };
        let typed = self.0.iter().map(|(subject, word)| format!("{subject}: {word}"));
        let held: BTreeSet<_> = typed.chain(self.0.iter().filter_map(untyped)).collect();
        let release = crate::last_release();
        let changed = fs::read_to_string(release.join("changed.txt")).unwrap_or_default();
        let mut lost = Vec::new();
        for line in fs::read_to_string(release.join(file)).unwrap().lines() {
            let (subject, words) = line.split_once(": ").unwrap();
            let facts = words.split(' ').map(|word| format!("{subject}: {word}"));
            let is_lost =
                |fact: &String| !held.contains(fact) && !changed.lines().any(|line| line == fact);
            lost.extend(facts.filter(is_lost).map(|fact| format!("the last release had `{fact}`")));
        }
        if lost.is_empty() { Ok(()) } else { Err(lost.join("; ")) }
    }
}
