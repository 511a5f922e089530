//! Logging in: from credentials to a pass.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_base::env::{Remote, blocking};
use anabranch_core::Refusal;
use anabranch_core::atlas::access::check_name;
use anabranch_core::refusal::{Inactive, Invalid};
use anabranch_gossip::Certified;
use anabranch_login::password;
use anabranch_login::scram::{Exchange, Scram};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use super::AccessSettings;
use super::audit::{Outcome, Record};
use super::pass::{Login, Pass};
use crate::Access;

/// Lengths of a password, in bytes.
const PASSWORD_BYTES_MIN: usize = 8;
const PASSWORD_BYTES_MAX: usize = 1_024;
/// Time after a wrong password in which no other password from the same address is hashed.
const WRONG_PAUSE: Duration = Duration::from_millis(200);
/// Bytes that a log-in counts as while it waits.
const WAITING_BYTES: usize = 64 * 1024;
/// Time after which a token is checked again, because its key may have been withdrawn.
const TOKEN_KEPT: Duration = Duration::from_secs(60);
/// Largest number of passwords, and of tokens, whose result is kept.
const KEPT_MAX: usize = 10_000;

/// Proof that a caller shows.
pub enum Credentials {
    /// None, or one that cannot be read.
    None,
    /// A certificate that TLS has checked.
    Certificate(Certified),
    /// The password of a built-in user.
    Password {
        /// Name of the user.
        user: String,
        /// The password.
        password: String,
    },
    /// The end of an exchange that began with [`Access::challenge`].
    Scram {
        /// Name of the user.
        user: String,
        /// Hash whose password the caller has proved to know. `None` if the proof was wrong.
        proven: Option<String>,
    },
    /// A JWT.
    Token(String),
}

impl Credentials {
    /// Returns the credentials of an HTTP request. Its header `authorization` counts before its certificate.
    pub fn of_request(header: Option<&HeaderValue>, remote: &Remote) -> Self {
        header
            .map_or_else(|| remote.certified.clone().map(Self::Certificate), Self::of_header)
            .unwrap_or(Self::None)
    }

    /// Source: RFC 6750 and RFC 7617.
    fn of_header(header: &HeaderValue) -> Option<Self> {
        let (scheme, secret) = header.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(secret.to_owned()));
        }
        let pair = String::from_utf8(STANDARD.decode(secret).ok()?).ok()?;
        let (user, password) =
            pair.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        Some(Self::Password { user: user.to_owned(), password: password.to_owned() })
    }
}

/// Results of earlier checks, by hashes of the secrets. Clients send their secret with each call.
pub(super) struct Secrets {
    passwords: Mutex<BTreeMap<[u8; 32], bool>>,
    tokens: Mutex<BTreeMap<[u8; 32], (Login, Instant)>>,
    /// One hash takes a core and many megabytes, so the node computes one at a time.
    hashing: Semaphore,
}

impl Default for Secrets {
    fn default() -> Self {
        Self { passwords: Mutex::default(), tokens: Mutex::default(), hashing: Semaphore::new(1) }
    }
}

fn keep<T>(kept: &Mutex<BTreeMap<[u8; 32], T>>, key: [u8; 32], result: T) {
    let mut kept = kept.lock();
    if kept.len() >= KEPT_MAX {
        kept.clear();
    }
    kept.insert(key, result);
}

/// Checks the length of a new password.
///
/// # Errors
/// It is too short or too long.
pub fn check_password(password: &str) -> Result<(), Invalid> {
    if (PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Ok(());
    }
    Err(Invalid::of(
        "password",
        format!("must have {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes"),
    ))
}

impl Access {
    /// Returns the pass of the caller at `from`. While access control is off, every caller counts as a node.
    ///
    /// # Errors
    /// [`Refusal::NotLoggedIn`], or [`Refusal::Denied`] for a user without any rule. Other refusals may be retried.
    pub async fn log_in(
        &self,
        credentials: Credentials,
        from: SocketAddr,
    ) -> Result<Arc<Pass>, Refusal> {
        let pass = self.identify(credentials, from.ip()).await?;
        self.door().gauges.count_connection(from, pass.quotas())?;
        Ok(pass)
    }

    /// Does the same as [`log_in`](Self::log_in), but does not count the connection for quotas.
    #[anabranch_base::boxed]
    pub async fn identify(
        &self,
        credentials: Credentials,
        address: IpAddr,
    ) -> Result<Arc<Pass>, Refusal> {
        let as_node = || Ok(self.pass_of_node(Caller::Address(address), ""));
        let Some(settings) = &self.gateway.settings().access else { return as_node() };
        let refuse = |why: &str| self.refuse(None, address, why);
        let login = match credentials {
            Credentials::None => {
                return Err(refuse(
                    "log in with a password, a token or a certificate; see docs/secure/access-control.md",
                ));
            }
            Credentials::Certificate(Certified::Region(region))
                if region == *self.gateway.identity().region() =>
            {
                return as_node();
            }
            Credentials::Certificate(Certified::Region(region)) => {
                return Err(refuse(&format!(
                    "the certificate of region {region} counts only in that region; log in as a user, such as with --user"
                )));
            }
            Credentials::Certificate(Certified::Nameless(_)) => {
                return Err(refuse(
                    "the certificate names no user; it needs one common name, and a CA in tls.client-ca",
                ));
            }
            Credentials::Certificate(Certified::Client(name)) => Login { name, ..Login::default() },
            Credentials::Password { user, password } => {
                self.by_password(user, password, address).await?
            }
            Credentials::Scram { user, proven } => self.by_proof(user, proven, address).await?,
            Credentials::Token(token) => self.by_token(settings, &token, address).await?,
        };
        check_name("the name of the user", &login.name)
            .map_err(|wrong| refuse(&wrong.to_string()))?;
        if self.has_expired(&login) {
            return Err(self.refuse(Some(&login.name), address, "the token has expired"));
        }
        let mut pass = Arc::new(self.issue(login, Some(address)));
        self.renew(&mut pass)?;
        if pass.permissions().is_some_and(|all| all.is_empty()) {
            self.door().audit.note(pass.record(Outcome::Denied, "anything"));
            return Err(self.unless_behind(Refusal::Denied(format!(
                "{} has no role with a permission{}",
                pass.name(),
                pass.unusable_roles()
            ))));
        }
        Ok(pass)
    }

    /// Returns the hash under which a new password is stored.
    ///
    /// # Errors
    /// The password is too short or too long.
    pub async fn hash_password(&self, password: String) -> Result<String, Invalid> {
        check_password(&password)?;
        let salt = self.gateway.inner.seeds.next_u128().to_le_bytes();
        let _hashing = self.door().secrets.hashing.acquire().await;
        Ok(blocking(move || password::hash(&password, salt)).await)
    }

    async fn by_password(
        &self,
        name: String,
        password: String,
        from: IpAddr,
    ) -> Result<Login, Refusal> {
        let hash = self.hash_of(&name);
        // A name that does not exist takes as long as one that does.
        if self.matches(&name, password, hash.as_deref().unwrap_or(password::NOBODY), from).await?
            && hash.is_some()
        {
            return Ok(Login { name, password: hash, ..Login::default() });
        }
        Err(self.wrong_password(&name, from))
    }

    /// Begins a log-in by SCRAM with the client's first message. Returns `None` if that is malformed.
    pub fn challenge(&self, scram: Scram, message: &str) -> Option<Exchange> {
        Exchange::begin(scram, message, self.gateway.seeds().next_u128(), |name| {
            // All nodes of the region show the same salt for an unknown name, and a stranger cannot compute it.
            let life = self.gateway.region(|region| region.born());
            let decoy = blake3::hash(format!("{life:?} {name}").as_bytes());
            (self.hash_of(name), *decoy.as_bytes().first_chunk().expect("a hash has 32 bytes"))
        })
    }

    async fn by_proof(
        &self,
        name: String,
        proven: Option<String>,
        from: IpAddr,
    ) -> Result<Login, Refusal> {
        let account = self.gateway.admission().account(Caller::Address(from));
        let _turn = account.log_in().await;
        if proven.is_some() {
            return Ok(Login { name, password: proven, ..Login::default() });
        }
        sleep(WRONG_PAUSE).await;
        Err(self.wrong_password(&name, from))
    }

    fn hash_of(&self, name: &str) -> Option<String> {
        self.gateway.region(|region| region.access().password(name).map(str::to_owned))
    }

    fn wrong_password(&self, name: &str, from: IpAddr) -> Refusal {
        // An unknown name is not recorded. It may be a password that was typed into the wrong field.
        self.unless_behind(self.refuse(
            self.hash_of(name).and(Some(name)),
            from,
            "the user or the password is wrong",
        ))
    }

    async fn matches(
        &self,
        name: &str,
        password: String,
        hash: &str,
        from: IpAddr,
    ) -> Result<bool, Refusal> {
        let key = blake3::hash(
            format!("{} {} {name}{hash}{password}", name.len(), hash.len()).as_bytes(),
        )
        .into();
        let known = || self.door().secrets.passwords.lock().get(&key).copied();
        if let Some(matches) = known() {
            return Ok(matches);
        }
        let account = self.gateway.admission().account(Caller::Address(from));
        let waiting = account.take(WAITING_BYTES)?;
        let turn = account.log_in().await;
        if let Some(matches) = known() {
            return Ok(matches);
        }
        let (reply, replied) = oneshot::channel();
        let secrets = Arc::clone(&self.door().secrets);
        let hash = hash.to_owned();
        // In a task of its own, because a caller that hangs up must not get its turn back sooner.
        tokio::spawn(async move {
            let hashing = secrets.hashing.acquire().await;
            let matches = blocking(move || password::verify(&password, &hash)).await;
            drop(hashing);
            keep(&secrets.passwords, key, matches);
            let _ = reply.send(matches);
            if !matches {
                sleep(WRONG_PAUSE).await;
            }
            drop((turn, waiting));
        });
        replied.await.map_err(|_| Refusal::no_leader("the node is shutting down"))
    }

    async fn by_token(
        &self,
        settings: &AccessSettings,
        token: &str,
        from: IpAddr,
    ) -> Result<Login, Refusal> {
        let kept = &self.door().secrets.tokens;
        let key = blake3::hash(token.as_bytes()).into();
        if let Some((login, _)) =
            kept.lock().get(&key).filter(|(_, since)| since.elapsed() < TOKEN_KEPT)
        {
            return Ok(login.clone());
        }
        let _waiting =
            self.gateway.admission().account(Caller::Address(from)).take(WAITING_BYTES)?;
        let bearer =
            match Box::pin(settings.tokens.verify(token, self.gateway.clock().unix_ms() / 1_000))
                .await
            {
                Ok(bearer) => bearer,
                Err(error) if error.is_temporary() => {
                    return Err(Refusal::no_leader(error.to_string()));
                }
                Err(error) => return Err(self.refuse(None, from, &error.to_string())),
            };
        let (claimed, unusable) =
            bearer.roles.into_iter().partition(|role| check_name("role", role).is_ok());
        let login = Login {
            name: format!("{}:{}", settings.issuers[&bearer.issuer], bearer.user),
            claimed,
            unusable,
            password: None,
            expires_ms: Some(bearer.expires_secs.saturating_mul(1_000)),
        };
        keep(kept, key, (login.clone(), Instant::now()));
        Ok(login)
    }

    fn refuse(&self, user: Option<&str>, from: IpAddr, why: &str) -> Refusal {
        self.door().audit.note(Record::new(Outcome::NotLoggedIn, user, Some(from), why));
        Refusal::NotLoggedIn(why.to_owned())
    }

    /// Lets the client ask another node, if this one may not have heard of the user yet.
    fn unless_behind(&self, refusal: Refusal) -> Refusal {
        let shard = self.gateway.first_shard();
        let is_guest = shard.region(|region| region.inactive()) == Some(Inactive::Guest);
        let catches_up = is_guest.then_some("the region has not joined yet, and catches up");
        match shard.why_not_healthy().or(catches_up) {
            Some(why) => Refusal::no_leader(format!("{refusal}, as far as this node knows; {why}")),
            None => refusal,
        }
    }
}
