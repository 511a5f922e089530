//! Signatures by the symmetric scheme of the Standard Webhooks specification 1.0.

use std::path::Path;

use anyhow::{Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use ring::hmac;

use crate::commands::WrongUsage;
use crate::input;

const VARIABLE: &str = "ANABRANCH_WEBHOOK_SECRET";
const REMEDY: &str = "make one with: echo whsec_$(openssl rand -base64 32)";
/// Bytes of a secret, as the specification demands.
const BYTES: std::ops::RangeInclusive<usize> = 24..=64;

/// Keys that sign each post. There are several while a secret is being replaced.
pub struct Secrets(Vec<hmac::Key>);

impl Secrets {
    /// Reads the file, or else the variable.
    pub fn read(file: Option<&Path>) -> Result<Self> {
        match file {
            Some(file) => Self::parse(&input::read(file)?, &file.display().to_string()),
            None => Self::parse(&std::env::var(VARIABLE).unwrap_or_default(), VARIABLE),
        }
    }

    fn parse(text: &str, source: &str) -> Result<Self> {
        let mut keys = Vec::new();
        for (nth, secret) in (1..).zip(text.split_whitespace()) {
            let bytes =
                secret.strip_prefix("whsec_").and_then(|rest| BASE64_STANDARD.decode(rest).ok());
            let Some(bytes) = bytes.filter(|bytes| BYTES.contains(&bytes.len())) else {
                bail!(WrongUsage(format!(
                    "secret {nth} of {source} is not `whsec_` and 24 to 64 bytes in base64; {REMEDY}"
                )));
            };
            keys.push(hmac::Key::new(hmac::HMAC_SHA256, &bytes));
        }
        if keys.is_empty() {
            bail!(WrongUsage(format!("{source} has no signing secret; {REMEDY}")));
        }
        Ok(Self(keys))
    }

    /// Returns the value of the header `webhook-signature`.
    pub fn sign(&self, id: &str, unix_s: u64, body: &str) -> String {
        let signed = format!("{id}.{unix_s}.{body}");
        let signature =
            |key| format!("v1,{}", BASE64_STANDARD.encode(hmac::sign(key, signed.as_bytes())));
        self.0.iter().map(signature).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "whsec_YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4";

    /// The expected value is from `openssl dgst -sha256 -hmac`.
    #[test]
    fn each_secret_signs_the_id_the_time_and_the_body() {
        let secrets = Secrets::parse(&format!("{SECRET}\r\n\r\n {SECRET}\r\n"), "file").unwrap();
        let one = "v1,w2VSBBVU/QwnOjkB1TwuIZQz+pXHQjTVEVIk6tnWqoQ=";
        assert_eq!(secrets.sign("eu/0a1b2c3d/0:7", 1_800_000_000, "{}"), format!("{one} {one}"));
    }

    #[test]
    fn a_bad_secret_is_refused_and_not_shown() {
        for bad in ["", "whsec_c2hvcnQ=", "whsec_???", &SECRET[6..], &format!("{SECRET} hunter2")] {
            let said = Secrets::parse(bad, "file").err().unwrap().to_string();
            assert!(said.contains("file") && said.contains(REMEDY), "{said}");
            assert!(bad.split_whitespace().all(|secret| !said.contains(secret)), "{said}");
        }
    }
}
