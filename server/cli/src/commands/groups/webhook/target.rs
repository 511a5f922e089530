//! The HTTP request for one event, and the meaning of its answer.

use std::time::Duration;

use anabranch_client::{Delivery, Event, EventId};
use anabranch_core::happened::{RECOVERY_BYTES, RECOVERY_KEYS};
use anabranch_core::{Limits, timer};
use anabranch_procedures::webhook::{Cause, Failure, Target};
use anabranch_server::env::{Clock, SystemClock};
use anyhow::{Context, Result, bail};
use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use reqwest::{Client, Response, redirect};

use super::signing::Secrets;
use crate::commands::WrongUsage;
use crate::commands::print::as_json;
use crate::recovered::{first_id, first_identity};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// Bytes of an answer that are read, so that its connection can be used again.
const ANSWER_BYTES: usize = 64 * 1024;

pub struct Url {
    http: Client,
    url: reqwest::Url,
    secrets: Secrets,
    clock: SystemClock,
}

impl Url {
    pub fn new(url: &str, secrets: Secrets, headers: HeaderMap) -> Result<Self> {
        let url =
            reqwest::Url::parse(url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let Some(url) = url else {
            bail!(WrongUsage(
                "the URL must begin with http:// or https://, and name a host".to_owned()
            ));
        };
        // This fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut http = Client::builder()
            .user_agent("anabranch")
            .default_headers(headers)
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_WITHIN);
        if url.scheme() == "http" {
            // The system may have no root certificates.
            http = http.tls_certs_only([]);
        }
        let http = http.build().context("load the root certificates")?;
        Ok(Self { http, url, secrets, clock: SystemClock::new() })
    }

    /// Reads the header `Retry-After`, which has seconds or a date.
    fn retry_after(&self, answer: &Response) -> Duration {
        let text = answer.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let text = text.unwrap_or_default();
        let seconds = text.parse().ok().or_else(|| {
            let until = chrono::DateTime::parse_from_rfc2822(text).ok()?.timestamp();
            u64::try_from(until).ok()?.checked_sub(self.clock.unix_ms() / 1_000)
        });
        Duration::from_secs(seconds.unwrap_or(0))
    }
}

impl Target for Url {
    async fn post(&self, delivery: &Delivery, within: Duration) -> Result<(), Failure> {
        let Delivery { event, identity, .. } = delivery;
        let id = shared_id(event, *identity).unwrap_or_else(|| webhook_id(event));
        let unix_s = self.clock.unix_ms() / 1_000;
        let body = as_json(event);
        let request = self
            .http
            .post(self.url.clone())
            .timeout(within)
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-signature", self.secrets.sign(&id, unix_s, &body))
            .header("webhook-id", id)
            .header("webhook-timestamp", unix_s);
        let mut answer = request.body(body).send().await.map_err(unanswered)?;
        let cause = match answer.status().as_u16() {
            200..300 => None,
            410 => Some(Cause::Gone),
            // A proxy also answers 502 or 504 for one event that makes the target crash or hang.
            429 | 503 => Some(Cause::Busy { retry_after: self.retry_after(&answer) }),
            _ => Some(Cause::Unclear),
        };
        let mut bytes = 0;
        while bytes < ANSWER_BYTES
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            bytes += chunk.len();
        }
        cause.map_or(Ok(()), |cause| Err(Failure { cause, reason: answer.status().to_string() }))
    }
}

/// Returns the id by which a target skips a repeated event, if a retry can have stored that event in several regions.
fn shared_id(event: &Event, identity: Option<EventId>) -> Option<String> {
    let identity = identity.filter(|_| !event.metadata.contains_key(timer::ID_KEY))?;
    let identity = match first_identity(event) {
        // It had no retry key before its recovery.
        Some(first) if first == first_id(event) => return None,
        first => first.unwrap_or_else(|| identity.to_string()),
    };
    let hash = blake3::hash(format!("{}\0{identity}", event.stream).as_bytes());
    Some(hash.to_hex()[..32].to_owned())
}

/// Returns that id for any other event. A dot would not do: the copy that `regions recover-events` makes
/// has another one, and after a rollback, a new event may have the same one.
fn webhook_id(event: &Event) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{}\0{}\0", event.stream, first_id(event)).as_bytes());
    match event.metadata.get(timer::ID_KEY) {
        // A firing that was lost with its region is repeated at a later time.
        Some(timer) => hasher.update(format!("{timer}\0{}\0", event.kind).as_bytes()),
        None if has_room(event) => hasher.update(&event.happened_ms().to_le_bytes()),
        None => hasher.update(&event.payload),
    };
    hasher.finalize().to_hex()[..32].to_owned()
}

/// Returns true if a copy that release 0.4.0 made of the event had room for its time. The answer is the same for a copy.
fn has_room(event: &Event) -> bool {
    let own = event.metadata.iter().filter(|(key, _)| !RECOVERY_KEYS.contains(&key.as_str()));
    let sizes: Vec<usize> = own.map(|(key, value)| key.len() + value.len()).collect();
    sizes.len() + RECOVERY_KEYS.len() <= Limits::DEFAULT.metadata_entries
        && sizes.iter().sum::<usize>() + RECOVERY_BYTES <= Limits::DEFAULT.metadata_bytes
}

fn unanswered(error: reqwest::Error) -> Failure {
    // After the connection is made, the event may be the one that makes the target hang or crash.
    let cause = if error.is_connect() { Cause::Unreachable } else { Cause::Unclear };
    Failure { cause, reason: anyhow::Error::from(error.without_url()).root_cause().to_string() }
}

#[cfg(test)]
mod tests {
    use anabranch_client::{Dot, Place, Stamp};
    use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

    use super::*;

    /// Targets store these ids, so they must not change between releases.
    #[test]
    fn an_id_is_fixed_and_a_later_event_with_the_same_dot_has_another() {
        let origin = Origin {
            region: RegionName::new("eu").unwrap(),
            incarnation: Incarnation(1),
            shard: ShardId(0),
        };
        let at = |unix_ms| Event {
            dot: Dot { origin: origin.clone(), seq: Seq(7) },
            own_id: None,
            stream: "order-1".to_owned(),
            kind: "Placed".to_owned(),
            metadata: Default::default(),
            payload: Default::default(),
            stamp: Stamp::from_unix_ms(unix_ms),
            revision: 0,
            place: Place::Regional(0),
            concurrency: None,
            source: None,
        };
        assert_eq!(webhook_id(&at(1_800_000_000_000)), "791cb70a86c5c5d32a8db621699de688");
        assert_ne!(webhook_id(&at(1_800_000_000_000)), webhook_id(&at(1_800_000_000_001)));

        let lost = at(1_800_000_000_000);
        let copy_of = |lost: &Event, id| {
            let mut copy = lost.clone();
            crate::recovered::note_ids(&mut copy, id, lost.id());
            Event { own_id: Some(id), ..copy }
        };
        let copy = copy_of(&lost, EventId([1; 16]));
        assert_eq!(webhook_id(&copy), webhook_id(&lost));
        assert_eq!(
            webhook_id(&copy_of(&copy, EventId([3; 16]))),
            webhook_id(&lost),
            "it is lost twice"
        );
        let metadata = (0..64).map(|nth| (nth.to_string(), String::new())).collect();
        let full = Event { metadata, ..lost.clone() };
        assert_eq!(webhook_id(&copy_of(&full, EventId([1; 16]))), webhook_id(&full));
        assert_eq!(shared_id(&copy, copy.own_id), None, "it had no retry key");

        let key = EventId([9; 16]);
        let shared = shared_id(&lost, Some(key));
        assert_eq!(shared.as_deref(), Some("5a75122a273c661f9e83987ea5733792"));
        assert_eq!(shared_id(&at(1_800_000_000_001), Some(key)), shared);
        let mut retried = lost.clone();
        crate::recovered::note_ids(&mut retried, lost.id(), key);
        retried.own_id = Some(lost.id());
        for recovered in [copy_of(&retried, lost.id()), retried] {
            assert_eq!(shared_id(&recovered, recovered.own_id), shared);
        }

        let with_its_metadata = Event { own_id: Some(EventId([2; 16])), ..copy };
        assert_ne!(webhook_id(&with_its_metadata), webhook_id(&lost));
    }
}
