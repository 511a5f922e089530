//! Reads in a region that lacks some payloads.

use super::super::testing::settle;
use super::*;

/// Returns a holder and an excluded region. Resident events share their bundles with others.
fn regions() -> [Arc<Site>; 2] {
    let sites = ["eu", "us"].map(|name| Site::new(name, &["eu", "us"], 4));
    sites.iter().for_each(|site| site.finalize());
    let mixed = || {
        let events =
            ["order-1", "cart-1", "cart-2", "plain"].map(|stream| event(stream, "Removed", 3));
        vec![events.map(|event| tagged(event, &["a", "b"])).into()]
    };
    sites[0].append(1, mixed());
    sites[0].keep_in(2, "cart", "eu");
    sites[0].append(3, mixed());
    sites[0].keep_in(4, "cart", "");
    sites[0].append(5, mixed());
    settle(&sites, 1_000);
    sites
}

#[tokio::test]
async fn a_read_that_requires_payloads_stops_at_a_withheld_one_and_a_holder_continues_it() {
    let [eu, us] = regions();
    let mut refusals = 0;
    let ways = [(Direction::Forwards, From::Start), (Direction::Backwards, From::End)];
    for (spec, (direction, from)) in
        specs().into_iter().flat_map(|spec| ways.clone().map(|way| (spec.clone(), way)))
    {
        let spec = Spec { direction, from, ..spec };
        let lenient = frames(&us, &spec, &Tuning::DEFAULT).await;
        let all = got(&lenient);
        assert_eq!(all, read(&eu, &spec, &Tuning::DEFAULT).await, "{spec:?}");
        let first =
            lenient.iter().flat_map(delivered).position(|one| one.event.event.is_withheld());

        let spec = Spec { payloads_required: true, ..spec };
        let mut reader = Reader::open(us.clone(), spec.clone(), frames_of(3)).await.unwrap();
        let mut before = Vec::new();
        let refused = loop {
            match reader.next().await {
                Ok(Some(frame)) => before.push(frame),
                Ok(None) => break None,
                Err(ReadError::Withheld(withheld)) => break Some(withheld.stream),
                Err(error) => panic!("{error}"),
            }
        };
        assert_eq!(refused, first.map(|nth| all[nth].known.stream.clone()), "{spec:?}");
        let (wanted, rest) = all.split_at(first.unwrap_or(all.len()));
        assert_eq!(got(&before), wanted, "{spec:?}");
        refusals += usize::from(refused.is_some());
        if let Some(cursor) = before.pop().and_then(|last| last.cursor) {
            let spec = Spec { from: From::Cursor(cursor), ..spec };
            assert_eq!(read(&eu, &spec, &Tuning::DEFAULT).await, rest, "{spec:?}");
        }
    }
    assert!(refusals > 20, "{refusals}");
}

#[tokio::test]
async fn no_run_has_a_label() {
    for site in regions() {
        let spec = Spec { runs: true, ..Spec::of(Target::All) };
        let frames = frames(&site, &spec, &Tuning::DEFAULT).await;
        let (runs, others): (Vec<_>, Vec<_>) =
            frames.iter().partition(|frame| matches!(frame.content, Content::Runs(_)));
        let resident = |frames: Vec<&Frame>| {
            frames
                .into_iter()
                .flat_map(delivered)
                .filter(|one| one.event.event.is_resident())
                .count()
        };
        assert!(!runs.is_empty());
        assert_eq!((resident(runs), resident(others)), (0, 2));
    }
}
