//! Remembered requests as part of a checkpoint.

use std::sync::Arc;

use super::{Names, Producer, Receipt, Record, Requests, SHARES, Share, StreamKey};
use crate::codec::{DecodeError, Put, Reader};
use crate::event::{ContentHash, EventId, ProducerTag};
use crate::id::{Origin, ProducerId, Seq};
use crate::stamp::Stamp;

impl Requests {
    /// Appends the requests.
    pub(in crate::region) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.duplicates);
        out.put_varint(self.producers.len() as u64);
        for (id, producer) in &self.producers {
            out.put(&id.0);
            out.put_u32(producer.epoch);
            out.put_varint(producer.floor);
        }
        let is_used = |share: &&Share| !share.records.is_empty() || share.forgotten > Stamp::ZERO;
        out.put_varint(self.shares.iter().filter(is_used).count() as u64);
        for (nth, share) in self.shares.iter().enumerate().filter(|(_, share)| is_used(share)) {
            out.put_varint(nth as u64);
            out.put_varint(share.forgotten.0);
            out.put_varint(share.records.len() as u64);
            share.records.iter().for_each(|record| record.encode(out));
        }
    }

    /// Reads the requests of a log that ends at `position`.
    pub(in crate::region) fn decode(
        reader: &mut Reader,
        position: u64,
    ) -> Result<Self, DecodeError> {
        let mut requests = Self { duplicates: reader.u64("duplicates")?, ..Self::default() };
        for _ in 0..reader.count("producers", 21)? {
            let id = ProducerId(reader.array("producer id")?);
            let epoch = reader.u32("epoch")?;
            let floor = reader.varint("floor")?;
            requests.producers.insert(id, Producer { epoch, remembered: 0, floor });
        }
        for _ in 0..reader.count("shares", 3)? {
            let value = reader.varint("number of a share")?;
            let nth = usize::try_from(value).ok().filter(|nth| *nth < SHARES);
            let nth = nth.ok_or(DecodeError::Invalid { what: "number of a share", value })?;
            requests.shares[nth].forgotten = Stamp(reader.varint("forgotten stamp")?);
            for _ in 0..reader.count("remembered requests", 1 + RECEIPT_MIN)? {
                let record = Record::decode(reader)?;
                if let Names::Sequence(tag) = record.names {
                    let producer = requests.producers.get_mut(&tag.id);
                    let unknown = DecodeError::Invalid { what: "producer", value: tag.sequence };
                    producer.ok_or(unknown)?.remembered += 1;
                }
                requests.push(nth, record);
            }
            // A share forgets in the order of the log.
            let Share { records, forgotten, .. } = &requests.shares[nth];
            if *forgotten > Stamp::ZERO {
                let end = records.front().map_or(position, |oldest| oldest.receipt.position);
                requests.remembers_from = requests.remembers_from.max(end);
            }
        }
        Ok(requests)
    }
}

const BY_SEQUENCE: u8 = 0;
const BY_IDS: u8 = 1;

impl Record {
    fn encode(&self, out: &mut Vec<u8>) {
        match &self.names {
            Names::Sequence(tag) => {
                out.put_byte(BY_SEQUENCE);
                out.put(&tag.id.0);
                out.put_u32(tag.epoch);
                out.put_varint(tag.sequence);
            }
            Names::Events(ids) => {
                out.put_byte(BY_IDS);
                out.put_varint(ids.len() as u64);
                for (stream, id) in ids {
                    out.put_u64(stream.0);
                    out.put(&id.0);
                }
            }
        }
        self.receipt.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let names = match reader.byte("names of a request")? {
            BY_SEQUENCE => Names::Sequence(ProducerTag {
                id: ProducerId(reader.array("producer id")?),
                epoch: reader.u32("epoch")?,
                sequence: reader.varint("sequence")?,
            }),
            BY_IDS => {
                let ids = (0..reader.count("event ids", 17)?).map(|_| {
                    Ok((
                        StreamKey(reader.u64("stream of an event id")?),
                        EventId(reader.array("event id")?),
                    ))
                });
                Names::Events(ids.collect::<Result<_, DecodeError>>()?)
            }
            value => {
                let what = "names of a request";
                return Err(DecodeError::Invalid { what, value: value.into() });
            }
        };
        Ok(Self { names, receipt: Arc::new(Receipt::decode(reader)?) })
    }
}

/// Least number of bytes that an encoded receipt takes.
const RECEIPT_MIN: usize = Origin::ENCODED_MIN + 3 + 8 + 8 + 1;

impl Receipt {
    fn encode(&self, out: &mut Vec<u8>) {
        self.origin.encode(out);
        out.put_varint(self.first.0);
        out.put_varint(u64::from(self.events));
        out.put_u64(self.content.0);
        out.put_varint(self.position);
        out.put_u64(self.stamp.0);
        out.put_varint(self.last_revisions.len() as u64);
        self.last_revisions.iter().for_each(|revision| out.put_varint(*revision));
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origin = Origin::decode(reader)?;
        let first = Seq(reader.varint("first seq")?);
        let value = reader.varint("events")?;
        let too_many = DecodeError::Invalid { what: "events", value };
        let events = u32::try_from(value).map_err(|_| too_many)?;
        let content = ContentHash(reader.u64("content hash")?);
        let position = reader.varint("position")?;
        let stamp = Stamp(reader.u64("stamp")?);
        let count = reader.count("last revisions", 1)?;
        let last_revisions =
            (0..count).map(|_| reader.varint("revision")).collect::<Result<_, _>>()?;
        Ok(Self { origin, first, events, content, position, stamp, last_revisions })
    }
}
