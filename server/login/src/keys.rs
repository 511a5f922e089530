//! Public keys and signatures. Source: RFC 7517 (JWKS), RFC 7518 section 3, RFC 8037 (EdDSA).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{FetchError, TokenError, excerpt};

/// The most keys that are tried for one token. Several can fit if the token names none.
const TRIES_MAX: usize = 8;

/// An accepted value of `alg`. `none` and HMAC are left out on purpose: all keys here are public.
pub(crate) struct Algorithm(&'static str, Scheme);

enum Scheme {
    Rsa(&'static RsaParameters),
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

static ALGORITHMS: [Algorithm; 10] = [
    Algorithm("RS256", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256)),
    Algorithm("RS384", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384)),
    Algorithm("RS512", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512)),
    Algorithm("PS256", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA256)),
    Algorithm("PS384", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA384)),
    Algorithm("PS512", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA512)),
    Algorithm("ES256", Scheme::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED)),
    Algorithm("ES384", Scheme::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED)),
    Algorithm("EdDSA", Scheme::Curve("Ed25519", &signature::ED25519)),
    Algorithm("Ed25519", Scheme::Curve("Ed25519", &signature::ED25519)),
];

impl Algorithm {
    pub fn named(name: &str) -> Option<&'static Self> {
        ALGORITHMS.iter().find(|algorithm| algorithm.0 == name)
    }
}

/// A message with its signature.
pub(crate) struct Signed<'a> {
    pub algorithm: &'static Algorithm,
    pub kid: Option<String>,
    pub message: &'a str,
    pub signature: Vec<u8>,
}

/// The keys of one issuer.
#[derive(Debug, Default)]
pub(crate) struct Keys(Vec<Key>);

impl Keys {
    /// Reads a JWKS document. Skips keys that it does not understand, as RFC 7517 section 5 asks.
    pub fn parse(document: &[u8]) -> Result<Self, FetchError> {
        #[derive(Deserialize)]
        struct Set<'a> {
            #[serde(borrow)]
            keys: Vec<&'a RawValue>,
        }
        let set: Set = serde_json::from_slice(document).map_err(|_| FetchError::NotKeys)?;
        Ok(Self(set.keys.iter().filter_map(|key| serde_json::from_str(key.get()).ok()).collect()))
    }

    pub fn has_key_for(&self, signed: &Signed) -> bool {
        self.0.iter().any(|key| key.fits(signed))
    }

    pub fn verify(&self, signed: &Signed) -> Result<(), TokenError> {
        if !self.has_key_for(signed) {
            let key = excerpt(signed.kid.as_deref().unwrap_or_default());
            return Err(TokenError::UnknownKey { key, algorithm: signed.algorithm.0 });
        }
        let mut fitting = self.0.iter().filter(|key| key.fits(signed)).take(TRIES_MAX);
        fitting.find_map(|key| key.verify(signed)).ok_or(TokenError::Signature)
    }
}

#[derive(Debug, Deserialize)]
struct Key {
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    kty: String,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl Key {
    fn fits(&self, signed: &Signed) -> bool {
        let Algorithm(name, scheme) = signed.algorithm;
        let same_kind = match scheme {
            Scheme::Rsa(_) => self.kty == "RSA",
            Scheme::Curve(curve, _) => self.crv.as_deref() == Some(curve),
        };
        same_kind
            && (signed.kid.is_none() || signed.kid == self.kid)
            && self.alg.as_ref().is_none_or(|alg| alg == name)
            && self.r#use.as_ref().is_none_or(|purpose| purpose == "sig")
            && self.key_ops.as_ref().is_none_or(|ops| ops.iter().any(|op| op == "verify"))
    }

    fn verify(&self, signed: &Signed) -> Option<()> {
        // Some issuers pad the text, or put a zero before the modulus.
        let bytes = |field: &Option<String>| base64url(field.as_ref()?.trim_end_matches('='));
        let number =
            |field| Some(Vec::from_iter(bytes(field)?.into_iter().skip_while(|&byte| byte == 0)));
        let message = signed.message.as_bytes();
        match signed.algorithm.1 {
            Scheme::Rsa(padding) => {
                let key = RsaPublicKeyComponents { n: number(&self.n)?, e: number(&self.e)? };
                key.verify(padding, message, &signed.signature).ok()
            }
            Scheme::Curve(_, curve) => {
                let point = match self.kty.as_str() {
                    // The 4 marks an uncompressed point (SEC 1, section 2.3.3).
                    "EC" => [vec![4], bytes(&self.x)?, bytes(&self.y)?].concat(),
                    "OKP" => bytes(&self.x)?,
                    _ => return None,
                };
                UnparsedPublicKey::new(curve, point).verify(message, &signed.signature).ok()
            }
        }
    }
}

pub(crate) fn base64url(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}
