use std::io::Write;

use anabranch_core::kafka::Code;
use anabranch_core::{Event, Limits};
use anabranch_views::read::testing::{Site, event};
use bytes::Bytes;

use super::batch::{self, Batch, Batches, Record, Shown};
use super::record::{events_of, record_of};

const HEAD: usize = 61;

fn records() -> Vec<Record> {
    let some = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
    let none = Bytes::from(batch::headers(&[]));
    // One name twice, the second time without a value.
    let twice = Bytes::from_static(b"\x04\x02h\x02v\x02h\x01");
    vec![
        Record {
            timestamp: 1_700_000_000_000,
            key: some(b"k"),
            value: some(b"v"),
            headers: none.clone(),
        },
        Record { timestamp: 0, key: some(b"\xff\0"), value: None, headers: twice },
        Record { timestamp: -1, key: None, value: some(b""), headers: none.clone() },
        Record { timestamp: i64::MAX, key: some(b""), value: some(b"\0"), headers: none },
    ]
}

fn encode(records: &[Record]) -> Vec<u8> {
    let mut batches = Batches::default();
    for (offset, Record { timestamp, key, value, headers }) in (0..).zip(records) {
        let shown = Shown {
            timestamp: *timestamp,
            is_append_time: false,
            key: key.as_deref().map(Into::into),
            value: value.as_deref(),
            headers: headers[..].into(),
        };
        assert!(batches.try_push(offset, 1, &shown, usize::MAX));
    }
    batches.finish(records.len() as u64)
}

fn plain_batch() -> Vec<u8> {
    encode(&records())
}

/// Reads a batch after giving it the right length and checksum.
fn decode(mut bytes: Vec<u8>) -> Result<Vec<Record>, Code> {
    batch::seal(&mut bytes);
    Batch::decode(bytes.into()).and_then(|batch| batch.records()).map_err(|fault| fault.code)
}

/// Returns what a consumer gets of these events.
fn fetched(events: Vec<Event>) -> Vec<Record> {
    let site = Site::new("eu", &["eu"], 1024);
    site.append(1_000, vec![vec![event("other", "E", 1); 2], events]);
    let slice = site.state.store().likely_slices("t-0", 0).unwrap().remove(0);
    let outline = slice.bundle().outline().unwrap();
    let mut batches = Batches::default();
    for (offset, nth) in (0..).zip(slice.range.clone()) {
        let event = outline.event(nth, None).unwrap();
        assert!(batches.try_push(
            offset,
            1,
            &record_of(slice.bundle(), &event, Some(event.payload)),
            usize::MAX
        ));
    }
    decode(batches.finish(slice.len() as u64)).unwrap()
}

/// Returns batches with this body, one for each way to compress it.
fn compressed(body: &[u8]) -> [Vec<u8>; 5] {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(body).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(body).unwrap();
    let snappy = |bytes: &[u8]| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
    let blocks = body
        .chunks(body.len() / 2)
        .map(snappy)
        .flat_map(|block| [(block.len() as u32).to_be_bytes().to_vec(), block]);
    let blocks = [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec()]
        .into_iter()
        .chain(blocks)
        .flatten()
        .collect();
    let bodies = [
        (1, gzip.finish().unwrap()),
        (2, snappy(body)),
        (2, blocks),
        (3, lz4.finish().unwrap()),
        (4, zstd::encode_all(body, 1).unwrap()),
    ];
    bodies.map(|(codec, body)| {
        let mut batch = [&plain_batch()[..HEAD], &body].concat();
        batch[22] = codec;
        batch
    })
}

#[test]
fn records_come_back_from_the_log_byte_for_byte() {
    let events = events_of("t-0", decode(plain_batch()).unwrap());
    // This is the stored format.
    let stored: Vec<_> =
        events.iter().map(|event| format!("{} {:?}", event.kind, event.metadata)).collect();
    assert_eq!(stored[0], r#"KafkaRecord {"$time": "1700000000000", "key": "k"}"#);
    assert_eq!(
        stored[1],
        r#"KafkaRecord {"$time": "0", "headers-base64": "BAJoAnYCaAE=", "key-base64": "/wA=", "null": ""}"#
    );

    let mut forged = events[1].clone();
    forged.metadata.insert("headers-base64".to_owned(), "BA==".to_owned());
    let read = fetched([events, vec![forged]].concat());
    assert_eq!(read[..4], records());
    assert!(batch::check_headers(&read[4].headers).is_ok(), "no event may break a consumer");
}

#[test]
fn an_imported_record_is_the_one_that_was_produced() {
    let mut events = events_of("t-0", records());
    for event in &mut events {
        event.metadata.extend(["$region", "$origin"].map(|key| (key.to_owned(), "eu".to_owned())));
    }
    assert_eq!(fetched(events), records());
}

#[test]
fn a_recovered_record_is_the_one_that_was_produced() {
    let mut events = events_of("t-0", records());
    events[0].metadata.insert("append-time".to_owned(), String::new());
    for event in &mut events {
        event.metadata.insert("recovered-from".to_owned(), "eu/1:7".to_owned());
        event.metadata.insert("recovered-ids".to_owned(), "old new".to_owned());
        super::recovery::keep_time(&event.kind, &mut event.metadata, 42);
    }
    let mut expected = records();
    expected[0].timestamp = 42;
    assert_eq!(fetched(events), expected);
}

#[test]
fn the_parts_of_a_batch_have_its_records_and_sequences() {
    let large = Record { value: Some(vec![7; 600_000].into()), ..records().remove(0) };
    let all: Vec<_> =
        records().into_iter().cycle().take(5_000).chain([large.clone(), large]).collect();
    let mut bytes = encode(&all);
    // The producer 0, whose sequences wrap around in the first part.
    bytes[43..53].fill(0);
    bytes[53..57].copy_from_slice(&i32::MAX.to_be_bytes());
    batch::seal(&mut bytes);
    let parts = Batch::decode(bytes.into()).unwrap().parts().unwrap();
    let staged: Vec<_> = parts.iter().map(|part| Batch::decode(part.to_stage()).unwrap()).collect();
    let sequences =
        staged.iter().map(|part| part.producer.unwrap().1).map(|of| (of.first, of.next));
    // These are retry keys, so they may not change.
    assert_eq!(Vec::from_iter(sequences), [(i32::MAX, 4_095), (4_095, 5_000), (5_000, 5_001)]);
    assert!(staged.iter().flat_map(|part| part.records().unwrap()).eq(all));
}

#[test]
fn every_compression_is_read_and_none_beyond_the_limit() {
    for batch in compressed(&plain_batch()[HEAD..]) {
        assert_eq!(decode(batch), Ok(records()));
    }
    for bomb in compressed(&vec![0; Limits::DEFAULT.append_bytes + 2]) {
        assert_eq!(decode(bomb), Err(Code::MessageTooLarge));
    }
}

#[test]
fn an_altered_batch_is_refused_or_read_but_never_panics() {
    let mut flipped = plain_batch();
    flipped[HEAD] ^= 1;
    assert_eq!(Batch::decode(flipped.into()).unwrap_err().code, Code::CorruptMessage);
    for batch in compressed(&plain_batch()[HEAD..]).into_iter().chain([plain_batch()]) {
        for at in 21..batch.len() {
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut altered = batch.clone();
                altered[at] = byte;
                if let Ok(records) = decode(altered) {
                    events_of("t-0", records);
                }
            }
        }
    }
    let whole = plain_batch();
    assert!((23..whole.len()).all(|end| decode(whole[..end].to_vec()) == Err(Code::InvalidRecord)));
}
