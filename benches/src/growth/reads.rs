//! CPU of reads that return few events of a long log.

use std::time::Duration;

use anabranch_client::{Client, Filter, Order, Read, event};
use anabranch_proto::kurrentdb::read_request::Options;
use anabranch_proto::kurrentdb::read_response::Content;
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{self as wire, filter::Expression};
use anabranch_server::config::Size;
use anyhow::ensure;
use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::store::{Store, busy_stream, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::processes::Launch;

/// Number of events that each read returns. Their payloads count from 0.
const WANTED: u64 = 10;
/// Time for which a warm read is repeated.
const REPEAT_FOR: Duration = Duration::from_millis(400);
/// Time for the node's threads to go to sleep. Only then has the kernel counted all of their time.
const COUNTED_AFTER: Duration = Duration::from_millis(2);
const SEGMENT: u64 = 64 << 10;
/// Number of streams with an event in each segment.
const STREAMS_EACH: u64 = 100;

enum Query {
    Native(fn(&Client) -> Read),
    KurrentDb(wire::Filter),
}
use Query::{KurrentDb, Native};

/// Reads a stream from the last ten segments, and one from the first ten.
pub async fn segments(
    args: &GrowthArgs,
    mut launch: Launch,
    count: u64,
) -> anyhow::Result<Figures> {
    ensure!(count >= WANTED, "the least size is {WANTED}");
    launch.common.log.segment_size = Size(SEGMENT);
    let store = Store::start(args, launch).await?;
    let filler = filler((SEGMENT / STREAMS_EACH) as usize);
    for nth in 0..count {
        let numbers = nth * STREAMS_EACH..(nth + 1) * STREAMS_EACH;
        let mut append = store.append(numbers, &filler, |nth| busy_stream(nth * 10));
        for (stream, first) in [("old-1", 0), ("young-1", count - WANTED)] {
            if (first..first + WANTED).contains(&nth) {
                append = append.and(stream, event("Rare").payload((nth - first).to_string()));
            }
        }
        append.await?;
    }
    let queries = [
        ("young stream", Native(|client| client.read_stream("young-1"))),
        ("old stream", Native(|client| client.read_stream("old-1"))),
    ];
    measure(store, &queries).await
}

/// Reads ten events that are spread evenly among `events` others.
pub async fn rare(args: &GrowthArgs, launch: Launch, events: u64) -> anyhow::Result<Figures> {
    let store = Store::start(args, launch).await?;
    for nth in 0..WANTED {
        let numbers = nth * events / WANTED..(nth + 1) * events / WANTED;
        store.fill(numbers, &filler(args.payload), busy_stream).await?;
        store.client.append("rare-1", event("Rare").payload(nth.to_string())).await?;
    }
    fn of_type(client: &Client) -> Read {
        client.read_all().filter(Filter::new().types(["Rare"]))
    }
    let prefix = |text: &str| Some(Expression { prefixes: vec![text.into()], regex: "".into() });
    let regex = Some(Expression { prefixes: Vec::new(), regex: "^Ra.e$".into() });
    let all = |streams, types| KurrentDb(wire::Filter { streams, types, ..Default::default() });
    let queries = [
        ("stream", Native(|client| client.read_stream("rare-1"))),
        ("stream, global", Native(|client| client.read_stream("rare-1").order(Order::Global))),
        ("category", Native(|client| client.read_category("rare"))),
        ("category, global", Native(|client| client.read_category("rare").order(Order::Global))),
        ("type", Native(of_type)),
        ("type, global", Native(|client| of_type(client).order(Order::Global))),
        ("`$all` by prefix of streams", all(prefix("rare-"), None)),
        ("`$all` by prefix of types", all(None, prefix("Rare"))),
        ("`$all` by regex of types", all(None, regex)),
    ];
    measure(store, &queries).await
}

/// Makes each read once after a restart, and then again and again.
async fn measure(mut store: Store, queries: &[(&str, Query)]) -> anyhow::Result<Figures> {
    let idle = store.rest().await?;
    let sealed = store.sealed()?.len() as f64;
    let mut all = figures(&[("sealed segments", sealed), ("at rest, CPU ms a second", idle * 1e3)]);
    let address = store.target.processes()?.endpoints()[0].nodes[0].clone();
    let wanted: Vec<String> = (0..WANTED).map(|nth| nth.to_string()).collect();
    for (name, query) in queries {
        store.restart().await?;
        let mut kurrentdb = StreamsClient::new(Channel::builder(address.parse()?).connect().await?);
        store.rest().await?;
        for (state, lasts) in [("cold", Duration::ZERO), ("warm", REPEAT_FOR)] {
            let watch = store.stopwatch()?;
            let began = Instant::now();
            let mut reads = 0;
            while reads == 0 || began.elapsed() < lasts {
                let found = payloads(query, &store.client, &mut kurrentdb).await?;
                ensure!(found == wanted, "{name} returns {found:?}");
                reads += 1;
            }
            sleep(COUNTED_AFTER).await;
            let each = watch.elapsed()? / reads;
            all.push((format!("{name}: {state}, CPU ms"), each.as_secs_f64() * 1e3));
        }
    }
    Ok(all)
}

async fn payloads(
    query: &Query,
    client: &Client,
    kurrentdb: &mut StreamsClient<Channel>,
) -> anyhow::Result<Vec<Bytes>> {
    let filter = match query {
        Native(read) => {
            let events = read(client).timeout(GIVE_UP_AFTER).collect().await?;
            return Ok(events.into_iter().map(|event| event.payload).collect());
        }
        KurrentDb(filter) => Some(filter.clone()),
    };
    let options = Some(Options { all: Some(Default::default()), filter, ..Options::default() });
    let mut responses = kurrentdb.read(wire::ReadRequest { options }).await?.into_inner();
    let mut found = Vec::new();
    while let Some(response) = responses.message().await? {
        if let Some(Content::Event(one)) = response.content {
            found.extend(one.event.map(|event| event.data));
        }
    }
    Ok(found)
}
