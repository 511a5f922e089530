//! The service `anabranch.v1.Access`.

use std::time::Duration;

use anabranch_core::atlas::access::{self, Change, Rule, Setting, check_name};
use anabranch_core::shard::Destination;
use anabranch_gateway::forward::passed_on;
use anabranch_gateway::route::Ask;
use anabranch_gateway::{Append, Failed, wire};
use anabranch_proto::convert::{refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::access_server::Access;
use anabranch_proto::v1::list_access_response::LastChange;
use anabranch_views::read::Target;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::Api;
use super::groups::is_repeat;
use super::read::{self, token_of};

/// Longest wait for the other nodes of the region to apply a change.
const NODES_WITHIN: Duration = Duration::from_secs(1);

#[tonic::async_trait]
impl Access for Api {
    async fn change(
        &self,
        mut request: Request<v1::ChangeAccessRequest>,
    ) -> Result<Response<v1::ChangeAccessResponse>, Status> {
        super::retried::admit(&mut request)?;
        let call = self.call_of(&request);
        call.pass.check(&Rule::ADMINISTER).map_err(refusal_status)?;
        let v1::ChangeAccessRequest { changes, session_token, id, first_sent_ms_ago } =
            request.into_inner();
        let shard = self.gateway.shard_of_access();
        let seen = self.await_session(shard, session_token, 0).await?;
        let attempt = wire::read_attempt(&id, first_sent_ms_ago).map_err(Failed::from)?;
        let mut events = Vec::new();
        for change in changes {
            let mut change = Change::try_from(change).map_err(Failed::from)?;
            if let Setting::Password(text) = &mut change.setting {
                let password = std::mem::take(text);
                if !change.removed {
                    *text = self.gateway.hash_password(password).await.map_err(Failed::from)?;
                }
            }
            events.push(change.event());
        }
        let append = Append { seen: seen.clone(), ..attempt.of(events).into() };
        let confirmation = self.gateway.confirmation_of(&call, &append);
        let session_token = match self.gateway.append(call, append).await {
            Ok(appended) => appended.token.encode(),
            Err(failed) if is_repeat(&failed.error) => {
                let token = token_of(shard, Target::Stream(access::STREAM.to_owned()), seen).await;
                if let Some(confirmation) = confirmation {
                    let written = read::session_token(token.clone())?.context;
                    let to = Destination::One(shard.id());
                    let waited = self.gateway.await_in_force(confirmation, to, &written).await;
                    waited.map_err(|why| wire::unconfirmed(why, None))?;
                }
                token
            }
            Err(failed) => return Err(failed.into()),
        };
        self.await_nodes(&session_token).await;
        Ok(Response::new(v1::ChangeAccessResponse { session_token }))
    }

    async fn list(
        &self,
        request: Request<v1::ListAccessRequest>,
    ) -> Result<Response<v1::ListAccessResponse>, Status> {
        self.check(&request, &Rule::ADMINISTER)?;
        let shard = self.gateway.shard_of_access();
        let v1::ListAccessRequest { session_token, with_changes } = request.into_inner();
        self.await_session(shard, session_token, 0).await?;
        let access = shard.state().region(|region| region.access().clone());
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
        Ok(Response::new(v1::ListAccessResponse {
            settings: settings.map(|(.., change)| shown(change)).collect(),
            changes: changes.collect(),
            enabled: self.gateway.settings().access.is_some(),
        }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainAccessRequest>,
    ) -> Result<Response<v1::ExplainAccessResponse>, Status> {
        let mut pass = self.pass(request.extensions());
        let v1::ExplainAccessRequest { user, wanted, session_token } = request.into_inner();
        let wanted = required("wanted", wanted)?;
        let wanted = Rule::parse(&wanted.verb, &wanted.streams).map_err(Failed::from)?;
        self.await_session(self.gateway.shard_of_access(), session_token, 0).await?;
        self.gateway.renew(&mut pass).map_err(refusal_status)?;
        if !user.is_empty() && user != pass.name() {
            pass.check(&Rule::ADMINISTER).map_err(refusal_status)?;
            check_name("user", &user).map_err(Failed::from)?;
            pass = self.gateway.pass_of_user(&user);
        }
        let why = pass.explain(&wanted);
        Ok(Response::new(if self.gateway.settings().access.is_some() {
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
        }))
    }
}

impl Api {
    /// Waits until all nodes of the region have applied what a token covers. Does not wait long for one that is down.
    async fn await_nodes(&self, token: &Bytes) {
        let shard = self.gateway.shard_of_access();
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
            self.await_session(shard, token.clone(), 0),
            join_all(others.into_values().map(ask)),
        );
        let _ = timeout(NODES_WITHIN, all).await;
    }
}
