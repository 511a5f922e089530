//! Descriptors of protobuf messages, from a client.
//!
//! prost-reflect trusts them to come from a compiler. Others can overflow its stack, so it gets only the parts that
//! describe payloads, and only after a check.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
};
use prost_reflect::{Cardinality, DescriptorPool, Kind, MessageDescriptor};

use crate::Broken;

/// Longest full name of a package or message, in bytes.
const NAME_BYTES: usize = 256;
/// Most public imports in all files.
const PUBLIC_IMPORTS_MAX: usize = 16;

/// Reads a `FileDescriptorSet` in base64.
pub(crate) fn pool(text: &str) -> Result<DescriptorPool, Broken> {
    let bytes = BASE64_STANDARD.decode(text).map_err(|error| Broken::new("base64", error))?;
    let mut set =
        FileDescriptorSet::decode(&*bytes).map_err(|error| Broken::new("protobuf", error))?;
    let mut earlier = BTreeSet::new();
    let mut public_imports = 0;
    for file in &mut set.file {
        public_imports += file.public_dependency.len();
        let is_in_order = file.dependency.iter().all(|name| earlier.contains(name))
            && earlier.insert(file.name().to_owned());
        if !is_in_order || public_imports > PUBLIC_IMPORTS_MAX {
            let rule = format!(
                "each file must come once, after its imports; at most {PUBLIC_IMPORTS_MAX} may be public"
            );
            return Err(Broken::new("imports", rule).within(file.name()));
        }
        if let Some(syntax) =
            file.syntax.as_deref().filter(|name| !["proto2", "proto3"].contains(name))
        {
            let rule = format!("the syntax {syntax:?} is not supported; use proto2 or proto3");
            return Err(Broken::new("syntax", rule).within(file.name()));
        }
        file.options = None;
        file.service.clear();
        trim_extensions(&mut file.extension);
        trim(file.package().len(), &mut file.message_type, &mut file.enum_type)?;
    }
    let pool = DescriptorPool::from_file_descriptor_set(set)
        .map_err(|error| Broken::new("protobuf", error))?;
    let odd = pool.all_messages().find(|one| one.is_map_entry() && !is_pair(one));
    odd.map_or(Ok(pool), |odd| {
        Err(Broken::new("map", "it is not a key with a value").within(odd.full_name()))
    })
}

/// Removes custom options from the types in a scope, whose name has `name_bytes`.
fn trim(
    name_bytes: usize,
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
) -> Result<(), Broken> {
    if name_bytes > NAME_BYTES {
        return Err(Broken::new(
            "size",
            format!("a name has {name_bytes} bytes, at most {NAME_BYTES} are allowed"),
        ));
    }
    for one in enums {
        one.options.iter_mut().for_each(|options| options.uninterpreted_option.clear());
        one.value.iter_mut().for_each(|value| value.options = None);
    }
    for one in messages {
        one.options.iter_mut().for_each(|options| options.uninterpreted_option.clear());
        one.field.iter_mut().for_each(|field| field.options = None);
        one.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        trim_extensions(&mut one.extension);
        one.extension_range.iter_mut().for_each(|range| range.options = None);
        trim(name_bytes + 1 + one.name().len(), &mut one.nested_type, &mut one.enum_type)?;
    }
    Ok(())
}

/// Removes the extensions that declare custom options, and the options of the others.
fn trim_extensions(all: &mut Vec<FieldDescriptorProto>) {
    all.retain(|one| !one.extendee().starts_with(".google.protobuf."));
    all.iter_mut().for_each(|one| one.options = None);
}

fn is_pair(entry: &MessageDescriptor) -> bool {
    let single = |number| {
        entry.get_field(number).filter(|field| field.cardinality() != Cardinality::Repeated)
    };
    let is_key = |kind| {
        !matches!(kind, Kind::Message(_) | Kind::Enum(_) | Kind::Float | Kind::Double | Kind::Bytes)
    };
    single(1).is_some_and(|key| is_key(key.kind())) && single(2).is_some()
}
