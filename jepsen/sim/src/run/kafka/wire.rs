//! Kafka's encoding, without flexible versions. A message is a tuple of its fields.
//!
//! An answer that cannot be decoded causes a panic, which fails the run.

use std::collections::BTreeMap;

use anabranch_history::checks::kafka::Table;
use bytes::{Buf, BufMut, Bytes};

use crate::world::EPOCH_MS;

/// Field of a message. A null string, array or byte string is read as an empty one.
pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(from: &mut Bytes) -> Self;

    fn encoded(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl Wire for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }
            fn take(from: &mut Bytes) -> Self {
                from.get_int(size_of::<Self>()) as Self
            }
        }
    )*};
}
numbers!(i8 i16 i32 i64);

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        #[allow(non_snake_case)]
        impl<$first: Wire, $($rest: Wire),*> Wire for ($first, $($rest),*) {
            fn put(&self, out: &mut Vec<u8>) {
                let ($first, $($rest),*) = self;
                $first.put(out);
                $($rest.put(out);)*
            }
            fn take(from: &mut Bytes) -> Self {
                ($first::take(from), $($rest::take(from)),*)
            }
        }
        tuples!($($rest)*);
    };
}
tuples!(A B C D E F G);

impl Wire for () {
    fn put(&self, _: &mut Vec<u8>) {}
    fn take(_: &mut Bytes) {}
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_i16(self.len() as i16);
        out.put_slice(self.as_bytes());
    }
    fn take(from: &mut Bytes) -> Self {
        let length = from.get_i16().max(0) as usize;
        Self::from_utf8_lossy(&from.split_to(length)).into_owned()
    }
}

impl Wire for Option<String> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Some(text) => text.put(out),
            None => out.put_i16(-1),
        }
    }
    fn take(from: &mut Bytes) -> Self {
        Some(String::take(from))
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_i32(self.len() as i32);
        out.put_slice(self);
    }
    fn take(from: &mut Bytes) -> Self {
        let length = from.get_i32().max(0) as usize;
        from.split_to(length)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_i32(self.len() as i32);
        self.iter().for_each(|item| item.put(out));
    }
    fn take(from: &mut Bytes) -> Self {
        (0..from.get_i32()).map(|_| T::take(from)).collect()
    }
}

/// Array of topics, each with an array of partitions.
impl<T: Wire + Clone> Wire for Table<T> {
    fn put(&self, out: &mut Vec<u8>) {
        let mut topics: BTreeMap<String, Vec<(i32, T)>> = BTreeMap::new();
        for ((topic, number), item) in self {
            topics.entry(topic.clone()).or_default().push((*number, item.clone()));
        }
        Vec::from_iter(topics).put(out);
    }
    fn take(from: &mut Bytes) -> Self {
        let mut table = Self::new();
        for (topic, items) in Vec::<(String, Vec<(i32, T)>)>::take(from) {
            table.extend(items.into_iter().map(|(number, item)| ((topic.clone(), number), item)));
        }
        table
    }
}

/// Id and epoch of a producer.
pub type Producer = (i64, i16);

/// Attribute of a batch that belongs to a transaction.
pub const TRANSACTIONAL: i16 = 0x10;

/// Encodes a record batch of version 2. The records have neither keys nor headers.
pub fn batch(attributes: i16, producer: Producer, sequence: i32, values: &[String]) -> Bytes {
    let records: Vec<_> = values.iter().map(|value| (None, Some(value.as_str()))).collect();
    keyed_batch(attributes, producer, sequence, &records)
}

/// Does the same as [`batch`], with a key and a value for each record.
pub fn keyed_batch(
    attributes: i16,
    producer: Producer,
    sequence: i32,
    records: &[(Option<&str>, Option<&str>)],
) -> Bytes {
    let count = records.len() as i32;
    let time = EPOCH_MS as i64 + super::now().as_millis() as i64;
    let mut checked =
        (attributes, count - 1, time, time, producer, sequence, count).encoded().to_vec();
    // All numbers are small enough for a varint of one byte.
    let varint = |number: usize| u8::try_from(number * 4).expect("the record is small") / 2;
    for (nth, (key, value)) in records.iter().enumerate() {
        let mut record = vec![0, 0, varint(nth)];
        for text in [key, value] {
            record.push(text.map_or(1, |text| varint(text.len())));
            record.extend(text.unwrap_or_default().bytes());
        }
        record.push(0);
        checked.push(varint(record.len()));
        checked.extend(record);
    }
    let head = (0_i64, checked.len() as i32 + 9, -1_i32, 2_i8, crc32c::crc32c(&checked) as i32);
    [&head.encoded()[..], &checked].concat().into()
}

/// Returns the offset and the value of each record in these batches.
pub fn records(mut batches: Bytes) -> Vec<(i64, String)> {
    let mut records = Vec::new();
    while batches.has_remaining() {
        let (base, mut batch) = <(i64, Bytes)>::take(&mut batches);
        let (_, version, crc) = <(i32, i8, i32)>::take(&mut batch);
        assert_eq!((version, crc as u32), (2, crc32c::crc32c(&batch)), "version and checksum");
        let (.., count) = <(i16, i32, i64, i64, Producer, i32, i32)>::take(&mut batch);
        for _ in 0..count {
            let mut record = sized(&mut batch).slice(1..);
            let [_time, delta] = [(); 2].map(|()| varint(&mut record));
            let [_key, value] = [(); 2].map(|()| sized(&mut record));
            records.push((base + delta, String::from_utf8_lossy(&value).into_owned()));
        }
    }
    records
}

fn sized(from: &mut Bytes) -> Bytes {
    let length = varint(from).max(0) as usize;
    from.split_to(length)
}

fn varint(from: &mut Bytes) -> i64 {
    let last = from.iter().position(|byte| *byte < 0x80).expect("a varint ends");
    let bytes = from.split_to(last + 1);
    let zigzag = bytes.iter().rev().fold(0, |high, byte| high << 7 | u64::from(byte & 0x7f));
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}
