use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;

use super::*;
use crate::cache::{FRESH_SECS, PAUSE_SECS};
use crate::keys::{Algorithm, Keys, Signed, base64url};

const NOW: u64 = 1_800_000_000;
const NAME: &str = "https://login.example";
const DISCOVERY: &str = "/.well-known/openid-configuration";

fn issuer(name: &str, keys: KeySource) -> Issuer {
    Issuer {
        issuer: name.into(),
        audience: "anabranch".into(),
        keys,
        user_claim: "sub".into(),
        roles_claim: Some("roles".into()),
        ..Issuer::default()
    }
}

fn recorded() -> Issuer {
    issuer(NAME, KeySource::File(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/jwks.json").into()))
}

/// Sets the fields of `changes`, and removes those that are null.
fn changed(mut object: Value, changes: Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

fn pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).unwrap()
}

fn jwk(key: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": key.to_string(), "x": BASE64.encode(pair(key).public_key())})
}

fn keys(list: Value) -> Keys {
    Keys::parse(json!({"keys": list}).to_string().as_bytes()).unwrap()
}

fn sign(key: u8, header: Value, claims: Value) -> String {
    let header = changed(json!({"alg": "EdDSA", "kid": key.to_string()}), header);
    let claims =
        changed(json!({"iss": NAME, "aud": "anabranch", "sub": "alice", "exp": 2 * NOW}), claims);
    let message = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{message}.{}", BASE64.encode(pair(key).sign(message.as_bytes())))
}

fn bearer(issuer: &Issuer, claims: Value) -> Result<Bearer, TokenError> {
    Token::parse(&sign(1, json!({}), claims))?.bearer(issuer, NOW)
}

fn unknown(key: &str, algorithm: &'static str) -> TokenError {
    TokenError::UnknownKey { key: key.into(), algorithm }
}

/// Stops tokio's clock while the result lives, so that no time limit strikes on a busy machine. A paused clock does
/// not advance by itself while a blocking task runs.
fn stop_time() -> impl Sized {
    tokio::time::pause();
    let (guard, dropped) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

#[tokio::test]
async fn tokens_from_pyjwt_are_accepted_until_they_are_changed() {
    let _stopped = stop_time();
    let tokens = Tokens::new(vec![recorded()]).unwrap();
    let mut made: BTreeMap<&str, &str> =
        serde_json::from_str(include_str!("../testdata/tokens.json")).unwrap();
    let weak = made.remove("weak RS256").unwrap();
    assert_eq!(tokens.verify(weak, NOW).await, Err(TokenError::Signature));
    let alice = Bearer {
        issuer: "https://login.example".into(),
        user: "alice".into(),
        roles: vec!["readers".into()],
        expires_secs: 4_102_444_800,
    };
    let root = sign(1, json!({}), json!({"sub": "root"}));
    for (name, token) in made {
        assert_eq!(tokens.verify(token, NOW).await.as_ref(), Ok(&alice), "{name}");
        let parts = Vec::from_iter(token.split('.'));
        let zeroes = "A".repeat(parts[2].len());
        for (part, forged) in [(1, root.split('.').nth(1).unwrap()), (2, &zeroes), (2, "")] {
            let token = token.replace(parts[part], forged);
            assert_eq!(tokens.verify(&token, NOW).await, Err(TokenError::Signature), "{name}");
        }
    }
}

#[test]
fn the_signatures_of_rfc_7515_a3_and_rfc_8037_a4_are_valid() {
    let keys = keys(json!([
        {"kty": "EC", "crv": "P-256", "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
            "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"},
        {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"},
    ]));
    let examples = [
        (
            "ES256",
            "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ",
            "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        ),
        (
            "EdDSA",
            "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc",
            "hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg",
        ),
    ];
    for (name, message, signature) in examples {
        let algorithm = Algorithm::named(name).unwrap();
        let signature = base64url(signature).unwrap();
        assert_eq!(keys.verify(&Signed { algorithm, kid: None, message, signature }), Ok(()));
    }
}

#[tokio::test]
async fn forged_tokens_are_refused() {
    let _stopped = stop_time();
    // Key 1 is a valid key, but of the other issuer.
    let other = Provider::start().await;
    let tokens = Tokens::new(vec![recorded(), issuer(&other.name, KeySource::Discover)]).unwrap();
    tokens.verify(&other.token(1), NOW).await.unwrap();
    let with = |header| sign(1, header, json!({}));
    let alice = include_str!("../testdata/alice.jwt");
    let cases = [
        (with(json!({"alg": "none"})), TokenError::Algorithm("none".into())),
        (with(json!({"alg": "HS256", "kid": "rsa"})), TokenError::Algorithm("HS256".into())),
        (with(json!({"alg": "ES256", "kid": "p384"})), unknown("p384", "ES256")),
        (with(json!({"alg": null})), TokenError::Malformed),
        (with(json!({"jku": format!("{}/keys", other.name)})), unknown("1", "EdDSA")),
        (with(json!({"kid": null, "jwk": jwk(1)})), TokenError::Signature),
        (with(json!({"kid": "\n".repeat(5000)})), unknown(&"\n".repeat(100), "EdDSA")),
        (with(json!({"crit": ["b64"], "b64": false})), TokenError::Extension),
        (sign(1, json!({}), json!({"iss": "x"})), TokenError::UnknownIssuer("x".into())),
        (format!("{alice}=="), TokenError::Malformed),
        (format!("{alice}."), TokenError::Malformed),
        (String::new(), TokenError::Malformed),
        ("a".repeat(16_385), TokenError::TooLong(16_385)),
    ];
    for (token, error) in cases {
        assert!(!error.is_temporary() && !error.to_string().contains('\n'));
        assert_eq!(tokens.verify(&token, NOW).await, Err(error));
    }
}

#[test]
fn a_key_serves_only_its_stated_purpose() {
    let token = sign(1, json!({}), json!({}));
    let signed = Token::parse(&token).unwrap().signed;
    let verify = |limits| keys(json!([7, {"kty": "new"}, changed(jwk(1), limits)])).verify(&signed);
    assert_eq!(verify(json!({"use": "sig", "alg": "EdDSA", "key_ops": ["verify"]})), Ok(()));
    for limits in [json!({"use": "enc"}), json!({"alg": "ES256"}), json!({"key_ops": ["encrypt"]})]
    {
        assert_eq!(verify(limits), Err(unknown("1", "EdDSA")));
    }
}

#[test]
fn every_claim_is_checked() {
    let claim = |name: &str| Some(TokenError::Claim(name.into()));
    let cases = [
        (json!({"exp": NOW as f64 + 1.5, "nbf": NOW + 60, "aud": ["x", "anabranch"]}), None),
        (json!({"exp": NOW}), Some(TokenError::Expired { ago_secs: 0 })),
        (json!({"exp": -1}), Some(TokenError::Expired { ago_secs: NOW })),
        (json!({"exp": null}), claim("exp")),
        (json!({"nbf": NOW + 61}), Some(TokenError::Early { wait_secs: 61 })),
        (json!({"nbf": "soon"}), claim("nbf")),
        (json!({"aud": "anabranch2"}), Some(TokenError::Audience("anabranch".into()))),
        (json!({"aud": null}), claim("aud")),
        (json!({"sub": ""}), claim("sub")),
        (json!({"sub": "a\nb"}), claim("sub")),
        (json!({"sub": "a".repeat(257)}), claim("sub")),
        (json!({"roles": ["a", 1]}), claim("roles")),
    ];
    for (claims, error) in cases {
        assert_eq!(bearer(&recorded(), claims.clone()).err(), error, "{claims}");
    }
    let by_email = Issuer { user_claim: "email".into(), ..recorded() };
    let with = |verified| bearer(&by_email, json!({"email": "a@b", "email_verified": verified}));
    assert_eq!(with(true).unwrap().user, "a@b");
    assert_eq!(with(false).err(), claim("email_verified"));
}

#[test]
fn an_address_or_a_number_names_a_user_only_if_it_is_verified() {
    // Each case says if the token is accepted without `assume_verified`, and with it.
    let cases = [
        ("email", json!({}), [false, true]),
        ("email", json!({"email_verified": "true"}), [true, true]),
        ("email", json!({"xms_edov": true}), [true, true]),
        ("email", json!({"xms_edov": false}), [false, false]),
        ("email", json!({"email_verified": true, "xms_edov": false}), [false, false]),
        ("https://a.example/email", json!({"email_verified": false}), [false, true]),
        (
            "https://a.example/email",
            json!({"https://a.example/email_verified": true}),
            [true, true],
        ),
        ("phone_number", json!({"email_verified": true}), [false, true]),
        ("phone_number", json!({"phone_number_verified": false}), [false, false]),
    ];
    for (name, mut claims, expected) in cases {
        claims[name] = "ann".into();
        let accepted = [false, true].map(|assume_verified| {
            let issuer = Issuer { user_claim: name.into(), assume_verified, ..recorded() };
            bearer(&issuer, claims.clone()).is_ok()
        });
        assert_eq!(accepted, expected, "{claims}");
    }
}

#[test]
fn roles_are_found_by_a_dotted_path() {
    let cases = [
        ("realm_access.roles", json!({"realm_access": {"roles": ["a", "b"]}}), vec!["a", "b"]),
        ("apps.my.app.roles", json!({"apps": {"my.app": {"roles": ["a"]}}}), vec!["a"]),
        ("https://a.example/roles", json!({"https://a.example/roles": "a b"}), vec!["a b"]),
        ("scope", json!({"scope": "a  b"}), vec!["a", "b"]),
        ("scp", json!({"scp": ["a", "b c"]}), vec!["a", "b c"]),
        ("realm_access.roles", json!({"roles": ["a"]}), vec![]),
    ];
    for (path, claims, roles) in cases {
        let issuer = Issuer { roles_claim: Some(path.into()), ..recorded() };
        assert_eq!(bearer(&issuer, claims).unwrap().roles, roles);
    }
}

#[test]
fn with_a_map_only_its_groups_give_roles() {
    let roles = Some([("Event Writers".into(), "writers".into())].into());
    let claims = json!({"roles": ["admins", "Event Writers"]});
    assert_eq!(bearer(&Issuer { roles, ..recorded() }, claims).unwrap().roles, ["writers"]);
}

#[test]
fn the_audience_can_be_in_another_claim() {
    let issuer = Issuer { audience_claim: Some("client_id".into()), ..recorded() };
    bearer(&issuer, json!({"aud": null, "client_id": "anabranch"})).unwrap();
    assert_eq!(
        bearer(&issuer, json!({"client_id": "x"})),
        Err(TokenError::Audience("anabranch".into()))
    );
    assert_eq!(bearer(&issuer, json!({})), Err(TokenError::Claim("client_id".into())));
}

#[tokio::test]
async fn discovery_and_keys_are_fetched_with_the_configured_token() {
    let _stopped = stop_time();
    let provider = Provider::start().await;
    let token_file = Some(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/alice.jwt").into());
    let tokens =
        Tokens::new(vec![Issuer { token_file, ..issuer(&provider.name, KeySource::Discover) }]);
    tokens.unwrap().verify(&provider.token(1), NOW).await.unwrap();
    let sent = format!("authorization: Bearer {}", include_str!("../testdata/alice.jwt").trim());
    assert_eq!(provider.headers.lock().unwrap().iter().filter(|line| **line == sent).count(), 2);
}

#[test]
fn mistakes_in_the_configuration_are_refused() {
    let accepts = |address: &str| {
        [issuer(address, KeySource::Discover), issuer(NAME, KeySource::Url(address.into()))]
            .map(|issuer| Tokens::new(vec![issuer]).is_ok())
    };
    for address in [NAME, "http://localhost:1", "http://127.0.0.1", "http://[::1]:1/a"] {
        assert_eq!(accepts(address), [true; 2], "{address}");
    }
    for address in [
        "http://10.0.0.1",
        "http://localhost.example",
        "http://127.0.0.1@a.example",
        "ftp://localhost",
        "a",
    ] {
        assert_eq!(accepts(address), [false; 2], "{address}");
    }
    assert_eq!(Tokens::new(vec![recorded(); 2]).unwrap_err(), IssuerError::Duplicate(NAME.into()));
    let error = Tokens::new(vec![Issuer { audience: String::new(), ..recorded() }]).unwrap_err();
    assert_eq!(error, IssuerError::Empty { issuer: NAME.into(), field: "audience" });
}

/// An issuer on loopback, and the [`Tokens`] that trust it. It never answers a path that has no page.
struct Provider {
    name: String,
    tokens: Tokens,
    pages: Mutex<BTreeMap<&'static str, String>>,
    asked: Mutex<Vec<String>>,
    headers: Mutex<Vec<String>>,
}

impl Provider {
    async fn start() -> Arc<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = format!("http://{}", listener.local_addr().unwrap());
        let discovery = json!({"issuer": name, "jwks_uri": format!("{name}/keys")});
        let tokens = Tokens::new(vec![issuer(&name, KeySource::Discover)]).unwrap();
        let provider = Arc::new(Self {
            name,
            tokens,
            pages: Mutex::default(),
            asked: Mutex::default(),
            headers: Mutex::default(),
        });
        provider.serve(DISCOVERY, 200, discovery);
        provider.publish(&[1]);
        let this = provider.clone();
        tokio::spawn(async move {
            loop {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                let request = lines.next_line().await.unwrap().unwrap();
                while let Some(header) =
                    lines.next_line().await.unwrap().filter(|line| !line.is_empty())
                {
                    this.headers.lock().unwrap().push(header);
                }
                let path = request.split(' ').nth(1).unwrap();
                this.asked.lock().unwrap().push(path.into());
                let page = this.pages.lock().unwrap().get(path).cloned();
                match page {
                    Some(page) => drop(lines.get_mut().write_all(page.as_bytes()).await),
                    None => std::future::pending().await,
                }
            }
        });
        provider
    }

    fn serve(&self, path: &'static str, status: u16, body: Value) {
        let page =
            format!("HTTP/1.1 {status} X\r\nlocation: /keys\r\nconnection: close\r\n\r\n{body}");
        self.pages.lock().unwrap().insert(path, page);
    }

    fn publish(&self, keys: &[u8]) {
        self.serve("/keys", 200, json!({"keys": Vec::from_iter(keys.iter().copied().map(jwk))}));
    }

    fn fetches(&self) -> usize {
        self.asked.lock().unwrap().iter().filter(|path| *path == "/keys").count()
    }

    fn token(&self, key: u8) -> String {
        sign(key, json!({}), json!({"iss": self.name}))
    }

    async fn verify(&self, key: u8, now_secs: u64) -> Result<(), TokenError> {
        self.tokens.verify(&self.token(key), now_secs).await.map(drop)
    }

    fn unavailable(&self, reason: FetchError) -> Result<(), TokenError> {
        Err(TokenError::Unavailable { issuer: self.name.clone(), reason })
    }
}

#[tokio::test]
async fn a_new_key_is_learned_and_a_withdrawn_key_is_forgotten() {
    let _stopped = stop_time();
    let provider = Provider::start().await;
    assert_eq!(provider.verify(1, NOW - PAUSE_SECS).await, Ok(()));
    provider.publish(&[1, 2]);
    assert_eq!(provider.verify(2, NOW - 1).await, Err(unknown("2", "EdDSA")));
    assert_eq!(provider.verify(2, NOW).await, Ok(()));
    provider.publish(&[2]);
    assert_eq!(provider.verify(1, NOW + FRESH_SECS - 1).await, Ok(()));
    assert_eq!(provider.verify(1, NOW + FRESH_SECS).await, Err(unknown("1", "EdDSA")));
    provider.publish(&[]);
    assert_eq!(provider.verify(2, 0).await, Err(unknown("2", "EdDSA")), "the clock jumped back");
    assert_eq!(provider.fetches(), 4);
}

#[tokio::test]
async fn callers_share_one_fetch_even_if_the_first_gives_up() {
    let _stopped = stop_time();
    let provider = Provider::start().await;
    tokio::select! {
        biased;
        _ = provider.verify(9, NOW) => panic!("the keys cannot be here yet"),
        () = async {} => {}
    }
    let calls = JoinSet::from_iter((0..20).map(|key| {
        let provider = provider.clone();
        async move { assert_eq!(provider.verify(key, NOW).await.is_ok(), key == 1) }
    }));
    calls.join_all().await;
    assert_eq!(provider.fetches(), 1);
}

#[tokio::test]
async fn old_keys_serve_while_the_issuer_answers_badly() {
    let _stopped = stop_time();
    let plain = "http://10.0.0.1/keys";
    let cases = [
        ("/keys", 503, json!({"keys": []}), FetchError::Status(503)),
        ("/keys", 302, json!({}), FetchError::Status(302)),
        ("/keys", 200, json!({}), FetchError::NotKeys),
        ("/keys", 200, json!({"keys": ["x".repeat(fetch::BYTES_MAX)]}), FetchError::TooLong),
        (DISCOVERY, 200, json!({}), FetchError::NotDiscovery),
        (
            DISCOVERY,
            200,
            json!({"issuer": "x", "jwks_uri": ""}),
            FetchError::OtherIssuer("x".into()),
        ),
        (DISCOVERY, 200, json!({"jwks_uri": plain}), FetchError::Insecure(plain.into())),
    ];
    for (path, status, body, reason) in cases {
        let provider = Provider::start().await;
        assert_eq!(provider.verify(1, NOW - FRESH_SECS).await, Ok(()));
        let healthy = provider.pages.lock().unwrap().clone();
        provider.serve(path, status, changed(json!({"issuer": provider.name}), body));
        assert_eq!(provider.verify(1, NOW).await, Ok(()));
        assert_eq!(provider.verify(2, NOW).await, provider.unavailable(reason));
        *provider.pages.lock().unwrap() = healthy;
        assert_eq!(provider.verify(2, NOW + PAUSE_SECS).await, Err(unknown("2", "EdDSA")));
    }
}

#[tokio::test]
async fn a_silent_issuer_delays_known_keys_only_at_first() {
    let stopped = stop_time();
    let provider = Provider::start().await;
    assert_eq!(provider.verify(1, NOW - FRESH_SECS).await, Ok(()));
    provider.pages.lock().unwrap().clear();
    drop(stopped);
    let start = tokio::time::Instant::now();
    assert_eq!(provider.verify(1, NOW).await, Ok(()));
    assert_eq!(start.elapsed().as_secs(), 2);
    assert_eq!(provider.verify(2, NOW).await, provider.unavailable(FetchError::TimedOut));
    let start = tokio::time::Instant::now();
    assert_eq!(provider.verify(1, NOW + PAUSE_SECS).await, Ok(()));
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn a_missing_or_endless_file_is_a_temporary_error() {
    for path in ["/no/such/file", "/dev/zero"] {
        let tokens = Tokens::new(vec![issuer(NAME, KeySource::File(path.into()))]).unwrap();
        let error = tokens.verify(&sign(1, json!({}), json!({})), NOW).await.unwrap_err();
        assert!(error.is_temporary() && !error.to_string().contains(path), "{error}");
    }
}
