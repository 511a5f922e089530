//! Users, roles and permissions.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{self, Change, Rule, Setting, check_name};
use anabranch_core::shard::Destination;
use anabranch_proto::convert::{refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::list_access_response::LastChange;
use anabranch_views::read::Target;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::time::timeout;
use tonic::Status;

use crate::forward::passed_on;
use crate::groups::is_repeat;
use crate::route::Ask;
use crate::sessions::{self, token_of};
use crate::{Admin, Append, Call, Failed, wire};

/// Longest wait for the other nodes of the region to apply a change.
const NODES_WITHIN: Duration = Duration::from_secs(1);

impl Admin {
    /// Changes users, roles and permissions.
    #[anabranch_base::boxed]
    pub async fn change_access(
        &self,
        call: Call,
        request: v1::ChangeAccessRequest,
    ) -> Result<v1::ChangeAccessResponse, Status> {
        call.pass.check(&Rule::ADMINISTER).map_err(refusal_status)?;
        let v1::ChangeAccessRequest { changes, session_token, id, first_sent_ms_ago } = request;
        let shard = self.gateway.first_shard();
        let seen = self.gateway.await_session(shard, session_token, 0).await?;
        let attempt = wire::read_attempt(&id, first_sent_ms_ago).map_err(Failed::from)?;
        let mut events = Vec::new();
        for change in changes {
            let mut change = Change::try_from(change).map_err(Failed::from)?;
            if let Setting::Password(text) = &mut change.setting {
                let password = std::mem::take(text);
                if !change.removed {
                    *text = self
                        .gateway
                        .access()
                        .hash_password(password)
                        .await
                        .map_err(Failed::from)?;
                }
            }
            events.push(change.event());
        }
        let append = Append { seen: seen.clone(), ..attempt.of(events).into() };
        let confirmation = self.gateway.appends().confirmation_of(&call, &append);
        let session_token = match self.gateway.appends().submit(call, append).await {
            Ok(appended) => appended.token.encode(),
            Err(failed) if is_repeat(&failed.error) => {
                let token = token_of(shard, Target::Stream(access::STREAM.to_owned()), seen).await;
                if let Some(confirmation) = confirmation {
                    let written = sessions::session_token(token.clone())?.context;
                    let to = Destination::One(shard.id());
                    let waited =
                        self.gateway.appends().await_in_force(confirmation, to, &written).await;
                    waited.map_err(|why| wire::unconfirmed(why, None))?;
                }
                token
            }
            Err(failed) => return Err(failed.into()),
        };
        self.await_nodes(&session_token).await;
        Ok(v1::ChangeAccessResponse { session_token })
    }

    /// Lists the settings of access.
    #[anabranch_base::boxed]
    pub async fn list_access(
        &self,
        call: Call,
        request: v1::ListAccessRequest,
    ) -> Result<v1::ListAccessResponse, Status> {
        call.check(&Rule::ADMINISTER)?;
        let shard = self.gateway.first_shard();
        let v1::ListAccessRequest { session_token, with_changes } = request;
        self.gateway.await_session(shard, session_token, 0).await?;
        let access = shard.region(|region| region.access().clone());
        let shown = |change: &Change| {
            let mut change = change.clone();
            if let Setting::Password(hash) = &mut change.setting {
                hash.clear();
            }
            v1::AccessSetting::from(change)
        };
        let settings = access.changes().filter(|(.., change)| !change.removed);
        let changes = access.changes().filter(|_| with_changes).map(|(stamp, dot, change)| {
            LastChange { setting: Some(shown(change)), dot: Some(dot.into()), stamp: stamp.0 }
        });
        Ok(v1::ListAccessResponse {
            settings: settings.map(|(.., change)| shown(change)).collect(),
            changes: changes.collect(),
            enabled: self.gateway.settings().access.is_some(),
        })
    }

    /// Says why a user may do something, or may not.
    #[anabranch_base::boxed]
    pub async fn explain_access(
        &self,
        call: Call,
        request: v1::ExplainAccessRequest,
    ) -> Result<v1::ExplainAccessResponse, Status> {
        let mut pass = Arc::clone(&call.pass);
        let v1::ExplainAccessRequest { user, wanted, session_token } = request;
        let wanted = required("wanted", wanted)?;
        let wanted = Rule::parse(&wanted.verb, &wanted.streams).map_err(Failed::from)?;
        self.gateway.await_session(self.gateway.first_shard(), session_token, 0).await?;
        self.gateway.access().renew(&mut pass).map_err(refusal_status)?;
        if !user.is_empty() && user != pass.name() {
            pass.check(&Rule::ADMINISTER).map_err(refusal_status)?;
            check_name("user", &user).map_err(Failed::from)?;
            pass = self.gateway.access().pass_of_user(&user);
        }
        let why = pass.explain(&wanted);
        Ok(if self.gateway.settings().access.is_some() {
            v1::ExplainAccessResponse {
                user: pass.name().to_owned(),
                allowed: pass.may(&wanted),
                why,
            }
        } else {
            v1::ExplainAccessResponse {
                user,
                allowed: true,
                why: format!("access control is off at this node; otherwise: {why}"),
            }
        })
    }

    /// Waits until all nodes of the region have applied what a token covers. Does not wait long for one that is down.
    async fn await_nodes(&self, token: &Bytes) {
        let shard = self.gateway.first_shard();
        let mut others = shard.raft().status().voters;
        others.remove(&self.gateway.identity().node().0);
        let ask = |node: anabranch_raft::Node| async move {
            // Any question with the token waits for it.
            let question = v1::ExplainAccessRequest {
                user: String::new(),
                wanted: Some(Rule::OPERATE.into()),
                session_token: token.clone(),
            };
            let ask = Ask::once("/anabranch.v1.Access/Explain", passed_on(question, NODES_WITHIN));
            self.gateway.ask_node(&node.api_address, ask).await
        };
        let all = join(
            self.gateway.await_session(shard, token.clone(), 0),
            join_all(others.into_values().map(ask)),
        );
        let _ = timeout(NODES_WITHIN, all).await;
    }
}
