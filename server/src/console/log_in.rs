//! The log-in of the pages. The browser asks for user and password, and sends them with each request. A proxy may send a
//! token instead.

use std::sync::Arc;

use anabranch_core::Refusal;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tower::ServiceExt;

use super::Services;
use crate::env::Remote;
use crate::gateway::{Credentials, Gateway, Pass};

const ASK: &str = r#"Basic realm="Anabranch", charset="UTF-8""#;

/// Person in front of a page. Each request that was let in has one as an extension.
#[derive(Clone)]
pub(super) struct Visitor {
    remote: Remote,
    authorization: Option<HeaderValue>,
    gateway: Gateway,
}

impl Visitor {
    /// Refuses unless the visitor can log in now.
    pub(super) async fn check(&self) -> Result<Arc<Pass>, Refusal> {
        let credentials = Credentials::of_request(self.authorization.as_ref(), &self.remote);
        self.gateway.access().log_in(credentials, self.remote.address).await
    }

    /// Returns the services as this visitor may use them.
    pub(super) fn calling(self, services: Services) -> Services {
        Services::new(services.map_request(move |mut call: http::Request<_>| {
            call.extensions_mut().insert(self.remote.clone());
            call.headers_mut()
                .extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
            call
        }))
    }
}

/// Serves the request if its sender can log in.
pub(super) async fn users_only(
    State(gateway): State<Gateway>,
    ConnectInfo(remote): ConnectInfo<Remote>,
    mut request: Request,
    next: Next,
) -> Response {
    if gateway.settings().access.is_some() && !keeps_secrets(&remote) {
        return (StatusCode::FORBIDDEN, "your password would cross the network without encryption: open this address with https\n").into_response();
    }
    let authorization = request.headers().get(AUTHORIZATION).cloned();
    let visitor = Visitor { remote: remote.clone(), authorization, gateway };
    match visitor.check().await {
        Ok(_) => {
            request.extensions_mut().insert(visitor);
            request.extensions_mut().insert(remote);
            next.run(request).await
        }
        Err(refusal @ (Refusal::NotLoggedIn(_) | Refusal::Denied(_))) => {
            (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, ASK)], format!("{refusal}\n"))
                .into_response()
        }
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, format!("{refusal}\n")).into_response(),
    }
}

fn keeps_secrets(remote: &Remote) -> bool {
    remote.is_encrypted || remote.address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_asked_for_only_over_tls_or_on_this_machine() {
        let plain = |address: &str| Remote::from(address.parse::<std::net::SocketAddr>().unwrap());
        assert!(
            keeps_secrets(&plain("127.0.0.1:9")) && keeps_secrets(&plain("[::ffff:127.0.0.1]:9"))
        );
        assert!(!keeps_secrets(&plain("192.0.2.1:9")));
        assert!(keeps_secrets(&Remote { is_encrypted: true, ..plain("192.0.2.1:9") }));
    }
}
