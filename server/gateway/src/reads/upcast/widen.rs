//! Stored types that upcasters turn into the types of a filter, a query or a condition.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::event::category;
use anabranch_core::query::Condition;
use anabranch_core::{Cursor, ReadOrder, SessionToken};
use anabranch_proto::convert::refusal_status;
use anabranch_views::read::{Filter, Target};
use anabranch_views::schemas;
use tonic::Status;

use crate::appends::validate::check_condition;
use crate::refusal::of_read;
use crate::{Failed, Reads};

/// Pairs of a wanted type and a stored type that may become it.
#[derive(Default)]
pub(crate) struct OlderTypes(BTreeSet<(String, String)>);

impl OlderTypes {
    /// Returns the wanted types that a stored type may become.
    pub(crate) fn newer(&self, stored: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(_, old)| old == stored).map(|(new, _)| new.as_str())
    }

    /// Adds them to `stored`, which began as a copy of `wanted`. Returns true if it has grown.
    pub(crate) fn widen(&self, wanted: &Filter, stored: &mut Filter) -> bool {
        let items = stored.query.items.iter_mut().map(|item| &mut item.types);
        let mut has_grown = false;
        for (wanted, stored) in type_lists(wanted).zip(items.chain([&mut stored.types])) {
            for (new, old) in &self.0 {
                if wanted.contains(new) && !stored.contains(old) {
                    stored.push(old.clone());
                    has_grown = true;
                }
            }
        }
        has_grown
    }
}

fn type_lists(filter: &Filter) -> impl Iterator<Item = &Vec<String>> {
    filter.query.items.iter().map(|item| &item.types).chain([&filter.types])
}

impl Reads {
    /// Returns the types that may become `wanted` ones. For all streams, only schemas after the position `checked` count.
    pub(crate) async fn older_types(
        &self,
        target: &Target,
        wanted: &Filter,
        checked: &mut u64,
    ) -> Result<OlderTypes, Status> {
        let shard = self.gateway.first_shard();
        let categories = match target {
            Target::Stream(name) | Target::Category(name) => vec![category(name).to_owned()],
            Target::All => {
                let state = Arc::clone(shard.state());
                let end = state.region(|region| region.position());
                let new = std::mem::replace(checked, end)..end;
                let changed = blocking(move || schemas::set_within(&*state, new)).await;
                changed.map_err(of_read)?
            }
        };
        let categories = categories.iter().map(String::as_str).collect();
        let schemas =
            self.gateway.appends().schemas(shard, categories).await.map_err(refusal_status)?;
        let mut found = BTreeSet::new();
        for schema in schemas.values() {
            for new in type_lists(wanted).flatten() {
                let older = schema.old_types_of(std::slice::from_ref(new));
                found.extend(older.into_iter().map(|old| (new.clone(), old.clone())));
            }
        }
        Ok(OlderTypes(found))
    }

    /// Lets a condition match the stored types that the upcasting read of its cursor has matched.
    #[anabranch_base::boxed]
    pub(crate) async fn widen_condition(&self, condition: &mut Condition) -> Result<(), Status> {
        check_condition(condition, &self.gateway.settings().limits).map_err(Failed::from)?;
        // The scope has been checked, and does not name the added types.
        let context = std::mem::take(&mut condition.after);
        condition.after = Cursor { order: ReadOrder::Regional, context }.unscoped().context;
        // The given events cover the schemas that the read has used.
        self.gateway
            .await_session_in_all(SessionToken { context: condition.after.given() }.encode())
            .await?;
        let query = std::mem::take(&mut condition.query);
        let wanted = Filter { query, ..Filter::default() };
        let mut stored = wanted.clone();
        let target = Target::from(condition.within.clone());
        self.older_types(&target, &wanted, &mut 0).await?.widen(&wanted, &mut stored);
        condition.query = stored.query;
        Ok(())
    }
}
