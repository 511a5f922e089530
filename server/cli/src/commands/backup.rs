//! `anabranch backup`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_backup::{Copied, Error, Manifest, Owner, Place, Source, copy, is_inside};
use anabranch_core::{Command as LogCommand, Stamp};
use anabranch_log::RecordKind;
use anabranch_server::config::Config;
use anabranch_server::keys::FILE;
use anabranch_server::keys::at_rest::Keyring;
use anabranch_server::node::Environment;
use anabranch_server::utc::utc;
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt, TryStreamExt};
use indicatif::DecimalBytes;

use anabranch_procedures::complete;
use anabranch_procedures::region::RemoteLog;
use anabranch_procedures::restore::{Needed, SavedKeys};

use super::keys::saved_at;
use super::members::region_of;
use super::print::clean;
use super::{Exit, WrongUsage};

/// Number of further tries to save the keys, a second apart. The node on this machine may be behind its leader.
const SAVE_RETRIES: usize = 10;

/// Back up a running region, or check a backup
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Back up a running region. If the destination already has a backup of the region, copy only what is new
    ///
    /// The backup then holds every append that the region had acknowledged when the command began.
    Create(Create),
    /// Read a whole backup, and check its hashes. No node has to run
    Verify {
        /// Directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Default: the scheduled
        /// backups, with their keys
        place: Option<String>,
        /// Check that this file has the keys of all subjects in the backup
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
        /// Configuration file that names the disk key and the master key, if they are needed
        #[arg(
            long,
            short,
            env = "ANABRANCH_CONFIG",
            value_name = "FILE",
            default_value = "node.toml"
        )]
        config: PathBuf,
    },
    /// Let this running region take over the destinations backup.to, backup.keys-to and archive.to
    ///
    /// Run it after the restore of an installation, or after all nodes of a region have got new addresses. The region
    /// then adds its scheduled backups there, and later prunes the older ones. Never run this command in a test of a
    /// restore, or on a copy of production's disks.
    TakeOver {
        /// Configuration file of a node of the region
        #[arg(
            long,
            short,
            env = "ANABRANCH_CONFIG",
            value_name = "FILE",
            default_value = "node.toml"
        )]
        config: PathBuf,
    },
}

/// A region, and the places of its backup.
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    place: String,
    /// Configuration file of a node of the region; it has the addresses of the nodes and the certificate
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    /// Read from this node instead of the leader. It needs no quorum, but may lack the newest appends
    #[arg(long, value_name = "ID")]
    from_node: Option<u64>,
    /// Begin the backup and the file of --keys if they do not exist. Without this flag, an empty mount point gets
    /// nothing
    #[arg(long)]
    new: bool,
    /// Fail unless the backup and the file of --keys exist. This is the default
    #[arg(long, conflicts_with = "new")]
    existing: bool,
    /// Also save the keys of subjects to this file or object, outside the backup; needs the node's data
    /// directory
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Save no keys although the region has a master key, because `keys save` or a schedule saves them
    #[arg(long, conflicts_with = "keys")]
    without_keys: bool,
    /// Data directory for --keys, if it is not the one in the configuration file
    #[arg(long, env = "ANABRANCH_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Runs the command.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Create(args) => create(&args).await?,
        Command::TakeOver { config } => take_over(&config).await?,
        Command::Verify { place, keys, config } => {
            let (place, keys) = match place {
                Some(place) => (place, keys),
                None => scheduled(&Config::read(&config)?, keys)?,
            };
            let keys = saved_keys(keys.as_deref(), &config).await?;
            let config = config.exists().then(|| Config::read(&config)).transpose()?;
            let disk_key = config.map(|config| config.disk_key()).transpose()?.flatten();
            let place = Place::open(&place)?.with_keys(Keyring::read(disk_key.as_ref()).await?);
            verify_all(&place, keys.as_ref()).await?;
        }
    }
    Ok(Exit::Done)
}

async fn take_over(file: &Path) -> Result<()> {
    let config = Config::read(file)?;
    if config.backup.is_none() && config.archive.is_none() {
        return Err(
            WrongUsage("the configuration has no backup.to or archive.to".to_owned()).into()
        );
    }
    let (region, claim) = (region_of(file)?, config.claim());
    if let Some(backup) = &config.backup {
        let storage = Environment::system().storage;
        for place in complete::take_over(&region, &*storage, backup, &claim).await? {
            println!("{place} is taken over");
        }
        println!("backups resume within {}", backup.every);
    }
    if let Some(archive) = &config.archive {
        println!(
            "{} is taken over",
            complete::take_over_archive(&region, &archive.to, &claim).await?
        );
    }
    Ok(())
}

/// Returns the places of a region's scheduled backups and of their keys, unless other `keys` are named.
pub(super) fn scheduled(
    config: &Config,
    keys: Option<PathBuf>,
) -> Result<(String, Option<PathBuf>)> {
    let Config { backup: Some(backup), region, .. } = config else {
        let problem = "name the place of the backup: the configuration has no backup.to";
        return Err(WrongUsage(problem.to_owned()).into());
    };
    let saved = backup.keys_to.as_ref().map(|to| format!("{to}/{region}/{FILE}").into());
    Ok((format!("{}/{region}", backup.to), keys.or(saved)))
}

/// Returns the file that `--keys` names.
pub(super) async fn saved_keys(file: Option<&Path>, config: &Path) -> Result<Option<SavedKeys>> {
    let Some(file) = file else { return Ok(None) };
    saved_at(file, &Config::read(config)?).await.map(Some)
}

async fn check_places(args: &Create, keys: Option<&SavedKeys>) -> Result<()> {
    ensure!(
        keys.is_none_or(|keys| !is_inside(&keys.file.to_string_lossy(), &args.place)),
        "the keys need a place outside the backup, or its copies would keep forgotten subjects readable"
    );
    if args.new {
        return Ok(());
    }
    let found = async { Place::open(&args.place)?.manifest().await }.await;
    if let Err(Error::Folder(..) | Error::Missing { .. }) = found {
        found.with_context(|| {
            format!(
                "{} has no backup to continue; is it mounted? To begin one, pass --new",
                args.place
            )
        })?;
    }
    if let Some(keys) = keys {
        let found = keys.part(0).await;
        found.context(
            "there are no saved keys to continue; is it mounted? To begin them, pass --new",
        )?;
    }
    Ok(())
}

async fn create(args: &Create) -> Result<()> {
    let region = region_of(&args.config)?;
    let keys = saved_keys(args.keys.as_deref(), &args.config).await?;
    check_places(args, keys.as_ref()).await?;
    let config = Config::read(&args.config)?;
    let needed = Needed::default();
    // All ends are taken first, so that the shards are of nearly the same moment.
    let logs = try_join_all(
        (0..region.shards).map(|shard| RemoteLog::open(&region, shard, args.from_node)),
    )
    .await?;
    let has_master_key = config.master_key()?.is_some() || logs.iter().any(|it| it.has_master_key);
    ensure!(
        !has_master_key || keys.is_some() || args.without_keys,
        "the region has a master key, and a backup does not contain the keys of subjects. Save them with --keys FILE, \
         or pass --without-keys if `anabranch keys save` or a schedule saves them"
    );
    let keyring = Keyring::read(config.disk_key()?.as_ref()).await?;
    ensure!(
        keyring.is_some() || logs.iter().all(|it| !it.has_disk_key),
        "the region has a disk key, so its backups are encrypted; set disk-key-file or disk-key-command in {}",
        args.config.display()
    );
    for log in logs {
        let RemoteLog { shard, unconfirmed, .. } = log;
        if args.from_node.is_some() && unconfirmed > 0 {
            eprintln!(
                "warning: the backup leaves out {unconfirmed} entries of shard {shard} that the node does not know to \
                 be committed. They may hold acknowledged events; `anabranch recover` keeps them \
                 (docs/runbooks/lost-majority.md)"
            );
        }
        ensure!(log.end() > 1, "the node has applied no entry of the log yet");
        let place = Place::create(&args.place)?.with_keys(keyring.clone()).of_shard(log.shard);
        if log.shard == 0 && matches!(place.manifest_file().await, Ok(None)) {
            // A manifest beside the generations would hide them from a restore.
            ensure!(
                !place.generations().await.is_ok_and(|all| !all.is_empty()),
                "{} holds scheduled backups; name another place",
                args.place
            );
        }
        let Copied { manifest, bytes, chunks_before } = copy(&log, &place).await?;
        println!("copied {}; the backup holds {}", DecimalBytes(bytes), describe(&manifest));
        if chunks_before == 0
            && let Some(earlier) = place.earlier(&manifest).await?
        {
            eprintln!(
                "warning: the region has purged entries since the last backup, so this one began with a snapshot. \
                 Times between {} and now cannot be restored; back up more often than log.purge-after",
                utc(earlier.newest.unix_ms())
            );
        }
        if keys.is_some() {
            read_chunks(&place, &manifest, chunks_before, &needed).try_collect::<()>().await?;
        }
    }
    let Some(keys) = keys else { return Ok(()) };
    save_keys(&keys, args.data_dir.as_ref().unwrap_or(&config.data_dir), &needed).await
}

/// Saves the node's keys, until they cover the events that were just copied.
async fn save_keys(keys: &SavedKeys, data_dir: &Path, needed: &Needed) -> Result<()> {
    let mut count = keys.save(data_dir).await?;
    for _ in 0..SAVE_RETRIES {
        if keys.check(needed).await.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        count = keys.save(data_dir).await?;
    }
    keys.check(needed).await?;
    println!("keys in {}: {count}", keys.file.display());
    Ok(())
}

/// Verifies a backup, or each generation of a schedule.
async fn verify_all(place: &Place, keys: Option<&SavedKeys>) -> Result<()> {
    let generations = place.restorable().await?;
    if generations.is_empty() {
        return verify_shards(place, keys).await;
    }
    let mut bad = 0;
    for generation in &generations {
        println!("generation {}", generation.name());
        if let Err(error) = verify_shards(&place.child(&generation.name()), keys).await {
            let oldest = place.restorable().await?.first().map(|it| it.number);
            if oldest > Some(generation.number) && Some(generation) != generations.last() {
                println!("this generation was pruned meanwhile");
                continue;
            }
            eprintln!("error: {error:#}");
            bad += 1;
        }
    }
    ensure!(bad == 0, "{bad} of {} generations have failed the check", generations.len());
    Ok(())
}

async fn verify_shards(first: &Place, keys: Option<&SavedKeys>) -> Result<()> {
    let (manifest, needed) = verify(first, keys).await?;
    let shards = shards_in(first, &manifest).await?;
    // With several shards, another one may have forgotten the subject.
    let forgotten = needed.keys.forgotten_only_in_saved();
    if let Some(first) = forgotten.first().filter(|_| shards == 1) {
        eprintln!(
            "warning: the saved keys forget subjects that this backup does not, such as {} ({} in all). That is right \
             only if they were forgotten after it",
            clean(first),
            forgotten.len()
        );
    }
    for shard in 1..shards {
        verify(&first.of_shard(shard), keys).await.with_context(|| format!("shard-{shard}"))?;
    }
    Ok(())
}

/// Returns the number of shards that the region of a backup was born with.
async fn shards_in(place: &Place, manifest: &Manifest) -> Result<u16> {
    let (_, entries) = manifest.parts(0);
    let records = place.read(&entries[..entries.len().min(1)]).try_concat().await?;
    let first = records.into_iter().find(|record| record.kind == RecordKind::Command);
    match first.map(|record| LogCommand::decode(record.payload)).transpose()? {
        Some(LogCommand::Genesis { shards, .. }) => Ok(shards),
        _ => Ok(1),
    }
}

/// Checks the chunks from the one at `first` on, and notes the keys that they need. Yields the outcome of each.
fn read_chunks<'a>(
    place: &'a Place,
    manifest: &'a Manifest,
    first: usize,
    needed: &'a Needed,
) -> impl Stream<Item = Result<()>> + Unpin + 'a {
    let (snapshot, entries) = manifest.parts(first);
    let snapshot = place.read_files(snapshot).map(|chunk| needed.note_snapshot(chunk?));
    snapshot.chain(place.read(entries).map_ok(|records| needed.note(&records)).err_into())
}

/// Names every chunk that is missing or damaged, and every subject without its keys.
async fn verify(place: &Place, keys: Option<&SavedKeys>) -> Result<(Manifest, Needed)> {
    let manifest = place.manifest().await?;
    place.check_key(&manifest).await?;
    let (mut bad, mut all) = (0, 0);
    let needed = Needed::default();
    let mut next = Some(manifest.clone());
    let mut payloads = None;
    while let Some(manifest) = next {
        let mut chunks = read_chunks(place, &manifest, 0, &needed);
        while let Some(read) = chunks.next().await {
            all += 1;
            let Err(error) = read else { continue };
            let Some(Error::Missing { .. } | Error::Damaged { .. }) = error.downcast_ref() else {
                return Err(error);
            };
            eprintln!("error: {error}");
            bad += 1;
        }
        // Earlier manifests have the same events again.
        payloads = payloads.or_else(|| needed.payloads());
        next = place.earlier(&manifest).await?;
    }
    ensure!(bad == 0, "{bad} of {all} chunks cannot be restored");
    if let Some(keys) = keys {
        keys.check(&needed).await?;
    }
    let subjects = needed.subjects(Needed::NAMED);
    if subjects.is_empty() {
        println!("whole: the backup holds {}", describe(&manifest));
    } else {
        println!("intact, but without keys: the backup holds {}", describe(&manifest));
        println!(
            "check with --keys that the keys of these subjects are saved: {}",
            clean(&subjects)
        );
    }
    payloads.iter().for_each(|line| println!("{line}"));
    Ok((manifest, needed))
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
