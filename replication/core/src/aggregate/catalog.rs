//! The definitions that apply, by category.
//!
//! The highest version applies. Regions that cannot see each other may each declare that version,
//! and accept operations on fields of their own. So the declarations of a version are merged.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::copies::Stored;
use super::definition::{BadDefinition, Definition};
use super::merging::Versions;
use crate::codec::{DecodeError, Put, Reader};
use crate::declared::{self, Declare, Declared, NoDeclaration};
use crate::id::Dot;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Definitions that apply. They depend only on the set of events that declare them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    categories: BTreeMap<String, Version>,
}

/// Highest version of a category's definition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Version {
    /// Declarations of this version and the one before it, the highest and latest first.
    declared: Vec<Declared<Definition>>,
    merged: Arc<Definition>,
}

impl Version {
    fn with_versions<T>(&self, with: impl FnOnce(Versions<'_>) -> T) -> T {
        let all: Vec<_> = self.declared.iter().map(|one| &one.declaration).collect();
        let (highest, previous) =
            all.split_at(all.partition_point(|one| one.version == all[0].version));
        with(Versions { highest, previous })
    }
}

impl Catalog {
    /// Takes in an event of a stream of definitions. Returns the definition that applies now, unless
    /// the event has a lower version and changes nothing.
    ///
    /// # Errors
    /// [`NoDeclaration`] if the event declares nothing. Nothing has changed then.
    pub fn take(
        &mut self,
        dot: Dot,
        stamp: Stamp,
        stream: &str,
        kind: &str,
        payload: &[u8],
    ) -> Result<Option<Arc<Definition>>, NoDeclaration<BadDefinition>> {
        let declaration = Arc::new(Definition::read(stream, kind, payload)?);
        Ok(self.add(Declared { declaration, stamp, dot }))
    }

    fn add(&mut self, new: Declared<Definition>) -> Option<Arc<Definition>> {
        let definition = Arc::clone(&new.declaration);
        let blank = || Version { declared: Vec::new(), merged: Arc::clone(&definition) };
        let version = self.categories.entry(definition.category.clone()).or_insert_with(blank);
        let is_before = |old: &Declared<Definition>| {
            let is_later = (old.stamp, &old.dot) > (new.stamp, &new.dot)
                && !planted::is(Bug::LastDefinitionCounts);
            (old.declaration.version, is_later) > (definition.version, false)
        };
        let declared = &mut version.declared;
        declared.insert(declared.partition_point(is_before), new);
        let versions =
            declared.chunk_by(|one, next| one.declaration.version == next.declaration.version);
        let needed = versions.take(2).map(<[_]>::len).sum();
        declared.truncate(needed);
        let merged = version.with_versions(|versions| versions.merged());
        let is_news = merged.version == definition.version || merged != version.merged;
        version.merged = merged;
        is_news.then(|| Arc::clone(&version.merged))
    }

    /// Returns the definition that would apply after a further declaration, which is later than all others.
    pub fn after(&self, next: &Definition) -> Arc<Definition> {
        let next = Arc::new(next.clone());
        let Some(version) = self.categories.get(&next.category) else { return next };
        let known = version.declared[0].clone();
        let new = Declared { declaration: Arc::clone(&next), stamp: Stamp::MAX, ..known };
        let mut catalog = Self { categories: [(next.category.clone(), version.clone())].into() };
        catalog.add(new);
        catalog.of(&next.category).map_or(next, Arc::clone)
    }

    /// Returns the declarations that tell which parts the highest versions have changed.
    pub fn previous(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.categories.values().flat_map(|version| {
            let all = version.declared.iter().map(|one| &one.declaration);
            all.filter(|one| one.version < version.merged.version)
        })
    }

    /// Returns true if this is one of the declarations that the catalog keeps.
    pub fn has(&self, definition: &Definition) -> bool {
        let mut declared =
            self.categories.get(&definition.category).into_iter().flat_map(|of| &of.declared);
        declared.any(|one| *one.declaration == *definition)
    }

    /// Describes the new statements that the merge of a category's declarations has left out.
    pub fn dropped(&self, category: &str) -> Vec<String> {
        let of = |version: &Version| version.with_versions(|all| all.dropped(&version.merged));
        self.categories.get(category).map(of).unwrap_or_default()
    }

    /// Returns the definition of a category.
    pub fn of(&self, category: &str) -> Option<&Arc<Definition>> {
        self.categories.get(category).map(|version| &version.merged)
    }

    /// Returns all definitions, by category.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.categories.values().map(|version| &version.merged)
    }

    /// Appends the whole catalog.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let all = self.categories.values().flat_map(|version| &version.declared);
        out.put_varint(all.clone().count() as u64);
        for Declared { declaration, stamp, dot } in all {
            declared::write(declaration.as_ref(), out);
            out.put_u64(stamp.0);
            Stored::encode(dot, out);
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut catalog = Self::default();
        for _ in 0..reader.count("declarations", 30)? {
            let declaration = declared::read(reader)?;
            let stamp = Stamp(reader.u64("stamp of a declaration")?);
            catalog.add(Declared { declaration, stamp, dot: Stored::decode(reader)? });
        }
        Ok(catalog)
    }
}
