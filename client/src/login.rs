//! Passwords and tokens, which a client sends with each call.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

/// Connection whose calls carry a [`Login`].
pub type Channel = InterceptedService<tonic::transport::Channel, Login>;

/// Password or token of a user. The default has neither.
#[derive(Clone, Default)]
pub struct Login {
    secret: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

impl Login {
    /// Logs in as a built-in user.
    pub fn password(user: &str, password: &str) -> Self {
        let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        Self { secret: Some(Arc::new(move || value.clone())) }
    }

    /// Logs in with a JWT. Most calls ask `token`, so it must be quick. Let it return a new token before the old one expires.
    ///
    /// A busy client may keep a token that is still valid for 35 s more.
    pub fn token(token: impl Fn() -> String + Send + Sync + 'static) -> Self {
        let value = move || format!("Bearer {}", token().trim());
        Self { secret: Some(Arc::new(value)) }
    }

    /// Returns true if there is a password or a token.
    pub fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// Returns the value of the header `authorization`, if there is one.
    pub(crate) fn authorization(&self) -> Option<String> {
        self.secret.as_ref().map(|value| value())
    }
}

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = self.authorization() {
            let mut value = AsciiMetadataValue::try_from(value)
                .map_err(|_| Status::unauthenticated("the token has a control character"))?;
            value.set_sensitive(true);
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}
