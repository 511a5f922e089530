//! Payloads in protobuf.

use std::collections::BTreeSet;

use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
    ReflectMessage, Value,
};

use crate::Broken;

pub(crate) fn check(message: &MessageDescriptor, payload: &[u8]) -> Result<(), Broken> {
    let decoded = DynamicMessage::decode(message.clone(), payload);
    check_fields(&Value::Message(decoded.map_err(|error| Broken::new("protobuf", error))?))
}

/// Refuses unknown fields, and required ones that are missing. Decoding alone accepts most messages of other types.
fn check_fields(value: &Value) -> Result<(), Broken> {
    let message = match value {
        Value::Message(message) => message,
        Value::List(all) => return all.iter().try_for_each(check_fields),
        Value::Map(all) => return all.values().try_for_each(check_fields),
        _ => return Ok(()),
    };
    let known = message.descriptor();
    if let Some(unknown) =
        message.unknown_fields().find(|field| !is_reserved(&known, field.number()))
    {
        return Err(Broken::new(
            "fields",
            format!("{} has no field {}", known.full_name(), unknown.number()),
        ));
    }
    if let Some(missing) =
        known.fields().find(|field| is_required(field) && !message.has_field(field))
    {
        return Err(Broken::new("required", "the field is missing").within(missing.name()));
    }
    for (extension, value) in message.extensions() {
        check_fields(value).map_err(|broken| broken.within(extension.name()))?;
    }
    message.fields().try_for_each(|(field, value)| {
        check_fields(value).map_err(|broken| broken.within(field.name()))
    })
}

/// Checks that `reader` understands the messages of `writer`, and all messages inside them.
pub(crate) fn reads(reader: &MessageDescriptor, writer: &MessageDescriptor) -> Result<(), Broken> {
    let mut compared = BTreeSet::new();
    let mut open = vec![(reader.clone(), writer.clone())];
    while let Some((reader, writer)) = open.pop() {
        if !compared.insert((reader.full_name().to_owned(), writer.full_name().to_owned())) {
            continue;
        }
        for field in reader.fields() {
            let inner = reads_field(&field, &writer);
            open.extend(inner.map_err(|broken| broken.within(field.full_name()))?);
        }
        for read in reader.extensions() {
            let Some(written) = writer.get_extension(read.number()) else { continue };
            let inner = if read.is_list() == written.is_list() {
                reads_kind(read.kind(), written.kind())
            } else {
                Err(changes_repeated())
            };
            open.extend(inner.map_err(|broken| broken.within(read.full_name()))?);
        }
    }
    Ok(())
}

/// Returns the two types of the field if they are messages, which have yet to be compared.
fn reads_field(
    field: &FieldDescriptor,
    writer: &MessageDescriptor,
) -> Result<Option<(MessageDescriptor, MessageDescriptor)>, Broken> {
    let written = writer.get_field(field.number());
    if is_required(field) && !written.as_ref().is_some_and(is_required) {
        return Err(Broken::new("required", "writers may leave the field out"));
    }
    if writer.get_field_by_name(field.name()).is_some_and(|named| named.number() != field.number())
    {
        return Err(Broken::new("number", "the field changes its number"));
    }
    let Some(written) = written else { return Ok(None) };
    if (field.is_list(), field.is_map()) != (written.is_list(), written.is_map()) {
        return Err(changes_repeated());
    }
    let rivals = |field: &FieldDescriptor| {
        Vec::from_iter(
            field
                .containing_oneof()
                .iter()
                .flat_map(OneofDescriptor::fields)
                .map(|one| one.number()),
        )
    };
    let excluded = BTreeSet::from_iter(rivals(&written));
    if rivals(field).iter().any(|&rival| {
        rival != field.number() && writer.get_field(rival).is_some() && !excluded.contains(&rival)
    }) {
        return Err(Broken::new(
            "oneof",
            "writers may set it together with another field of its oneof",
        ));
    }
    reads_kind(field.kind(), written.kind())
}

fn changes_repeated() -> Broken {
    Broken::new("repeated", "the field changes between one value and many")
}

fn reads_kind(
    read: Kind,
    written: Kind,
) -> Result<Option<(MessageDescriptor, MessageDescriptor)>, Broken> {
    match (read, written) {
        (Kind::Message(reader), Kind::Message(writer)) => Ok(Some((reader, writer))),
        (Kind::Enum(_), Kind::Enum(_))
        | (Kind::Int64, Kind::Int32)
        | (Kind::Uint64, Kind::Uint32) => Ok(None),
        (read, written) if read == written => Ok(None),
        (read, written) => {
            Err(Broken::new("type", format!("it is written as {written:?}, and read as {read:?}")))
        }
    }
}

fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

fn is_reserved(message: &MessageDescriptor, number: u32) -> bool {
    message.reserved_ranges().any(|range| range.contains(&number))
}
