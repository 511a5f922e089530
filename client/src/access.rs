//! Users, roles and quotas: docs/secure/access-control.md.

pub use anabranch_core::atlas::access::{
    AUDIT, Change, Holder, Limit, Rule, Setting, Streams, Verb,
};
use anabranch_proto::v1;
use anabranch_proto::v1::access_client::AccessClient;

use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::ReadError;

impl Client {
    /// Makes all of the changes or none. Give passwords in plain text: the node stores their hashes.
    ///
    /// # Errors
    /// After [`ReadError::Unavailable`], the changes may have been made. They can be repeated.
    /// A revocation ends with [`ReadError::Unconfirmed`] unless all regions have it.
    pub async fn change_access(
        &self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<(), ReadError> {
        let changes = changes.into_iter().map(Into::into).collect();
        let request = &v1::ChangeAccessRequest {
            changes,
            session_token: self.session().to_send(),
            id: self.request_id(),
            first_sent_ms_ago: 0,
        };
        let ask = |channel, first_sent_ms_ago| async move {
            let request = v1::ChangeAccessRequest { first_sent_ms_ago, ..request.clone() };
            AccessClient::new(channel).change(request).await
        };
        let changed = self.ask_with_age(self.asking(false), ask).await?;
        Ok(self.session().merge_answer(&changed.session_token)?)
    }

    /// Returns the settings of all users and roles. Each converts into a [`Change`].
    pub async fn list_access(&self) -> Result<v1::ListAccessResponse, ReadError> {
        self.ask_for_access(false).await
    }

    /// Does as [`list_access`](Self::list_access), and adds the last change of each setting.
    pub async fn list_access_changes(&self) -> Result<v1::ListAccessResponse, ReadError> {
        self.ask_for_access(true).await
    }

    async fn ask_for_access(
        &self,
        with_changes: bool,
    ) -> Result<v1::ListAccessResponse, ReadError> {
        let request =
            &v1::ListAccessRequest { session_token: self.session().to_send(), with_changes };
        let ask = |channel| async {
            AccessClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .list(request.clone())
                .await
        };
        self.ask(self.asking(false), ask).await
    }

    /// Says if a user may do something, and why. An empty name stands for this client's own user.
    pub async fn explain_access(
        &self,
        user: &str,
        wanted: Rule,
    ) -> Result<v1::ExplainAccessResponse, ReadError> {
        let request = &v1::ExplainAccessRequest {
            user: user.to_owned(),
            wanted: Some(wanted.into()),
            session_token: self.session().to_send(),
        };
        let ask = |channel| async { AccessClient::new(channel).explain(request.clone()).await };
        self.ask(self.asking(false), ask).await
    }
}
