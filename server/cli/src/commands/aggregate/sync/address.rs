//! The address of a database, with the settings that libpq knows and the driver does not.

use std::error::Error as _;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;

use crate::commands::WrongUsage;

/// A URL, or a list of `key=value`.
pub(super) struct Address {
    pub(super) config: Config,
    pub(super) sslmode: Option<String>,
    pub(super) sslrootcert: Option<String>,
}

impl Address {
    pub(super) fn parse(text: &str) -> Result<Self, WrongUsage> {
        let is_url = ["postgres://", "postgresql://"].iter().any(|start| text.starts_with(start));
        let (head, settings) = if is_url { split_url(text) } else { ("", split_list(text)) };
        let (mut sslmode, mut sslrootcert, mut rest) = (None, None, Vec::new());
        for Setting { key, value, text } in settings {
            match key.as_str() {
                "sslmode" => sslmode = Some(value),
                "sslrootcert" => sslrootcert = Some(value),
                _ => rest.push(text),
            }
        }
        let rest = format!("{head}{}", rest.join(if is_url { "&" } else { " " }));
        let config = rest.parse().map_err(|error: tokio_postgres::Error| {
            let cause = error.source().map(|cause| format!(" ({cause})")).unwrap_or_default();
            WrongUsage(format!(
                "--database is not an address such as postgres://user@host/shop{cause}"
            ))
        })?;
        Ok(Self { config, sslmode, sslrootcert })
    }
}

/// One setting, and its text in the address.
struct Setting<'a> {
    key: String,
    value: String,
    text: &'a str,
}

/// Returns a URL up to its `?`, and the settings after that. As for the driver, the password ends at the first `@`.
fn split_url(url: &str) -> (&str, Vec<Setting<'_>>) {
    let host = url.find('@').unwrap_or(0);
    let Some(mark) = url[host..].find('?') else { return (url, Vec::new()) };
    let (head, query) = url.split_at(host + mark + 1);
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut settings = Vec::new();
    for text in query.split('&') {
        let (key, value) = text.split_once('=').unwrap_or(("", text));
        settings.push(Setting { key: decode(key), value: decode(value), text });
    }
    (head, settings)
}

/// Returns the settings of a list. A value may be in single quotes, and a backslash protects the next character.
fn split_list(mut list: &str) -> Vec<Setting<'_>> {
    let mut settings = Vec::new();
    while let Some((key, after)) = list.split_once('=') {
        let after = after.trim_start();
        let quoted = after.strip_prefix('\'');
        let mut chars = quoted.unwrap_or(after).chars();
        let mut value = String::new();
        while let Some(next) = chars.next() {
            match next {
                '\\' => value.extend(chars.next()),
                '\'' if quoted.is_some() => break,
                _ if quoted.is_none() && next.is_whitespace() => break,
                _ => value.push(next),
            }
        }
        let (text, rest) = list.split_at(list.len() - chars.as_str().len());
        settings.push(Setting { key: key.trim().to_owned(), value, text });
        list = rest;
    }
    // The driver refuses a rest that is not a setting.
    settings.push(Setting { key: String::new(), value: String::new(), text: list });
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_of_tls_are_found_in_both_forms_but_not_in_a_password() {
        for text in [
            "postgres://al:a?sslmode=disable@db/shop?sslmode=verify-ca&connect_timeout=3&sslrootcert=my%20ca.pem",
            "user=al password='a?sslmode=disable' sslmode = verify-ca sslrootcert='my ca.pem' connect_timeout=3",
            r"sslrootcert=my\ ca.pem connect_timeout=3 password=a?sslmode=disable sslmode=verify-ca",
        ] {
            let Address { config, sslmode, sslrootcert } = Address::parse(text).unwrap();
            assert_eq!(
                (sslmode.unwrap(), sslrootcert.unwrap()),
                ("verify-ca".into(), "my ca.pem".into())
            );
            assert_eq!(config.get_password().unwrap(), b"a?sslmode=disable");
            assert_eq!(config.get_connect_timeout().unwrap().as_secs(), 3);
        }
        for text in ["shop", "host=db sslmode", "postgres://db/shop?sslcrl=list.pem"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
