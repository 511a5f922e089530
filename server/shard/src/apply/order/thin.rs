//! Bounds the number of marks. A seek searches the index from the mark before it, and `verify` compares the newest.

use anabranch_core::order::Mark;

/// Number of the newest marks that all stay, and of older ones that stay at most.
const KEPT: usize = 1024;
/// Largest number of marks.
const MARKS_MAX: usize = 4 * KEPT;

/// Drops old marks if there are too many. Those that stay are spread evenly over the order.
pub(super) fn thin(marks: &mut Vec<Mark>) {
    if marks.len() <= MARKS_MAX {
        return;
    }
    let newest = marks[marks.len() - KEPT].position;
    let width = newest.div_ceil(KEPT as u64).next_power_of_two();
    marks.dedup_by(|mark, kept| {
        mark.position < newest && mark.position / width == kept.position / width
    });
    marks.shrink_to(MARKS_MAX);
}

#[cfg(test)]
mod tests {
    use anabranch_core::order::MARK_EVERY;
    use anabranch_core::{Chain, Context, Stamp};

    use super::super::{OrderBoard, OrderView};
    use super::*;

    #[test]
    fn marks_are_bounded_and_spread_and_the_newest_are_complete() {
        const END: u64 = 50_000;
        let chain = Chain::START;
        let mark = |nth| Mark {
            position: nth * MARK_EVERY,
            cut: Context::new(),
            stamp: Stamp(nth),
            chain,
        };
        let all: Vec<_> = (1..=END).map(mark).collect();
        let grown = OrderBoard::new(Vec::new());
        for new in all.chunks(7) {
            grown.publish(OrderView { position: new[0].position, cut: Context::new(), chain }, new);
            assert!(grown.marks().len() <= MARKS_MAX);
        }
        for marks in [grown.marks(), OrderBoard::new(all.clone()).marks()] {
            assert!(marks.len() <= MARKS_MAX);
            assert!(marks.ends_with(&all[all.len() - KEPT..]));
            let widest = 2 * END * MARK_EVERY / KEPT as u64;
            assert!(marks.windows(2).all(|pair| pair[1].position - pair[0].position <= widest));
        }
    }
}
