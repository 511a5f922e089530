//! Headers that the user adds to each post.

use std::path::Path;

use anyhow::{Result, bail};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use crate::commands::WrongUsage;
use crate::input;

/// Headers that describe or sign the body.
const OWN: [&str; 6] = [
    "content-length",
    "content-type",
    "transfer-encoding",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];

/// Reads the values of `--header`. No error shows a value, which may be a secret.
pub fn read(flags: &[String]) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (nth, flag) in (1..).zip(flags) {
        let Some(file) = flag.strip_prefix('@') else {
            add(&mut headers, flag, &format!("--header number {nth}"))?;
            continue;
        };
        let text = input::read(Path::new(file))?;
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            add(&mut headers, line, &format!("line {number} of {file}"))?;
        }
    }
    Ok(headers)
}

fn add(headers: &mut HeaderMap, line: &str, source: &str) -> Result<()> {
    let header = line.split_once(':').and_then(|(name, value)| {
        Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse::<HeaderValue>().ok()?))
    });
    let Some((name, mut value)) = header else {
        bail!(WrongUsage(format!("{source} is not a header: write `Name: value`")));
    };
    if OWN.contains(&name.as_str()) {
        bail!(WrongUsage(format!("{source} sets {name}, which the webhook sets itself")));
    }
    value.set_sensitive(true);
    headers.try_append(name, value)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_windows_gives_the_headers_of_its_flags() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}Authorization: Bearer a:b \r\n\r\nX-Team:shop").unwrap();
        let flags = ["authorization:Bearer a:b", "x-team: shop"].map(String::from);
        let of_file = read(&[format!("@{}", file.path().display())]).unwrap();
        assert_eq!((of_file.len(), of_file), (2, read(&flags).unwrap()));
    }

    #[test]
    fn a_bad_header_is_refused_and_not_shown() {
        for bad in ["hunter2", "a b: hunter2", "a: hunter2\nb: c", "Webhook-Id: hunter2"] {
            let said = read(&[bad.to_owned()]).unwrap_err().to_string();
            assert!(said.contains("--header number 1") && !said.contains("hunter2"), "{said}");
        }
    }
}
