//! The services for a protocol that translates its requests into calls within the process.

use std::convert::Infallible;

use http::{Request, Response};
use tonic::body::Body;
use tower::Layer;
use tower::util::BoxCloneSyncService;

use super::malformed::in_our_words;
use super::measured::Measured;
use super::metered::Metered;
use super::{Api, Guarded};

/// Services of `anabranch.v1`, to be called within the process.
pub type Services = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

impl Api {
    /// Returns services whose callers are logged in, limited and counted like those of gRPC.
    pub fn metered_services(&self) -> Services {
        let admission = self.admission().clone();
        let message_bytes_max = self.gateway.settings().limits.message_bytes();
        let inner = in_our_words(message_bytes_max).layer(self.routes());
        let inner = Metered { inner, admission: admission.clone(), message_bytes_max };
        let inner = Guarded { inner, gateway: self.gateway.clone() };
        Services::new(Measured { inner, admission })
    }
}
