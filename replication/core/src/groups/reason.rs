//! Reasons why an attempt has failed. Records store them as text, so only this file reads or writes that text.

use std::borrow::Cow;

/// Bytes of a consumer's reason that are kept.
pub const REASON_BYTES: usize = 256;

/// First character of a stored reason that is encrypted.
const ENCRYPTED: char = '\u{1}';
const OVERDUE: &str = "its member did not settle it in time";
const MEMBER_GONE: &str = "its member did not settle it, and is gone";
const CLIENT_GONE: &str = "its client did not settle it, and is gone";

/// Reason why an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// Words for operators. Those of a consumer may quote the event.
    Said(String),
    /// Such words, encrypted with the event, in base64.
    Encrypted(String),
    /// The time was up, although the member still asked for events.
    Overdue,
    /// The member has stopped asking.
    MemberGone,
    /// The connection of a client has ended, for which a node was the member.
    ClientGone,
}

impl Reason {
    /// Returns the text that records store. Operators read the same, unless it is encrypted.
    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Said(words) => first(words.trim_start_matches(ENCRYPTED), REASON_BYTES).into(),
            Self::Encrypted(locked) => format!("{ENCRYPTED}{locked}").into(),
            Self::Overdue => OVERDUE.into(),
            Self::MemberGone => MEMBER_GONE.into(),
            Self::ClientGone => CLIENT_GONE.into(),
        }
    }

    pub(super) fn stored(text: &str) -> Self {
        match (text, text.strip_prefix(ENCRYPTED)) {
            (_, Some(locked)) => Self::Encrypted(first(locked, 2 * REASON_BYTES - 1).to_owned()),
            (OVERDUE, _) => Self::Overdue,
            (MEMBER_GONE, _) => Self::MemberGone,
            (CLIENT_GONE, _) => Self::ClientGone,
            (words, _) => first(words, REASON_BYTES).into(),
        }
    }
}

impl From<&str> for Reason {
    fn from(words: &str) -> Self {
        Self::Said(words.to_owned())
    }
}

/// Returns as much of a text as fits into a number of bytes.
pub(super) fn first(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_read_as_it_was_stored() {
        let locked = Reason::Encrypted("A".repeat(380));
        let similar = "its member did not settle it in time: ada@example.com".into();
        for reason in [locked, similar, Reason::Overdue, Reason::MemberGone, Reason::ClientGone] {
            assert_eq!(Reason::stored(&reason.text()), reason);
        }
    }

    #[test]
    fn words_of_a_consumer_never_pass_for_encrypted_ones() {
        assert_eq!(Reason::stored(&Reason::from("\u{1}\u{1}bad").text()), "bad".into());
    }
}
