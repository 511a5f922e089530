//! SASL: from a client's messages to the gateway's credentials.
//!
//! Source: RFC 4616 (PLAIN), RFC 7628 (OAUTHBEARER), RFC 5802 (SCRAM).

use anabranch_core::Refusal;
use anabranch_core::kafka::Code;
use anabranch_gateway::Credentials;
use anabranch_gateway::topics::Fault;
use anabranch_login::scram::{Exchange, Scram};

use super::connection::Peer;
use super::wire::{Broken, In, Out, Read};

const MECHANISMS: [&str; 4] = ["PLAIN", "OAUTHBEARER", "SCRAM-SHA-256", "SCRAM-SHA-512"];

/// Progress of a connection's log-in.
pub(super) enum Sasl {
    NotBegun,
    Plain,
    Bearer,
    Scram(Scram),
    /// The client has its challenge.
    Challenged(Box<Exchange>),
    Done,
    /// The connection ends once the client is told.
    Failed(Refusal),
}

pub(super) async fn handshake(peer: &mut Peer, mut from: In, out: &mut Out) -> Read<bool> {
    let chosen = match &*from.text()? {
        // Its messages have no head. librdkafka wants it offered all the same.
        _ if from.version == 0 => Err(Code::UnsupportedVersion),
        "PLAIN" => Ok(Sasl::Plain),
        "OAUTHBEARER" => Ok(Sasl::Bearer),
        "SCRAM-SHA-256" => Ok(Sasl::Scram(Scram::Sha256)),
        "SCRAM-SHA-512" => Ok(Sasl::Scram(Scram::Sha512)),
        _ => Err(Code::UnsupportedSaslMechanism),
    };
    out.code(chosen.as_ref().err().copied()).length(MECHANISMS.len());
    MECHANISMS.into_iter().fold(out, Out::text);
    peer.sasl = chosen.unwrap_or(Sasl::NotBegun);
    Ok(true)
}

pub(super) async fn authenticate(
    Peer { session, sasl }: &mut Peer,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let message = from.bytes()?;
    let message = std::str::from_utf8(&message).unwrap_or_default();
    let mut reply = String::new();
    let credentials = match std::mem::replace(sasl, Sasl::NotBegun) {
        Sasl::Plain => plain(message),
        Sasl::Bearer => message
            .split('\x01')
            .find_map(|pair| pair.strip_prefix("auth=Bearer "))
            .map(|token| Credentials::Token(token.to_owned())),
        Sasl::Scram(scram) => {
            if let Some(exchange) = session.gateway().access().challenge(scram, message) {
                out.fault(0, None)
                    .bytes(exchange.challenge().as_bytes())
                    .since(1, |out| out.i64(0));
                *sasl = Sasl::Challenged(Box::new(exchange));
                return Ok(true);
            }
            None
        }
        Sasl::Challenged(exchange) => {
            let (proven, last) = exchange.finish(message).unzip();
            reply = last.unwrap_or_default();
            Some(Credentials::Scram { user: exchange.user().to_owned(), proven })
        }
        Sasl::NotBegun | Sasl::Done | Sasl::Failed(_) => {
            return Err(Broken::Malformed("no mechanism was chosen"));
        }
    };
    let gateway = session.kafka.gateway();
    let pass = gateway
        .access()
        .log_in(credentials.unwrap_or(Credentials::None), session.remote.address)
        .await;
    match gateway.check_member().and(pass) {
        Ok(pass) => {
            session.pass = pass;
            *sasl = Sasl::Done;
            out.fault(0, None).bytes(reply.as_bytes());
        }
        Err(refusal @ (Refusal::NotLoggedIn(_) | Refusal::Denied(_))) => {
            out.fault(0, Some(&Fault::new(Code::SaslAuthenticationFailed, &refusal))).bytes(&[]);
            *sasl = Sasl::Failed(refusal);
        }
        // These causes last, and no later answer has room for words. Clients log them, and retry after this code.
        Err(refusal) if gateway.is_isolated() || gateway.access().why_no_users().is_some() => {
            out.fault(0, Some(&Fault::new(Code::LeaderNotAvailable, &refusal))).bytes(&[]);
            *sasl = Sasl::Failed(refusal);
        }
        // Some applications give up after any failed log-in, but all try again after a lost connection.
        Err(refusal) => return Err(refusal.into()),
    }
    out.since(1, |out| out.i64(0));
    Ok(true)
}

fn plain(message: &str) -> Option<Credentials> {
    let (acts_as, rest) = message.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    (acts_as.is_empty() || acts_as == user)
        .then(|| Credentials::Password { user: user.to_owned(), password: password.to_owned() })
}
