//! Certificates that can be replaced while the node runs.

use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use super::{Certified, TlsError, TlsIdentity};

/// Newest identity of a node. New connections use it, and open ones are checked against it. Clones share it.
#[derive(Debug, Clone)]
pub struct LiveTls(watch::Sender<Arc<TlsIdentity>>);

impl From<TlsIdentity> for LiveTls {
    fn from(identity: TlsIdentity) -> Self {
        Self(watch::Sender::new(identity.into()))
    }
}

impl LiveTls {
    /// Returns the identity for a new connection.
    pub fn now(&self) -> Arc<TlsIdentity> {
        self.0.borrow().clone()
    }

    /// Uses another identity from now on. It must name the same region.
    pub fn replace(&self, identity: TlsIdentity) {
        self.0.send_replace(identity.into());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<TlsIdentity>> {
        self.0.subscribe()
    }

    /// Returns the owner of a chain that the other side of a handshake has shown. The future completes when a
    /// later identity refuses the chain; the connection must end then.
    ///
    /// # Errors
    /// [`TlsError::Refused`], for example if the certificate was withdrawn.
    pub fn admit(
        &self,
        chain: Vec<CertificateDer<'static>>,
    ) -> Result<(Certified, impl Future<Output = TlsError> + Send + use<>), TlsError> {
        let mut identities = self.subscribe();
        let certified = identities.borrow_and_update().recognise(&chain)?;
        let admitted = certified.clone();
        let until_refused = async move {
            while identities.changed().await.is_ok() {
                match identities.borrow_and_update().recognise(&chain) {
                    Ok(now) if now == admitted => {}
                    Ok(_) => {
                        return TlsError::Refused {
                            problem: "its authority has another task now".to_owned(),
                        };
                    }
                    Err(error) => return error,
                }
            }
            std::future::pending().await
        };
        Ok((certified, until_refused))
    }
}
