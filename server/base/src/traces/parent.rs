//! The `traceparent` of the W3C: <https://www.w3.org/TR/trace-context/#traceparent-header>.
//!
//! Every call with this header is read here, sampled or not. So reading it allocates nothing.

use std::fmt;

use opentelemetry::trace::{SpanContext, TraceFlags, TraceId, TraceState};

/// Span of a caller, in the caller's trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceParent {
    trace: u128,
    span: u64,
    flags: u8,
}

impl TraceParent {
    /// Reads the text. Returns `None` if it is not valid: the standard says to ignore it then.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut number = |digits: usize| {
            let part =
                parts.next().filter(|part| part.len() == digits && !part.starts_with('+'))?;
            u128::from_str_radix(part, 16).ok()
        };
        let version = number(2)?;
        let parent = Self { trace: number(32)?, span: number(16)? as u64, flags: number(2)? as u8 };
        // Later versions may have more parts.
        let is_whole = version > 0 || parts.next().is_none();
        (is_whole && version != 0xff && parent.trace != 0 && parent.span != 0).then_some(parent)
    }

    /// Returns true if the caller records this trace.
    pub fn is_sampled(&self) -> bool {
        TraceFlags::new(self.flags).is_sampled()
    }

    /// Returns the id of the trace, for log lines.
    pub fn trace_id(self) -> String {
        TraceId::from(self.trace).to_string()
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace, self.span, self.flags)
    }
}

impl From<TraceParent> for SpanContext {
    fn from(TraceParent { trace, span, flags }: TraceParent) -> Self {
        Self::new(trace.into(), span.into(), TraceFlags::new(flags), true, TraceState::NONE)
    }
}

impl From<&SpanContext> for TraceParent {
    fn from(context: &SpanContext) -> Self {
        Self {
            trace: u128::from_be_bytes(context.trace_id().to_bytes()),
            span: u64::from_be_bytes(context.span_id().to_bytes()),
            flags: context.trace_flags().to_u8(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_text_is_read() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let span = "b7ad6b7169203331";
        for (text, sampled) in [
            (format!("00-{trace}-{span}-01"), Some(true)),
            (format!("00-{trace}-{span}-02"), Some(false)),
            (format!("01-{trace}-{span}-03-more"), Some(true)),
            (format!("00-{trace}-{span}-01-more"), None),
            (format!("ff-{trace}-{span}-01"), None),
            (format!("00-{trace}-{span}-+1"), None),
            (format!("00-{trace}-{span}"), None),
            (format!("00-{span}-{span}-01"), None),
            (format!("00-{:032}-{span}-01", 0), None),
            (format!("00-{trace}-{:016}-01", 0), None),
            (String::new(), None),
        ] {
            assert_eq!(TraceParent::parse(&text).map(|read| read.is_sampled()), sampled, "{text}");
        }
    }
}
