//! Savepoints: cursors with a name. Each is the newest event of a stream, whose metadata says who saved it, and for
//! which events.

mod plain;
mod saved;

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Streams, Verb, of_group};
use anabranch_core::groups::{SAVEPOINT_PREFIX, Settings};
use anabranch_core::refusal::Invalid;
use anabranch_core::region::Region;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Context, Cursor, Event, Refusal, SessionToken};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1::group_start::From;
use anabranch_proto::v1::{GroupStart, SavepointRequest, SavepointResponse};
use anabranch_shard::Shard;
use anabranch_views::read::{Filter, Gaps, Target};
use anabranch_views::schemas::Lineage;
use bytes::Bytes;
use saved::{SELECTION, Saved, Selection};
use tonic::Status;

use super::named;
use crate::appends::validate::check_group;
use crate::refusal::of_read;
use crate::sessions::token_of;
use crate::{Append, AppendError, Appended, Call, Failed, Groups, Pass};

/// Time after which this node is likely to hold a savepoint that was just saved.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Events that the cursor of a savepoint was taken for.
#[derive(Default)]
pub struct SavedFor {
    /// Name of a group.
    pub group: Option<String>,
    /// Selection of a subscription, as JSON.
    pub selection: Option<Bytes>,
}

impl SavedFor {
    /// Key of a call's metadata with the selection.
    pub const SELECTION: &str = "anabranch-selection-bin";
}

impl Groups {
    /// Saves a cursor under a name, or returns a saved one.
    pub async fn savepoint(
        &self,
        call: Call,
        request: SavepointRequest,
        SavedFor { group, selection }: SavedFor,
    ) -> Result<SavepointResponse, Status> {
        let declared = selection.map(|json| {
            Selection::declared(&json, &call.pass)
                .map_err(|error| invalid(SavedFor::SELECTION, &error.to_string()))
        });
        let SavepointRequest { name, cursor, session_token, skip_parked } = request;
        call.pass.check_some(&Verb::Consume.on(Streams::ALL)).map_err(refusal_status)?;
        let stream = [SAVEPOINT_PREFIX, check_group("name", &name).map_err(Failed::from)?].concat();
        let shard = self.gateway.first_shard();
        let seen = self.gateway.await_session(shard, session_token, 0).await?;
        if cursor.is_empty() {
            let exists = |region: &Region| region.stream(&stream).is_some();
            self.await_arrival(shard, &format!("savepoint {name}"), &stream, &exists).await?;
            let state = Arc::clone(shard.state());
            let target = Target::Stream(stream.clone());
            let saved = call
                .pass
                .account
                .long_work(move |_| Saved::read(&state, &stream))
                .await
                .map_err(of_read)?;
            let Saved { cursor, .. } =
                saved.ok_or_else(|| invalid("name", &format!("there is no savepoint {name}")))?;
            return Ok(SavepointResponse {
                cursor,
                session_token: token_of(shard, target, seen).await,
            });
        }
        let place = Cursor::decode(cursor.clone())
            .map_err(|error| invalid("cursor", &error.to_string()))?;
        let pass = Arc::clone(&call.pass);
        let mut metadata = pass.authorship();
        if self.gateway.settings().access.is_some() {
            // The certificate of the region is not a user, but its savepoints are protected too.
            metadata.insert(Pass::AUTHOR.to_owned(), pass.name().to_owned());
        }
        let mut action = format!("save savepoint {name}");
        if let Some(group) = group {
            self.enter_to_look(shard, &pass, &group, Default::default()).await?;
            for shard in self.gateway.shards().iter().filter(|_| !skip_parked) {
                shard.region(|region| {
                    let group = named(region, &group)?;
                    group.check_parked(Some(&place.context), "skip_parked").map_err(refusal_status)
                })?;
            }
            let selection = shard.region(|region| {
                named(region, &group).map(|known| Selection::of(&group, known.settings()))
            })?;
            metadata.insert(SELECTION.to_owned(), serde_json::json!(selection).to_string());
            action += &format!(" of group {group}");
        } else if let Some(selection) = declared.transpose()?.flatten() {
            metadata.insert(SELECTION.to_owned(), serde_json::json!(selection).to_string());
        }
        let event = Event { metadata, ..Event::bare(stream, "CursorSaved", cursor.clone()) };
        let expectations = self.check_replace(&pass, &name, &event.stream).await?;
        pass.charge_records(1).map_err(refusal_status)?;
        let saving = self.save(call, seen, Submission { expectations, ..event.into() });
        let appended = self.gateway.access().audited(&pass, &action, saving).await?;
        Ok(SavepointResponse { cursor, session_token: appended.token.encode() })
    }

    async fn save(
        &self,
        call: Call,
        seen: Context,
        submission: Submission,
    ) -> Result<Appended, Status> {
        let appended = self
            .gateway
            .appends()
            .submit(call.checked(), Append { seen, ..submission.into() })
            .await;
        appended.map_err(|failed| match *failed.error {
            AppendError::Refused(Refusal::WrongRevision { .. }) => {
                refusal_status(Refusal::too_many("savepoints of this name at once", RETRY_AFTER))
            }
            _ => failed.into(),
        })
    }

    /// Refuses to replace the savepoint of streams that the caller may not consume. Returns the condition for the append.
    async fn check_replace(
        &self,
        pass: &Pass,
        name: &str,
        stream: &str,
    ) -> Result<Vec<Expectation>, Status> {
        let everything = Verb::Consume.on(Streams::ALL);
        if pass.may(&everything) {
            return Ok(Vec::new());
        }
        let state = Arc::clone(self.gateway.first_shard().state());
        let of = stream.to_owned();
        let earlier = pass.account.long_work(move |_| Saved::read(&state, &of)).await;
        let Some(earlier) = earlier.map_err(of_read)? else {
            return Ok(vec![Expectation {
                stream: stream.to_owned(),
                expected: Expected::NoStream,
            }]);
        };
        let selection = earlier.selection.filter(|selection| !selection.group.is_empty());
        let may_replace = match (selection, earlier.author) {
            (Some(selection), _) => {
                of_group(&selection.settings()).iter().all(|rule| pass.may(rule))
            }
            (None, Some(author)) => {
                author == pass.name()
                    || self.gateway.access().pass_of_user(&author).permissions()
                        == pass.permissions()
            }
            (None, None) => true,
        };
        if !may_replace {
            // This refusal names no stream of another user.
            pass.check(&everything).map_err(|denied| {
                refusal_status(Refusal::Denied(format!(
                    "savepoint {name} belongs to another user, so choose another name: {denied}"
                )))
            })?;
        }
        Ok(Vec::new())
    }

    /// Refuses to let a group begin at a cursor that has passed over events which the group has yet to handle.
    ///
    /// Clients send only the cursor of a savepoint, so the savepoint is found by its cursor.
    pub(crate) async fn check_start(
        &self,
        pass: &Pass,
        group: &str,
        settings: &Settings,
        start: Option<&GroupStart>,
    ) -> Result<(), Status> {
        let Some(From::Cursor(cursor)) = start.and_then(|start| start.from.clone()) else {
            return Ok(());
        };
        let cursor =
            Cursor::decode(cursor).map_err(|error| invalid("cursor", &error.to_string()))?;
        self.gateway
            .await_session_in_all(SessionToken { context: cursor.context.given() }.encode())
            .await?;
        let shards: Vec<_> = self.gateway.shards().iter().cloned().collect();
        check_no_gap(pass, &shards, group, settings, &cursor.context).await?;
        let wanted = Selection::of(group, settings);
        let fits = pass.account.long_work(move |_| {
            for shard in &shards {
                let cut = cursor.context.meet(&shard.state().frontier());
                if wanted.waits_outside(shard.state(), &cut, cursor.scope())? {
                    return Ok(false);
                }
            }
            any_fits(
                &Saved::with_cursor(shards[0].state(), &cursor)?,
                &shards,
                &cursor.context,
                &wanted,
            )
        });
        if fits.await.map_err(of_read)? {
            return Ok(());
        }
        let problem = format!(
            "was taken for other events, or does not say for which, and group {group} would skip some that it has not handled; use a savepoint of this group, or a time"
        );
        Err(refusal_status(Refusal::NotNow(Invalid::of("savepoint", problem))))
    }
}

/// Refuses a place after which retention has deleted an event for the group.
async fn check_no_gap(
    pass: &Pass,
    shards: &[Shard],
    group: &str,
    settings: &Settings,
    place: &Context,
) -> Result<(), Status> {
    let (shards, settings, place) = (shards.to_vec(), settings.clone(), place.clone());
    let found = pass.account.long_work(move |_| {
        let Settings { category, types, stream_prefixes, .. } = settings;
        let types = Lineage::of(&**shards[0].state(), &category)?.with_older(&types);
        let filter = Filter { types, stream_prefixes, ..Filter::default() };
        let target = if category.is_empty() { Target::All } else { Target::Category(category) };
        let gap = |shard: &Shard| {
            Gaps::default().of_read(&**shard.state(), (&target, &filter), &place).transpose()
        };
        // An empty place is the start.
        shards.iter().filter(|_| !place.is_empty()).find_map(gap).transpose()
    });
    let Some(stream) = found.await.map_err(of_read)? else { return Ok(()) };
    let problem = format!(
        "is older than what retention keeps of {stream}; let group {group} begin at the start, at a time, or at a later place"
    );
    Err(refusal_status(Refusal::NotNow(Invalid::of("savepoint", problem))))
}

/// Returns false if there are savepoints at `cut`, and each has passed over a wanted event.
fn any_fits(
    savepoints: &[Saved],
    shards: &[Shard],
    cut: &Context,
    wanted: &Selection,
) -> Result<bool, StoreError> {
    'savepoints: for saved in savepoints {
        for shard in shards {
            let cut = cut.of_shard(shard.id());
            let passes_over = match &saved.selection {
                Some(selection) => selection.passes_over(shard.state(), &cut, wanted)?,
                None => {
                    saved.hides(shard.state(), &cut, wanted)?
                        || plain::may_pass_over(shard.state(), &cut, saved.stamp, wanted)?
                }
            };
            if passes_over {
                continue 'savepoints;
            }
        }
        return Ok(true);
    }
    Ok(savepoints.is_empty())
}
