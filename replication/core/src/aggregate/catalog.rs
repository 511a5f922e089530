//! The definitions that apply, by category.
//!
//! The highest version applies. Regions that cannot see each other may each declare that version,
//! and accept operations on fields of their own. So the declarations of a version are merged: each
//! field, with the statements that change it, comes from the latest one that has it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::copies::Stored;
use super::definition::{BadDefinition, Definition, Losers};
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
    /// Declarations, the latest first.
    declared: Vec<Declared<Definition>>,
    merged: Arc<Definition>,
}

impl Catalog {
    /// Takes in an event of a stream of definitions. Returns the definition that applies now, unless
    /// the event has a lower version.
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
        if definition.version < version.merged.version {
            return None;
        }
        let declared = &mut version.declared;
        declared.retain(|old| old.declaration.version == definition.version);
        let is_later = |old: &Declared<Definition>| {
            (old.stamp, &old.dot) > (new.stamp, &new.dot) && !planted::is(Bug::LastDefinitionCounts)
        };
        declared.insert(declared.partition_point(is_later), new);
        let all = declared.iter().map(|one| Arc::clone(&one.declaration));
        version.merged =
            all.reduce(|later, earlier| merged(&later, &earlier).map_or(later, Arc::new))?;
        Some(Arc::clone(&version.merged))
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

/// Adds the fields that only `earlier` has. Returns `None` if there are none, or if the result is not
/// a valid definition.
fn merged(later: &Definition, earlier: &Definition) -> Option<Definition> {
    let is_added = |field: &str| !later.fields.contains_key(field);
    let mut both = later.clone();
    for (name, kind) in earlier.fields.iter().filter(|(name, _)| is_added(name)) {
        both.fields.insert(name.clone(), kind.clone());
        both.own_rights.extend(earlier.own_rights.get(name).cloned());
    }
    for (event, statements) in &earlier.on {
        for statement in statements.iter().filter(|statement| is_added(statement.field())) {
            both.on.entry(event.clone()).or_default().push(statement.clone());
        }
    }
    // A field with acknowledged operations matters more. The commands then warn that losers count.
    if both.has_bounded_counter() || both.has_ordered() {
        both.losers.take_if(|losers| *losers == Losers::Ignore);
    }
    // Statements are read again, against all fields.
    (both.fields.len() > later.fields.len()).then(|| Definition::from_json(&both.to_json()).ok())?
}
