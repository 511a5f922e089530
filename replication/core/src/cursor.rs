//! Cursors and session tokens: what a client carries between calls and between regions.
//!
//! Both hold a [`Context`], so they mean the same in every region. Clients treat them as opaque
//! bytes.

use bytes::Bytes;

use crate::codec::{DecodeError, Put, Reader};
use crate::context::{Context, LastStamp, Scope};
use crate::id::{Dot, Seq};
use crate::limits;
use crate::limits::SESSION_TOKEN_BYTES;
use crate::refusal::WriteLost;

/// Order in which events are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReadOrder {
    /// Order in which this region received the events.
    Regional,
    /// Order that is the same in every region. An event is delivered once its place is final.
    Global,
}

/// Place of a reader: everything in the context was delivered, and nothing else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// Order that was read. A cursor of one order cannot resume the other.
    pub order: ReadOrder,
    /// Events that were delivered, or left out because the filter did not match.
    pub context: Context,
}

/// Summary of the events that a client has seen and written.
///
/// Two encoded tokens, one after the other, are a valid token that covers both. So a client can
/// combine tokens without decoding them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionToken {
    /// All events that the session may depend on.
    pub context: Context,
}

const VERSION: u8 = 1;
const REGIONAL: u8 = b'r';
const GLOBAL: u8 = b'g';
const SESSION: u8 = b's';

impl Cursor {
    /// Returns the cursor before the first event of `order`.
    pub fn start(order: ReadOrder) -> Self {
        Self { order, context: Context::new() }
    }
    /// Returns the events that the cursor was taken for. Cursors at one place are equal, whatever their scopes are.
    pub fn scope(&self) -> &Scope {
        &self.context.scope
    }
    /// Returns the same place with another scope.
    pub fn with_scope(mut self, scope: Scope) -> Self {
        self.context.scope = scope;
        self
    }
    /// Returns the same place for any target and filter. A read from it skips all earlier events without a check.
    pub fn unscoped(self) -> Self {
        self.with_scope(Scope::default())
    }
    /// Returns another place with the same order, scope and stamps.
    pub fn moved_to(&self, mut context: Context) -> Self {
        context.note_stamps(self.context.noted_stamps().iter().cloned());
        Self { order: self.order, context }.with_scope(self.scope().clone())
    }
    /// Notes the stamps by which a region recognises the cursor's events after a rollback; see [`Context::last_stamps`].
    pub fn with_stamps(mut self, stamps: impl IntoIterator<Item = LastStamp>) -> Self {
        self.context.note_stamps(stamps);
        self
    }
    /// Notes the events that the reader was given: `now`, and `before` the batch that ends here. Another region needs
    /// only those to continue the read; see [`Context::given`].
    pub fn with_given(mut self, before: Context, now: Context) -> Self {
        self.context.note_given(before, now);
        self
    }
    /// Returns the cursor before the batch that ends at this one. `start` is its cut.
    pub fn before_batch(&self, start: Context) -> Self {
        self.moved_to(self.context.before_batch(start))
    }
    /// Moves past an event that the reader was given, and past the later ones of its origin up to `passed`.
    pub fn give(&mut self, dot: &Dot, passed: Seq) {
        self.context.give(dot, passed);
    }
    /// Returns the same cursor without events that are lost.
    pub fn without(&self, lost: &WriteLost) -> Self {
        let mut passed = self.context.clone();
        let mut given = self.context.given();
        lost.remove_from(&mut passed);
        lost.remove_from(&mut given);
        let rest = self.moved_to(passed).with_given(given.clone(), given);
        let stamps = Vec::from_iter(rest.context.last_stamps());
        rest.with_stamps(stamps)
    }
    /// Returns the cursor for a condition with the queries of both reads. It covers only what both cover.
    ///
    /// Returns `None` if the reads differ in more than their queries, or if these exceed the limits of one query.
    pub fn join(&self, other: &Self) -> Option<Self> {
        let scope = self.scope().join(other.scope(), limits::QUERY_ITEMS, limits::QUERY_ENTRIES);
        let scope = scope.filter(|_| self.order == other.order)?;
        let mut given = self.context.given();
        given.merge(&other.context.given());
        let both = Self { order: self.order, context: self.context.meet(&other.context) };
        let stamps = self.context.last_stamps().chain(other.context.last_stamps());
        Some(both.with_scope(scope).with_given(given.clone(), given).with_stamps(stamps))
    }
    /// Returns the bytes that a client keeps.
    pub fn encode(&self) -> Bytes {
        let kind = match self.order {
            ReadOrder::Regional => REGIONAL,
            ReadOrder::Global => GLOBAL,
        };
        encode(kind, &self.context)
    }
    /// Reads a cursor that a client sent.
    ///
    /// # Errors
    /// Any [`DecodeError`] if the bytes are not a cursor.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let cursor = Self::decode_next(&mut reader)?;
        reader.finish("cursor")?;
        Ok(cursor)
    }
    /// Reads one of several cursors that follow each other.
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    pub fn decode_next(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (kind, context) = decode("cursor", reader)?;
        let order = match kind {
            REGIONAL => ReadOrder::Regional,
            GLOBAL => ReadOrder::Global,
            value => return Err(DecodeError::Invalid { what: "cursor kind", value: value.into() }),
        };
        Ok(Self { order, context })
    }
}

impl SessionToken {
    /// Returns the bytes that a client keeps.
    pub fn encode(&self) -> Bytes {
        encode(SESSION, &self.context)
    }
    /// Reads what a client sent: one token, or several tokens one after the other.
    ///
    /// Shape: at most [`SESSION_TOKEN_BYTES`] in all.
    /// # Errors
    /// Any [`DecodeError`] if the bytes are not session tokens.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let what = "session token";
        let limit = SESSION_TOKEN_BYTES;
        if bytes.len() > limit {
            return Err(DecodeError::Long { what, bytes: bytes.len(), limit });
        }
        let mut reader = Reader::new(bytes);
        let context = Self::decode_one(&mut reader)?;
        if reader.is_empty() {
            return Ok(Self { context });
        }
        let mut tokens = vec![context];
        while !reader.is_empty() {
            tokens.push(Self::decode_one(&mut reader)?);
        }
        // Merging one after the other would sort once for each token.
        let seqs = tokens.iter().flat_map(Context::iter);
        let mut context: Context = seqs.map(|(origin, seq)| (origin.clone(), seq)).collect();
        context.add_stamps(tokens.iter().flat_map(Context::last_stamps));
        Ok(Self { context })
    }

    fn decode_one(reader: &mut Reader) -> Result<Context, DecodeError> {
        match decode("session token", reader)? {
            (SESSION, context) => Ok(context),
            (value, _) => {
                Err(DecodeError::Invalid { what: "session token kind", value: value.into() })
            }
        }
    }
}

fn encode(kind: u8, context: &Context) -> Bytes {
    // Every append encodes two tokens. This is enough unless the names of regions are long.
    let mut out = Vec::with_capacity(128 + 48 * context.iter().count());
    out.put(&[VERSION, kind]);
    if kind == SESSION {
        context.encode_stamped(&mut out);
    } else {
        context.encode_scoped(&mut out);
    }
    out.put_u16(check(&out));
    out.into()
}

/// Reads and checks one context.
///
/// The checksum finds accidents, such as a token cut by a database column, or a cursor of another
/// system. It does not protect against an attacker. Bytes that cannot be read at all also count as
/// cut or changed.
fn decode(what: &'static str, reader: &mut Reader) -> Result<(u8, Context), DecodeError> {
    let all = reader.clone().rest();
    let mut read = || {
        let version = reader.byte(what)?;
        let kind = reader.byte(what)?;
        let context = Context::decode_scoped(reader)?;
        let body = &all[..all.len() - reader.remaining()];
        let is_whole = reader.u16(what)? == check(body);
        Ok::<_, DecodeError>(is_whole.then_some((version, kind, context)))
    };
    match read() {
        Ok(Some((VERSION, kind, context))) => Ok((kind, context)),
        Ok(Some((value, ..))) => Err(DecodeError::Invalid { what, value: value.into() }),
        Ok(None) | Err(_) => Err(DecodeError::Checksum { what }),
    }
}

fn check(body: &[u8]) -> u16 {
    xxhash_rust::xxh3::xxh3_64(body) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::TermStart;
    use crate::id::{Incarnation, Origin, RegionName, ShardId};

    fn cut(seqs: &[(&str, u64)]) -> Context {
        let origin = |region| {
            let region = RegionName::new(region).unwrap();
            Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }
        };
        seqs.iter().map(|(region, seq)| (origin(region), Seq(*seq))).collect()
    }
    fn token(seqs: &[(&str, u64)]) -> SessionToken {
        SessionToken { context: cut(seqs) }
    }

    #[test]
    fn tokens_come_back_and_are_not_mistaken_for_each_other() {
        let cursor = Cursor { order: ReadOrder::Global, context: cut(&[("eu", 9)]) };
        assert_eq!(Cursor::decode(cursor.encode()), Ok(cursor.clone()));
        let token = token(&[("eu", 9)]);
        assert_eq!(SessionToken::decode(token.encode()), Ok(token.clone()));
        assert!(SessionToken::decode(cursor.encode()).is_err());
        assert!(Cursor::decode(token.encode()).is_err());
        let cut = cursor.encode().slice(1..);
        let mut changed = cursor.encode().to_vec();
        changed[10] ^= 1;
        for broken in [cut, changed.into()] {
            assert_eq!(Cursor::decode(broken), Err(DecodeError::Checksum { what: "cursor" }));
        }
    }

    #[test]
    fn the_largest_scope_comes_back_and_earlier_releases_read_past_it() {
        let name = |nth| format!("{nth:0255}");
        let names = Vec::from_iter((0..crate::limits::FILTER_ENTRIES).map(name));
        let scope = Scope::category("cart").filtered(&names, &names).during(1..u64::MAX).upcast();
        let tags = &names[..crate::limits::QUERY_ENTRIES / crate::limits::QUERY_ITEMS];
        let scope = (0..crate::limits::QUERY_ITEMS).fold(scope, |all, _| all.with_item(&[], tags));
        let scope = scope.restricted(&[], &[], &Vec::from_iter(names.iter().map(String::as_str)));
        let plain = Cursor { order: ReadOrder::Global, context: cut(&[("1", 2), ("eu", 9)]) };
        let bytes = plain.clone().with_scope(scope.clone()).encode();
        let cursor = Cursor::decode(bytes.clone()).unwrap();
        assert_eq!(*cursor.scope(), scope);
        assert_eq!(cursor.unscoped().encode(), plain.encode());
        let mut reader = Reader::new(bytes.slice(2..));
        assert_eq!(Context::decode(&mut reader), Ok(plain.context));
        assert_eq!(reader.remaining(), 2, "only the checksum follows");
    }

    #[test]
    fn a_cursor_keeps_its_given_events_and_earlier_releases_read_past_them() {
        let passed = cut(&[("eu", 9), ("us", 4)]);
        let plain = Cursor { order: ReadOrder::Regional, context: passed.clone() };
        assert_eq!(plain.context.given(), passed);
        let before = cut(&[("asia", 7), ("eu", 2)]);
        let now = cut(&[("asia", 7), ("eu", 5)]);
        let noted = plain.with_given(before.clone(), now.clone()).with_scope(Scope::category("a"));
        let bytes = crate::recorded::recorded("cursor-with-given", &noted.encode());
        assert_eq!(Context::decode(&mut Reader::new(bytes.slice(2..))), Ok(passed));
        let end = Cursor::decode(bytes).unwrap();
        assert_eq!((end.context.given(), end.scope()), (now.clone(), noted.scope()));

        let mut within = end.before_batch(cut(&[("eu", 4), ("us", 4)]));
        assert_eq!(within.context.given(), before);
        let (eu, _) = end.context.iter().next().unwrap();
        within.give(&Dot { origin: eu.clone(), seq: Seq(5) }, Seq(9));
        assert_eq!((within.context.given(), &within), (now, &end));

        let lost = WriteLost { first: Dot { origin: eu.clone(), seq: Seq(4) }, last: Seq(5) };
        let rest = end.without(&lost);
        assert_eq!(rest.context, cut(&[("eu", 3), ("us", 4)]));
        assert_eq!(
            (rest.context.given(), rest.scope()),
            (cut(&[("asia", 7), ("eu", 3)]), end.scope())
        );

        within.context.advance(eu, Seq(11));
        assert_eq!(within.context.given(), within.context, "a program has moved it");
    }

    #[test]
    fn a_cursor_keeps_its_stamps_and_earlier_releases_read_past_them() {
        let stamp = |region, seq, stamp| {
            let origin = cut(&[(region, 1)]).iter().next().unwrap().0.clone();
            LastStamp { origin, seq: Seq(seq), stamp: crate::Stamp(stamp), term_starts: Vec::new() }
        };
        let stamps_of = |cursor: &Cursor| {
            Vec::from_iter(Cursor::decode(cursor.encode()).unwrap().context.last_stamps())
        };
        let passed = cut(&[("eu", 9), ("us", 4)]);
        let given = cut(&[("asia", 7), ("eu", 5)]);
        let noted = Cursor { order: ReadOrder::Regional, context: passed.clone() }
            .with_given(given.clone(), given)
            .with_stamps([stamp("eu", 12, 70), stamp("asia", 7, u64::MAX), stamp("unread", 1, 1)]);
        let bytes = crate::recorded::recorded("cursor-with-stamps", &noted.encode());
        assert_eq!(Context::decode(&mut Reader::new(bytes.slice(2..))), Ok(passed));
        let end = Cursor::decode(bytes).unwrap();
        let asia = stamp("asia", 7, u64::MAX);
        assert_eq!(stamps_of(&end), [stamp("eu", 9, 70), asia.clone()]);

        let eu = |seq| Dot { origin: stamp("eu", 0, 0).origin, seq: Seq(seq) };
        let mut within = end.before_batch(cut(&[("eu", 5)]));
        within.give(&eu(6), Seq(7));
        assert_eq!(stamps_of(&within), [stamp("eu", 7, 70), asia.clone()]);

        let mut rest = end.without(&WriteLost { first: eu(4), last: Seq(9) });
        rest.give(&eu(6), Seq(6));
        assert_eq!(stamps_of(&rest), [stamp("eu", 3, 70), asia.clone()], "new events follow");

        let later = end.moved_to(cut(&[("eu", 20)])).with_stamps([stamp("eu", 20, 90)]);
        let joined = stamps_of(&end.join(&later).unwrap());
        assert_eq!(joined, [stamp("eu", 9, 70), asia, stamp("eu", 20, 90)]);
    }

    #[test]
    fn a_cursor_keeps_the_starts_of_the_terms_that_it_has_reached() {
        let passed = cut(&[("eu", 9), ("us", 4)]);
        let origins = Vec::from_iter(passed.iter().map(|(origin, _)| origin.clone()));
        let stamp = |nth: usize, starts: &[u64]| {
            let start = |seq: &u64| TermStart { seq: Seq(*seq), stamp: crate::Stamp(seq + 50) };
            let term_starts = starts.iter().map(start).collect();
            let origin = origins[nth].clone();
            LastStamp { origin, seq: Seq(12), stamp: crate::Stamp(70), term_starts }
        };
        let starts_of = |cursor: &Cursor| -> Vec<Vec<TermStart>> {
            let cursor = Cursor::decode(cursor.encode()).unwrap();
            cursor.context.last_stamps().map(|last| last.term_starts).collect()
        };
        let starts = |seqs: &[u64]| stamp(0, seqs).term_starts;
        let noted = Cursor { order: ReadOrder::Regional, context: passed.clone() }
            .with_stamps([stamp(0, &[2, 6, 11]), stamp(1, &[3])]);
        let bytes = crate::recorded::recorded("cursor-with-terms", &noted.encode());
        assert_eq!(Context::decode(&mut Reader::new(bytes.slice(2..))), Ok(passed));
        let end = Cursor::decode(bytes).unwrap();
        assert_eq!(starts_of(&end), [starts(&[2, 6]), starts(&[3])]);

        let eu = |seq| Dot { origin: origins[0].clone(), seq: Seq(seq) };
        let mut rest = end.without(&WriteLost { first: eu(6), last: Seq(9) });
        rest.give(&eu(7), Seq(7));
        assert_eq!(starts_of(&rest), [starts(&[2]), starts(&[3])], "another branch follows");
    }

    #[test]
    fn joined_cursors_cover_what_both_cover_and_depend_on_what_either_was_given() {
        let read = |passed, given| {
            let cursor = Cursor { order: ReadOrder::Regional, context: cut(passed) };
            cursor.with_given(cut(given), cut(given))
        };
        let one = read(&[("eu", 9), ("us", 2)], &[("eu", 8)]);
        let both = one.join(&read(&[("eu", 5), ("us", 4)], &[("us", 3)])).unwrap();
        let both = Cursor::decode(both.encode()).unwrap().context;
        assert_eq!(both, cut(&[("eu", 5), ("us", 2)]));
        assert_eq!(both.given(), cut(&[("eu", 8), ("us", 3)]));
        assert_eq!(one.join(&Cursor::start(ReadOrder::Global)), None);
    }

    #[test]
    fn a_scope_keeps_its_recorded_bytes() {
        let filtered = |scope: Scope| scope.filtered(&["Added".into()], &["cart-1".into()]);
        for (name, scope) in [
            ("cursor-of-stream", Scope::stream("cart-1")),
            ("cursor-of-filter", filtered(Scope::category("cart")).during(1..9).upcast()),
        ] {
            let cursor = Cursor::start(ReadOrder::Regional).with_scope(scope.clone());
            let bytes = crate::recorded::recorded(name, &cursor.encode());
            assert_eq!(*Cursor::decode(bytes).unwrap().scope(), scope);
        }
    }

    #[test]
    fn a_token_keeps_the_newest_stamp_of_each_origin_and_earlier_releases_read_past_it() {
        let stamped = |seqs: &[(&str, u64)], stamp| {
            let mut token = token(seqs);
            let origin = token.context.iter().next().unwrap().0.clone();
            let term_starts = vec![TermStart { seq: Seq(3), stamp: crate::Stamp(30) }];
            let stamp = crate::Stamp(stamp);
            token.context.add_stamps([LastStamp { origin, seq: Seq(99), stamp, term_starts }]);
            token
        };
        let stamps_of = |bytes: Bytes| {
            let context = SessionToken::decode(bytes).unwrap().context;
            Vec::from_iter(
                context.last_stamps().map(|it| (it.seq.0, it.stamp.0, it.term_starts.len())),
            )
        };
        let (early, late) = (stamped(&[("eu", 5)], 50), stamped(&[("eu", 9), ("us", 1)], 90));
        let bytes = crate::recorded::recorded("token-with-stamps", &late.encode());
        assert_eq!(Context::decode(&mut Reader::new(bytes.slice(2..))), Ok(late.context.clone()));
        assert_eq!(stamps_of([bytes, early.encode()].concat().into()), [(9, 90, 1)]);

        let mut session = early.clone();
        session.context.merge(&cut(&[("asia", 2), ("eu", 7)]));
        assert_eq!(stamps_of(session.encode()), [(5, 50, 1)], "it speaks for no later event");
        session.context.merge(&late.context);
        assert_eq!(stamps_of(session.encode()), [(9, 90, 1)]);

        let origin = early.context.iter().next().unwrap().0.clone();
        let lost = WriteLost { first: Dot { origin, seq: Seq(3) }, last: Seq(9) };
        lost.remove_from(&mut session.context);
        session.context.merge(&cut(&[("eu", 20)]));
        assert_eq!(stamps_of(session.encode()), [(2, 90, 0)], "another branch follows");
    }

    #[test]
    fn two_tokens_one_after_the_other_are_a_token_that_covers_both() {
        let one = token(&[("eu", 9), ("us", 1)]);
        let other = token(&[("asia", 3), ("us", 4)]);
        let both = [one.encode(), other.encode(), one.encode()].concat();
        let held = token(&[("asia", 3), ("eu", 9), ("us", 4)]);
        assert_eq!(SessionToken::decode(both.clone().into()), Ok(held));
        let ends = [one.encode().len(), one.encode().len() + other.encode().len()];
        for end in 1..both.len() {
            let some = SessionToken::decode(Bytes::copy_from_slice(&both[..end]));
            assert_eq!(some.is_ok(), ends.contains(&end), "cut at {end}: {some:?}");
        }
        let cursor = Cursor { order: ReadOrder::Regional, context: cut(&[("eu", 9)]) };
        assert!(Cursor::decode([cursor.encode(), cursor.encode()].concat().into()).is_err());

        let many = one.encode().repeat(SESSION_TOKEN_BYTES / one.encode().len());
        assert_eq!(SessionToken::decode(many.clone().into()), Ok(one.clone()));
        let long = [&many[..], &one.encode()].concat();
        let what = "session token";
        let bytes = long.len();
        let limit = SESSION_TOKEN_BYTES;
        let refused = SessionToken::decode(long.into());
        assert_eq!(refused, Err(DecodeError::Long { what, bytes, limit }));
    }
}
