//! The section `[access]`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anabranch_core::atlas::access::check_name;
use anabranch_core::groups::is_name;
use anabranch_login::{KeySource, Tokens};
use serde::{Deserialize, Serialize};

use super::{ConfigError, Span};
use crate::gateway::AccessSettings;

/// With a shorter limit, an election could lock the users out.
const CUT_OFF_LEAST: Span = Span::millis(5_000);

/// Access control.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Access {
    /// True if callers must log in. Clients are then served over TLS only.
    pub enabled: bool,
    /// Time for which a node serves users after it has last heard from a majority of the regions.
    pub cut_off_limit: Span,
    /// Makers of tokens, by a short name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub issuers: BTreeMap<String, Issuer>,
}

/// Maker of tokens. Without `keys-url` and `keys-file`, its keys are found by OpenID Connect discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Issuer {
    /// Value of the claim `iss`.
    pub issuer: String,
    /// Value that the audience claim must have.
    pub audience: String,
    /// Claim with the audience; `aud` by default.
    pub audience_claim: Option<String>,
    /// Address of its keys (JWKS).
    pub keys_url: Option<String>,
    /// File with its keys (JWKS).
    pub keys_file: Option<PathBuf>,
    /// PEM file with the authorities of the servers that have its keys; those of the system by default.
    pub ca_file: Option<PathBuf>,
    /// File with a bearer token for these servers.
    pub token_file: Option<PathBuf>,
    /// Claim with the name of the user; `sub` by default.
    pub user_claim: Option<String>,
    /// True if the issuer verifies all e-mail addresses or phone numbers, but its tokens do not say so.
    pub assume_verified: Option<bool>,
    /// Claim with roles of the user. Without it, a token gives no roles.
    pub roles_claim: Option<String>,
    /// Role for each value of that claim. Without it, each value is the name of a role.
    pub roles: Option<BTreeMap<String, String>>,
}

impl Access {
    /// Access control as it is by default. The limit outlasts a weekend.
    pub const DEFAULT: Self = Self {
        enabled: true,
        cut_off_limit: Span::millis(3 * 86_400_000),
        issuers: BTreeMap::new(),
    };

    /// Lets every caller do everything.
    pub fn off() -> Self {
        Self { enabled: false, ..Self::default() }
    }

    pub(super) fn validate(&self) -> Result<Option<AccessSettings>, ConfigError> {
        if self.cut_off_limit < CUT_OFF_LEAST {
            return Err(ConfigError::invalid(
                "access.cut-off-limit",
                self.cut_off_limit,
                format!("must be at least {CUT_OFF_LEAST}"),
            ));
        }
        let issuers = self.issuers.iter().map(|(name, issuer)| issuer.clone().validate(name));
        let tokens = Tokens::new(issuers.collect::<Result<_, _>>()?);
        let tokens = tokens.map_err(|error| {
            ConfigError::invalid(
                "access.issuers",
                format!("{:?}", self.issuers.keys()),
                error.to_string(),
            )
        })?;
        Ok(self.enabled.then(|| AccessSettings {
            cut_off_limit: self.cut_off_limit.0,
            tokens: tokens.into(),
            issuers: self
                .issuers
                .iter()
                .map(|(name, one)| (one.issuer.clone(), name.clone()))
                .collect(),
        }))
    }
}

impl Default for Access {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Issuer {
    pub(super) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        [&mut self.keys_file, &mut self.ca_file, &mut self.token_file].into_iter().flatten()
    }

    fn validate(self, name: &str) -> Result<anabranch_login::Issuer, ConfigError> {
        if !is_name(name) {
            return Err(ConfigError::invalid(
                "access.issuers",
                format!("{name:?}"),
                "must be a name of letters, digits, '-', '_' or '.'",
            ));
        }
        let Self {
            issuer,
            audience,
            audience_claim,
            keys_url,
            keys_file,
            ca_file,
            token_file,
            user_claim,
            assume_verified,
            roles_claim,
            roles,
        } = self;
        for role in roles.iter().flat_map(BTreeMap::values) {
            let wrong = |problem: &str| {
                ConfigError::invalid(
                    format!("access.issuers.{name}.roles"),
                    format!("{role:?}"),
                    problem,
                )
            };
            check_name("role", role).map_err(|invalid| wrong(&invalid.problem))?;
            if roles_claim.is_none() {
                return Err(wrong("needs roles-claim"));
            }
        }
        let keys = match (keys_url, keys_file) {
            (None, None) => KeySource::Discover,
            (Some(url), None) => KeySource::Url(url),
            (None, Some(file)) => KeySource::File(file),
            (Some(url), Some(_)) => {
                return Err(ConfigError::invalid(
                    format!("access.issuers.{name}.keys-url"),
                    url,
                    "cannot be set together with keys-file",
                ));
            }
        };
        Ok(anabranch_login::Issuer {
            issuer,
            audience,
            audience_claim,
            keys,
            ca_file,
            token_file,
            user_claim: user_claim.unwrap_or("sub".to_owned()),
            assume_verified: assume_verified.unwrap_or(false),
            roles_claim,
            roles,
        })
    }
}
