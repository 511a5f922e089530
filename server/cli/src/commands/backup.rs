//! `anabranch backup`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_backup::{Copied, Error, Manifest, Owner, Place, Source, copy};
use anabranch_core::{Command as LogCommand, Stamp};
use anabranch_log::{Record, RecordKind};
use anabranch_proto::internal::backup_client::BackupClient;
use anabranch_proto::internal::entry::Kind;
use anabranch_proto::internal::{BeginRequest, BeginResponse, EntriesRequest, Entry};
use anabranch_server::utc::utc;
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt};
use indicatif::DecimalBytes;
use tonic::transport::Channel;

use super::Exit;
use super::connect::answered;
use super::members::Region;
use super::print::clean;

/// Time that a node has for one answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);
/// Largest answer of a node. It has room for the largest entry.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Back up a running region, or check a backup
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Copy a running region. If the place has a backup of it, copy only what is new
    ///
    /// The backup then holds every append that the region had acknowledged when the command began.
    Create {
        /// Folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
        place: String,
        /// Configuration file of a node of the region; it has the addresses of the nodes and the certificate
        #[arg(
            long,
            short,
            env = "ANABRANCH_CONFIG",
            value_name = "FILE",
            default_value = "node.toml"
        )]
        config: PathBuf,
        /// Read from this node instead of the leader. It needs no quorum, but may lack the newest appends
        #[arg(long, value_name = "ID")]
        from_node: Option<u64>,
    },
    /// Read a whole backup, and check its hashes. No node has to run
    Verify {
        /// Folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
        place: String,
    },
}

/// Runs the command.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Create { place, config, from_node } => create(&place, &config, from_node).await?,
        Command::Verify { place } => {
            let first = Place::open(&place)?;
            let manifest = verify(&first).await?;
            for shard in 1..shards_in(&first, &manifest).await? {
                verify(&Place::open(&of_shard(&place, shard))?).await?;
            }
        }
    }
    Ok(Exit::Done)
}

async fn create(place: &str, config: &Path, from_node: Option<u64>) -> Result<()> {
    let region = Region::read(config)?;
    // All ends are taken first, so that the shards are of nearly the same moment.
    let logs =
        try_join_all((0..region.shards).map(|shard| RemoteLog::open(&region, shard, from_node)))
            .await?;
    for log in logs {
        ensure!(log.end > 1, "the node has applied no entry of the log yet");
        let Copied { manifest, bytes } =
            copy(&log, &Place::create(&of_shard(place, log.shard))?).await?;
        println!("copied {}; the backup holds {}", DecimalBytes(bytes), describe(&manifest));
    }
    Ok(())
}

/// Returns the place of a shard's backup. Those of further shards are inside that of the first one.
pub(super) fn of_shard(place: &str, shard: u16) -> String {
    if shard == 0 {
        place.to_owned()
    } else {
        format!("{}/shard-{shard}", place.trim_end_matches('/'))
    }
}

/// Returns the number of shards that the region of a backup was born with.
async fn shards_in(place: &Place, manifest: &Manifest) -> Result<u16> {
    let records = place.read(&manifest.chunks[..manifest.chunks.len().min(1)]).try_concat().await?;
    let first = records.into_iter().find(|record| record.kind == RecordKind::Command);
    match first.map(|record| LogCommand::decode(record.payload)).transpose()? {
        Some(LogCommand::Genesis { shards, .. }) => Ok(shards),
        _ => Ok(1),
    }
}

/// Names every chunk that is missing or damaged.
async fn verify(place: &Place) -> Result<Manifest> {
    let manifest = place.manifest().await?;
    let mut chunks = place.read(&manifest.chunks);
    let mut bad = 0;
    while let Some(read) = chunks.next().await {
        match read {
            Ok(_) => {}
            Err(error @ (Error::Missing { .. } | Error::Damaged { .. })) => {
                eprintln!("error: {error}");
                bad += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    ensure!(bad == 0, "{bad} of {} chunks cannot be restored", manifest.chunks.len());
    println!("whole: the backup holds {}", describe(&manifest));
    drop(chunks);
    Ok(manifest)
}

fn describe(manifest: &Manifest) -> String {
    format!("{} of {}", DecimalBytes(manifest.bytes()), content(&manifest.owner, manifest.newest))
}

/// Names a region, and the time of its newest event.
pub(super) fn content(owner: &Owner, newest: Stamp) -> String {
    let owner = clean(&owner.to_string());
    if newest == Stamp::ZERO {
        format!("{owner}, without events")
    } else {
        format!("{owner}, with events up to {}", utc(newest.unix_ms()))
    }
}

/// Log of a running node.
pub(super) struct RemoteLog {
    at: String,
    shard: u16,
    client: BackupClient<Channel>,
    owner: Owner,
    end: u64,
}

impl RemoteLog {
    /// Connects to the leader of the shard, unless a node is named.
    pub(super) async fn open(region: &Region, shard: u16, node: Option<u64>) -> Result<Self> {
        let at = match node {
            Some(id) => region.address_of(id)?,
            None => region.leader(shard).await?.0,
        };
        let channel = region.channel(&at, ANSWER_WITHIN).await?;
        let mut client = BackupClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let begun =
            client.begin(BeginRequest { shard: shard.into(), confirmed: node.is_none() }).await;
        let BeginResponse { cluster, region, end, unconfirmed } =
            begun.map_err(|status| answered(&at, status))?.into_inner();
        if node.is_some() && unconfirmed > 0 {
            eprintln!(
                "warning: the backup leaves out {unconfirmed} entries of shard {shard} that the node does not know to \
                 be committed. They may hold acknowledged events; `anabranch recover` keeps them \
                 (docs/runbooks/lost-majority.md)"
            );
        }
        Ok(Self { at, shard, client, owner: Owner { cluster, region: region.parse()? }, end })
    }

    async fn ask(&self, request: EntriesRequest) -> Result<Vec<Record>> {
        // The time limit of the channel ends when an answer begins. A node can also hang after that.
        let read = tokio::time::timeout(ANSWER_WITHIN, self.client.clone().read(request)).await?;
        let entries = read.map_err(|status| answered(&self.at, status))?.into_inner().entries;
        entries.into_iter().map(record).collect()
    }
}

impl Source for RemoteLog {
    fn owner(&self) -> &Owner {
        &self.owner
    }
    fn end(&self) -> u64 {
        self.end
    }
    async fn read(&self, first: u64, max_bytes: usize) -> Result<Vec<Record>, Error> {
        let request =
            EntriesRequest { shard: self.shard.into(), first, max_bytes: max_bytes as u64 };
        self.ask(request).await.map_err(|error| Error::Source(error.into()))
    }
}

fn record(Entry { index, term, leader, kind, payload }: Entry) -> Result<Record> {
    let kind = match Kind::try_from(kind)? {
        Kind::Blank => RecordKind::Blank,
        Kind::Command => RecordKind::Command,
        Kind::Membership => RecordKind::Membership,
    };
    Ok(Record { index, term, leader, kind, payload })
}
