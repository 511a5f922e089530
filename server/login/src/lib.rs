//! Proofs of identity: [`password`] hashes, and bearer [`Tokens`]. Nothing here knows what a user may do.
//!
//! A token is a signed JWT. Its `iss` claim chooses one of the configured issuers, and only that issuer's keys can
//! verify it. Keys and addresses inside a token are never used.
//!
//! Source: RFC 7519 (JWT), RFC 8725 (its best practices), OpenID Connect Discovery 1.0.
#![deny(missing_docs)]

mod cache;
mod fetch;
mod keys;
pub mod password;
pub mod scram;
#[cfg(test)]
mod tests;
mod token;

use std::collections::BTreeMap;
use std::path::PathBuf;

use cache::Cache;
pub use fetch::FetchError;
use fetch::Source;
use token::Token;

/// A service whose tokens are accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuer {
    /// The exact value of the `iss` claim.
    pub issuer: String,
    /// A value that the audience claim must contain.
    pub audience: String,
    /// The claim with the audience, if that is not `aud`.
    pub audience_claim: Option<String>,
    /// The place of its public keys.
    pub keys: KeySource,
    /// A PEM file with the authorities of the servers that have the keys. It replaces those of the system.
    pub ca_file: Option<PathBuf>,
    /// A file with a bearer token for these servers. It is read for each request.
    pub token_file: Option<PathBuf>,
    /// The claim that names the user. Dots lead into objects.
    pub user_claim: String,
    /// True to accept an e-mail address or a phone number as the user if the token does not say that it is verified.
    pub assume_verified: bool,
    /// The claim with one role or a list of roles, such as `realm_access.roles`. A token without it has no roles.
    pub roles_claim: Option<String>,
    /// The role for each value of that claim. Other values give no role. Without a map, each value is a role.
    pub roles: Option<BTreeMap<String, String>>,
}

/// The place of an issuer's public keys, as a JWKS document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum KeySource {
    /// The address that `<issuer>/.well-known/openid-configuration` names.
    #[default]
    Discover,
    /// An address.
    Url(String),
    /// A file. It is read again as often as an address would be.
    File(PathBuf),
}

/// The holder of a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bearer {
    /// The [`Issuer::issuer`] whose key has signed the token.
    pub issuer: String,
    /// A name of 1 to 256 bytes, without control characters. Two issuers can give the same name.
    pub user: String,
    /// The roles that the issuer gave, after [`Issuer::roles`].
    pub roles: Vec<String>,
    /// The first second since 1970 in which the token is not valid.
    pub expires_secs: u64,
}

/// A mistake in the configuration of issuers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum IssuerError {
    #[error("issuer {issuer:?}: the {field} is empty")]
    Empty { issuer: String, field: &'static str },
    #[error("issuer {0:?} is listed twice")]
    Duplicate(String),
    #[error("issuer {0:?}: keys need an https:// address; http:// is allowed only to loopback")]
    Address(String),
}

/// The reason why a token was not accepted. Text from the token is escaped, and cut to 100 characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TokenError {
    #[error("the token has {0} bytes, the limit is {max}", max = token::BYTES_MAX)]
    TooLong(usize),
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token requires an extension (crit), and none is supported")]
    Extension,
    #[error("the token's algorithm {0:?} is not accepted; use RS256, PS256, ES256 or EdDSA")]
    Algorithm(String),
    #[error("the token's issuer {0:?} is not configured")]
    UnknownIssuer(String),
    #[error("the token's issuer has no key {key:?} for {algorithm}")]
    UnknownKey { key: String, algorithm: &'static str },
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the token's claim {0:?} is missing or not valid")]
    Claim(String),
    #[error("the token is not for the audience {0:?}")]
    Audience(String),
    #[error("the token expired {ago_secs} s ago")]
    Expired { ago_secs: u64 },
    #[error("the token is not valid for another {wait_secs} s")]
    Early { wait_secs: u64 },
    /// The reason is logged. It can name files and hosts, so it is not part of the message.
    #[error("the keys of issuer {issuer:?} cannot be fetched; the node's log has the reason")]
    Unavailable { issuer: String, reason: FetchError },
}

impl TokenError {
    /// Returns true if the token could not be checked. It may be valid, so its holder should try again.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

/// The accepted issuers, and their keys as last fetched.
#[derive(Debug)]
pub struct Tokens {
    issuers: BTreeMap<String, (Issuer, Cache)>,
}

impl Tokens {
    /// Checks the configuration. Keys are fetched later, when a token needs them.
    pub fn new(issuers: Vec<Issuer>) -> Result<Self, IssuerError> {
        let mut by_name = BTreeMap::new();
        for issuer in issuers {
            let name = issuer.issuer.clone();
            let fields = [
                ("name", name.is_empty()),
                ("audience", issuer.audience.is_empty()),
                ("audience claim", issuer.audience_claim.as_deref() == Some("")),
                ("user claim", issuer.user_claim.is_empty()),
                ("roles claim", issuer.roles_claim.as_deref() == Some("")),
            ];
            if let Some((field, _)) = fields.into_iter().find(|(_, empty)| *empty) {
                return Err(IssuerError::Empty { issuer: name, field });
            }
            let source = Source::of(&issuer).ok_or_else(|| IssuerError::Address(name.clone()))?;
            let cache = Cache::new(issuer.clone(), source);
            if by_name.insert(name.clone(), (issuer, cache)).is_some() {
                return Err(IssuerError::Duplicate(name));
            }
        }
        Ok(Self { issuers: by_name })
    }

    /// Checks the signature and the claims of `token` at `now_secs` since 1970.
    ///
    /// May wait about 10 s for keys. If the call is cancelled, the fetch continues for other callers.
    pub async fn verify(&self, token: &str, now_secs: u64) -> Result<Bearer, TokenError> {
        let token = Token::parse(token)?;
        let name = token.issuer()?;
        let (issuer, cache) =
            self.issuers.get(name).ok_or_else(|| TokenError::UnknownIssuer(excerpt(name)))?;
        cache.keys_for(&token.signed, now_secs).await?.verify(&token.signed)?;
        token.bearer(issuer, now_secs)
    }
}

/// Shortens a stranger's text for an error.
fn excerpt(text: &str) -> String {
    text.chars().take(100).collect()
}
