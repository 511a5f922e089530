//! Transactions, whose prepares and staged batches hold copies of their events.

use bytes::{BufMut, Bytes};

use super::sockets::{ask, fetch, log_in, put_partition, sized};
use super::*;

/// Keys and versions of Kafka's requests.
const PRODUCE: [i16; 2] = [0, 3];
const INIT_PRODUCER: [i16; 2] = [22, 0];
const ADD_PARTITIONS: [i16; 2] = [24, 0];
const END_TRANSACTION: [i16; 2] = [26, 0];
/// A transactional id, with its length.
const ID: &[u8] = b"\0\x02tx";
/// Beginning of every payload that is written here. No reader may get one.
pub const WORD: &str = "<~copied";

/// Tickets of Ann's transactions.
pub struct Decided {
    committed: Bytes,
    aborted: Bytes,
}

fn client(node: &Node, user: &str) -> Client {
    node.builder().login(Login::password(user, PASSWORD)).build().unwrap()
}

/// Commits and aborts in both protocols, beside a transaction that stays open. Then deletes what was committed.
pub async fn write(node: &Node) -> Decided {
    let ann = client(node, "ann");
    let copied = || event("Copied").payload(format!("\"{WORD}~>\""));
    ann.prepare("slow", [("orders-2", event("Waited"))]).await.unwrap();
    let committed = ann.prepare("job", [("orders-1", copied())]).await.unwrap();
    ann.commit(&committed).await.unwrap();
    let aborted = ann.prepare("job", [("orders-1", copied())]).await.unwrap();
    ann.abort(&aborted).await.unwrap();
    node.done("delete orders-1");

    node.done("kafka create staged --partitions 1");
    node.root().append("staged-0", copied()).await.unwrap();
    produce_again(node, true);
    produce_again(node, false);
    assert_eq!(words(&node.done("read --stream staged-0")).len(), 2);
    node.done("delete staged-0");
    Decided { committed, aborted }
}

/// Produces the records of `staged` in a transaction.
fn produce_again(node: &Node, commits: bool) {
    let socket = &mut log_in(node, "root").unwrap();
    let mut batch = fetch(socket, "staged", 0, 0).unwrap().1.to_vec();
    let mut call = |kind, parts: &[&[u8]], code_at: usize| {
        let mut answer = Vec::new();
        eventually("the coordinator agrees", || {
            answer = ask(&mut *socket, kind, &parts.concat()).unwrap().to_vec();
            answer[code_at..][..2] == [0, 0]
        });
        answer
    };
    let producer = &call(INIT_PRODUCER, &[ID, &600_000_i32.to_be_bytes()], 8)[10..20];
    let mut partition = Vec::new();
    put_partition(&mut partition, "staged", 0);
    call(ADD_PARTITIONS, &[ID, producer, &partition], 8 + partition.len());
    // The header gets the flag of transactions, the producer, the first sequence and a new checksum.
    batch[22] |= 1 << 4;
    batch[43..57].copy_from_slice(&[producer, &[0; 4]].concat());
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    let mut head = ID.to_vec();
    head.put_i16(-1);
    head.put_i32(30_000);
    call(PRODUCE, &[&head, &partition, &sized(&batch)], 4 + partition.len());
    call(END_TRANSACTION, &[ID, producer, &[commits.into()]], 8);
}

impl Decided {
    /// Checks that all calls answer as before the compaction.
    pub async fn check(&self, node: &Node) {
        let ann = client(node, "ann");
        ann.commit(&self.committed).await.unwrap();
        ann.abort(&self.aborted).await.unwrap();
        assert!(ann.abort(&self.committed).await.unwrap_err().to_string().contains("is committed"));
        assert!(ann.commit(&self.aborted).await.unwrap_err().to_string().contains("is aborted"));
        node.user("eve", &["append other"]).await;
        let eve = client(node, "eve");
        assert!(eve.commit(&self.committed).await.is_err());
        assert!(!eve.commit(&self.aborted).await.unwrap_err().to_string().contains("job"));
        ann.commit(&ann.in_doubt("").await.unwrap()[0].ticket).await.unwrap();
        let orders = node.done("read --category orders");
        assert!(orders.contains("Waited") && !orders.contains("Copied"), "{orders}");
        assert_eq!(node.done("read --all").matches("TransactionPrepared").count(), 3);
    }
}
