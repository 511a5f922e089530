//! The joint effect of some patches. Patches can be added in any order, and a reader pays only for the keys that it wants.

use std::collections::{BTreeMap, BTreeSet};

use super::Rank;
use crate::aggregate::value::Value;
use crate::aggregate::{memory, steps};
use crate::json::Json;

/// Effect of the patches on one place of a document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Overlay {
    /// Last patch that has put anything but an object here. Null removes the place.
    replaced: Option<(Rank, Json)>,
    /// Last patch that has merged an object into this place, if that is later.
    merged: Option<Rank>,
    /// Effects of the patches after `replaced` on the members.
    members: BTreeMap<String, Overlay>,
}

impl Overlay {
    pub(super) fn add(&mut self, rank: &Rank, patch: &Value) {
        steps::count();
        if self.replaced.as_ref().is_some_and(|(last, _)| last > rank) {
            return;
        }
        let Value::Object(changes) = patch else {
            self.drop_before(rank);
            return self.replaced = Some((rank.clone(), patch.to_json()));
        };
        self.merged = self.merged.take().max(Some(rank.clone()));
        for (name, change) in changes {
            self.members.entry(name.to_string()).or_default().add(rank, change);
        }
    }

    /// Returns false if nothing is left.
    fn drop_before(&mut self, rank: &Rank) -> bool {
        self.replaced.take_if(|(last, _)| *last < *rank);
        self.merged.take_if(|last| *last < *rank);
        self.members.retain(|_, member| member.drop_before(rank));
        self.replaced.is_some() || self.merged.is_some()
    }

    pub(super) fn memory(&self) -> usize {
        let members = self.members.iter().map(|(name, member)| name.len() + member.memory());
        let value = self.replaced.as_ref().map_or(0, |(_, value)| super::bytes(value));
        value + memory::tree::<String, Self>(self.members.len()) + members.sum::<usize>()
    }
}

/// One place of a document, as its patches leave it.
#[derive(Clone, Copy)]
pub(super) struct Patched<'a> {
    pub(super) before: Option<&'a Json>,
    pub(super) overlay: Option<&'a Overlay>,
}

impl<'a> Patched<'a> {
    /// Returns the earlier value, unless a patch has replaced it.
    fn kept(self) -> Option<&'a Json> {
        self.before.filter(|_| self.overlay.is_none_or(|overlay| overlay.replaced.is_none()))
    }

    fn member(self, name: &str) -> Self {
        let overlay = self.overlay.and_then(|overlay| overlay.members.get(name));
        Self { before: self.kept().and_then(|kept| kept.get(name)), overlay }
    }

    /// Returns the whole value, if the place exists.
    pub(super) fn value(self) -> Option<Json> {
        let Some(overlay) = self.overlay else { return self.before.cloned() };
        if overlay.merged.is_none()
            && let Some((_, value)) = &overlay.replaced
        {
            return (!value.is_null()).then(|| value.clone());
        }
        let kept = self.kept().and_then(Json::as_object).into_iter().flat_map(BTreeMap::keys);
        let names = BTreeSet::from_iter(kept.chain(overlay.members.keys()));
        let members =
            names.into_iter().filter_map(|name| Some((name.clone(), self.member(name).value()?)));
        Some(Json::Object(members.collect()))
    }

    /// Returns the values at these sorted paths, within the objects that lead there.
    pub(super) fn only(self, paths: &[&[String]]) -> Option<Json> {
        if paths.first()?.is_empty() {
            return self.value();
        }
        let member = |paths: &[&[String]]| {
            let name = &paths[0][0];
            let below = Vec::from_iter(paths.iter().map(|path| &path[1..]));
            Some((name.clone(), self.member(name).only(&below)?))
        };
        let members: BTreeMap<_, _> =
            paths.chunk_by(|one, next| one[0] == next[0]).filter_map(member).collect();
        (!members.is_empty()).then_some(Json::Object(members))
    }
}
