//! The parts of a JWT, and the rules for its claims.

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use crate::keys::{Algorithm, Signed, base64url};
use crate::{Bearer, Issuer, TokenError, excerpt};

/// The longest token. It has room for 200 group ids.
pub(crate) const BYTES_MAX: usize = 16 << 10;
const USER_BYTES_MAX: usize = 256;
/// The time by which the issuer's clock may be ahead. A new token is used at once, so only `nbf` needs it.
const SKEW_SECS: u64 = 60;

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

/// A token that is well formed, and not verified yet.
pub(crate) struct Token<'a> {
    pub signed: Signed<'a>,
    claims: Value,
}

impl<'a> Token<'a> {
    pub fn parse(text: &'a str) -> Result<Self, TokenError> {
        if text.len() > BYTES_MAX {
            return Err(TokenError::TooLong(text.len()));
        }
        let (message, signature) = text.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::Malformed)?;
        let Header { alg, kid, crit } = json(header)?;
        if crit.is_some() {
            return Err(TokenError::Extension);
        }
        let algorithm =
            Algorithm::named(&alg).ok_or_else(|| TokenError::Algorithm(excerpt(&alg)))?;
        let signature = base64url(signature).ok_or(TokenError::Malformed)?;
        Ok(Self { signed: Signed { algorithm, kid, message, signature }, claims: json(claims)? })
    }

    pub fn issuer(&self) -> Result<&str, TokenError> {
        self.required("iss", Value::as_str)
    }

    /// Checks the claims. The caller has checked the signature.
    pub fn bearer(&self, issuer: &Issuer, now_secs: u64) -> Result<Bearer, TokenError> {
        let audience_claim = issuer.audience_claim.as_deref().unwrap_or("aud");
        if !self.required(audience_claim, texts)?.contains(&issuer.audience) {
            return Err(TokenError::Audience(issuer.audience.clone()));
        }
        let expires_secs = self.required("exp", seconds)?;
        if let Some(ago_secs) = now_secs.checked_sub(expires_secs) {
            return Err(TokenError::Expired { ago_secs });
        }
        let wait_secs = self.optional("nbf", seconds)?.unwrap_or(0).saturating_sub(now_secs);
        if wait_secs > SKEW_SECS {
            return Err(TokenError::Early { wait_secs });
        }
        self.check_verified(issuer)?;
        let user = self.required(&issuer.user_claim, user)?;
        Ok(Bearer { issuer: issuer.issuer.clone(), user, roles: self.roles(issuer)?, expires_secs })
    }

    fn roles(&self, issuer: &Issuer) -> Result<Vec<String>, TokenError> {
        let Some(claim) = issuer.roles_claim.as_deref() else { return Ok(Vec::new()) };
        // Only scopes are split. The group "former admins" must not give the role "admins".
        let read = if matches!(claim, "scope" | "scp") { scopes } else { texts };
        let values = self.optional(claim, read)?.unwrap_or_default();
        Ok(match &issuer.roles {
            Some(roles) => values.iter().filter_map(|value| roles.get(value)).cloned().collect(),
            None => values,
        })
    }

    /// Requires the issuer's word that an address or a phone number is the user's own. Many issuers let a user type in any.
    fn check_verified(&self, issuer: &Issuer) -> Result<(), TokenError> {
        let claim = &issuer.user_claim;
        if !claim.ends_with("email") && !claim.ends_with("phone_number") {
            return Ok(());
        }
        // Some issuers write these claims as text.
        let yes = |value: &Value| (value == true || value == "true" || value == "1").then_some(());
        let standard = format!("{claim}_verified");
        let mut is_verified = self.optional(&standard, yes)?.is_some();
        if claim == "email" {
            // Microsoft Entra ID has a claim of its own.
            is_verified |= self.optional("xms_edov", yes)?.is_some();
        }
        if is_verified || issuer.assume_verified {
            Ok(())
        } else {
            Err(TokenError::Claim(standard))
        }
    }

    fn required<'t, T>(
        &'t self,
        path: &str,
        read: fn(&'t Value) -> Option<T>,
    ) -> Result<T, TokenError> {
        find(&self.claims, path).and_then(read).ok_or_else(|| TokenError::Claim(path.into()))
    }

    fn optional<T>(
        &self,
        path: &str,
        read: fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, TokenError> {
        find(&self.claims, path).map(|_| self.required(path, read)).transpose()
    }
}

fn json<T: DeserializeOwned>(part: &str) -> Result<T, TokenError> {
    base64url(part)
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .ok_or(TokenError::Malformed)
}

/// Follows a dotted path. Names may contain dots too, as in `https://example.com/roles`.
fn find<'v>(value: &'v Value, path: &str) -> Option<&'v Value> {
    path.match_indices('.')
        .find_map(|(dot, _)| find(value.get(&path[..dot])?, &path[dot + 1..]))
        .or_else(|| value.get(path))
}

/// Reads a time, which may have a fraction. The cast rounds down, and saturates.
fn seconds(value: &Value) -> Option<u64> {
    value.as_f64().map(|seconds| seconds as u64)
}

/// Reads one text, or a list of texts.
fn texts(value: &Value) -> Option<Vec<String>> {
    let list = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    list.iter().map(|text| text.as_str().map(String::from)).collect()
}

/// Reads one text with spaces between its scopes, or a list of scopes.
fn scopes(value: &Value) -> Option<Vec<String>> {
    let Some(text) = value.as_str() else { return texts(value) };
    Some(text.split(' ').filter(|scope| !scope.is_empty()).map(String::from).collect())
}

fn user(value: &Value) -> Option<String> {
    let name = value.as_str()?;
    let valid = (1..=USER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    valid.then(|| name.into())
}
