//! Tests of shared states, and of their copies.

use anabranch_core::region::Region;

use super::testing::{hand, hand_copy};
use super::*;
use crate::follow::Pass;

#[test]
fn a_follower_learns_that_another_has_removed_its_states_and_removes_nothing_in_turn() {
    let all = Arc::new(SharedStates::over(Arc::new(MemoryStates::new())));
    let [one, other] = [all.share(), all.share()];
    let row = |key: &[u8]| [(key.to_vec(), Some(Bytes::from_static(b"7")))];
    other.write(&row(b"other")).unwrap();
    one.remove_all(&[]).unwrap();
    one.write(&row(b"one")).unwrap();
    assert!(other.get(b"other").is_err() && other.write(&row(b"other")).is_err());
    other.remove_all(&[]).unwrap();
    assert_eq!(other.get(b"other").unwrap(), None);
    assert!(one.get(b"one").unwrap().is_some());
}

fn states() -> Arc<SharedStates> {
    Arc::new(SharedStates::over(Arc::new(MemoryStates::new())))
}

fn put(states: &dyn States, key: &str, state: &str) {
    states.write(&[(key.into(), Some(state.to_owned().into()))]).unwrap();
}

fn nothing() -> Reach {
    Reach::of(&Region::new())
}

/// Returns states with the keys `a0` to `c2`.
fn filled() -> Arc<SharedStates> {
    let all = states();
    for key in ["a0", "a1", "a2", "b0", "b1", "b2", "c0", "c1", "c2"] {
        put(&*all, key, "old");
    }
    all
}

/// Returns the rows, without the one that a load adds.
fn rows(states: &dyn States) -> Vec<(Vec<u8>, Bytes)> {
    let mut rows = states.scan(&[], None, 99).unwrap();
    rows.retain(|(key, _)| !key.starts_with(b"offsets"));
    rows
}

fn load(batches: Vec<Bytes>) -> Arc<SharedStates> {
    let taker = states();
    let ended = hand(batches, &taker);
    // As a pass that was under way does.
    put(&*taker, "stale", "row");
    while let Err(pass) = taker.turn(nothing) {
        assert_eq!(pass, Pass::More);
    }
    assert!(ended.load(Ordering::SeqCst));
    taker
}

#[test]
fn a_copy_has_the_changes_that_are_made_during_its_scan() {
    let changes: [fn(&Arc<SharedStates>); 4] = [
        |all| ["a0", "c2", "0", "z"].iter().for_each(|key| put(&*all.share(), key, "new")),
        |all| all.write(&[("a0".into(), None), ("c1".into(), None)]).unwrap(),
        |all| all.share().remove_all(b"b").unwrap(),
        |all| all.remove_all(&[]).map(|()| put(&**all, "a1", "new")).unwrap(),
    ];
    for change in changes {
        for scans in 0..5 {
            let giver = filled();
            let mut copy = giver.copy();
            let mut batches = Vec::from_iter((0..scans).map(|_| copy.next(nothing).unwrap()));
            change(&giver);
            batches.extend(std::iter::from_fn(|| copy.next(nothing)));
            let taker = load(batches);
            assert_eq!(rows(&*taker), rows(&*giver), "after {scans} scans");
            assert!(taker.were_loaded_at(taker.removals()));
        }
    }
}

#[test]
fn a_copy_that_is_given_up_leaves_no_state() {
    let causes: [fn(&SharedStates); 2] =
        [|all| put(all, "a0", &"x".repeat(20_000)), |all| drop(hand(Vec::new(), all))];
    for cause in causes {
        let giver = filled();
        let mut copy = giver.copy();
        let first = copy.next(nothing).unwrap();
        cause(&giver);
        assert_eq!(copy.next(nothing), None);
        let taker = load(vec![first]);
        assert!(rows(&*taker).is_empty() && !taker.were_loaded_at(taker.removals()));
    }
}

#[test]
fn a_follower_neither_reads_nor_removes_states_that_are_being_loaded() {
    let (giver, taker) = (filled(), states());
    let share = taker.share();
    hand_copy(&giver, &nothing(), &taker);
    while taker.is_loading() {
        assert_eq!(share.get(b"a0"), Err(StateError::Loading));
        assert_eq!(share.remove_all(&[]), Err(StateError::Loading));
        drop(taker.turn(nothing));
    }
    assert_eq!(share.get(b"a0"), Err(StateError::InDoubt));
    share.remove_all(&[]).unwrap();
    assert_eq!(rows(&*share), rows(&*giver));
}
