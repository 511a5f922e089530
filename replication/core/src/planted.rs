//! Known bugs that can be put back. The consistency suite must find every one of them.
//!
//! They exist only with the feature `planted-bugs`, which only the suite's own proof turns on.
//! Without it, [`is`] is a constant `false`, and the compiler removes every place that asks for it.

use std::str::FromStr;

macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $bug:ident = $name:literal,)+) => {
        /// Bug that can be put back.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Bug {
            $($(#[doc = $doc])+ $bug,)+
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)+];

            /// Returns the name that the command line uses.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)+
                }
            }

            /// Returns a description of the bug and of the law that it breaks.
            pub fn words(self) -> &'static str {
                match self {
                    $(Self::$bug => concat!($($doc, " ",)+),)+
                }
            }
        }
    };
}

bugs! {
    /// Where several regions write, a check is accepted without a home or a policy (law 7).
    CheckHoldsOnlyHere = "check-holds-only-here",
    /// A reader skips a copy only if its twin is earlier in this region, whatever its cursor covers (law 2).
    TwinOfCursorIgnored = "twin-of-cursor-ignored",
    /// A reader gets every copy of a retried event (law 2).
    EveryCopyDelivered = "every-copy-delivered",
    /// A group hands out a copy although it has passed the twin (law 2).
    GroupGetsEveryCopy = "group-gets-every-copy",
    /// An event id that has left the memory of requests is not looked for in the log (law 2).
    StoredIdNotSearched = "stored-id-not-searched",
    /// A subscription without losers does not wait for the other regions (law of projections under a policy).
    LoserProjected = "loser-projected",
    /// A gap reaches across a retained event of the global order (law of purging).
    GapSpansSurvivor = "gap-spans-survivor",
    /// A gap reaches across an event in a part that the purge does not rewrite (law of purging).
    GapSpansOtherPart = "gap-spans-other-part",
    /// A deleted event is purged although it conflicts with a survivor (law of purging).
    RivalPurged = "rival-purged",
    /// A purge drops some events that nobody has deleted, and the node does not check its copy (law 1).
    PurgeDropsLiveEvents = "purge-drops-live-events",
    /// A node switches to a snapshot that is not durable yet (law of purging).
    SnapshotNotSynced = "snapshot-not-synced",
    /// A manifest in the archive takes the place of another node's with the same number (law of the archive).
    ManifestOverwritten = "manifest-overwritten",
    /// Objects that were uploaded for a later manifest are deleted as unused (law of the archive).
    LaterUploadDeleted = "later-upload-deleted",
    /// A replaced object is deleted although a node still reads it (law of the archive).
    SlowNodeIgnored = "slow-node-ignored",
    /// A replaced object is deleted although a copy of the region still reads it (law of the archive).
    ForkIgnored = "fork-ignored",
    /// Kafka's offsets do not count purged events (law of purging).
    GapTallyIgnored = "gap-tally-ignored",
    /// A backup that has fallen behind a purge stays as it is, and counts as up to date (law of backups).
    BackupEndsAtPurge = "backup-ends-at-purge",
    /// A forwarded append of KurrentDB is acknowledged before the node holds it (law of KurrentDB).
    KurrentDbAnswersEarly = "kurrentdb-answers-early",
    /// A position of another region is taken for the same position in this one (law of KurrentDB).
    KurrentDbPositionAsOwn = "kurrentdb-position-as-own",
    /// No scrub runs, so damage that no reader meets stays (law of recovery).
    NeverScrubbed = "never-scrubbed",
    /// The index of subject keys loses its smallest file in a merge (law of forgetting).
    KeyIndexLosesRun = "key-index-loses-run",
    /// An upgrade is finalized although a node has not reported its release (law of upgrades).
    UnheardNodeIgnored = "unheard-node-ignored",
    /// A finalized log gives its events to a log of an older format (law of upgrades).
    OlderFormatServed = "older-format-served",
    /// The global order delivers an event while another shard can still bring an earlier one (law 6).
    ShardsNotAwaited = "shards-not-awaited",
    /// A shard stamps its events without regard to the other shards (law 10).
    ShardsKeepOwnClocks = "shards-keep-own-clocks",
    /// An idle shard promises nothing, so the global order never passes the events of the others (law 6).
    IdleShardSilent = "idle-shard-silent",
    /// The cursor of a read over shards covers events that were fetched, but not delivered (law 9).
    CursorAheadOfMerge = "cursor-ahead-of-merge",
    /// A rule is written to the first shard only (law 5).
    RuleInFirstShardOnly = "rule-in-first-shard-only",
    /// Leaders do not copy the rules of the first shard: a change that stops half-way stays so (law of shards).
    RulesNotCopied = "rules-not-copied",
    /// A region imports an event before the events in its context (law 3).
    ContextIgnored = "context-ignored",
    /// Imports do not raise the clock: an effect is stamped before its cause (law 10).
    ImportDoesNotRaiseClock = "import-does-not-raise-clock",
    /// A new leader continues from its wall clock instead of the log's last stamp (law 10).
    NewLeaderForgetsStamps = "new-leader-forgets-stamps",
    /// Events with stamps far ahead of the clock are imported, and move it forward (law 10).
    DriftUnchecked = "drift-unchecked",
    /// A statement is believed before the region holds the events that it covers (law 6).
    StatementWithoutSeq = "statement-without-seq",
    /// An event is stable once a majority of the regions has promised, instead of all (law 6).
    StableByMajority = "stable-by-majority",
    /// Expectations are checked against the applied events only, not against those on their way
    /// (law 7).
    ExpectationsOnAppliedOnly = "expectations-on-applied-only",
    /// A failed expectation is reported from a prediction that was never confirmed (law 7).
    ConflictUnconfirmed = "conflict-unconfirmed",
    /// An expectation on a stream that the append only checks, but does not write, is ignored (law
    /// 7).
    CheckOnlyIgnored = "check-only-ignored",
    /// The first home of a category trusts expectations before every region has stopped appending
    /// (law 7).
    HomeBeforeAllKnow = "home-before-all-know",
    /// Rights are checked against the applied events only, not against those on their way (law 7).
    RightsOfAppliedOnly = "rights-of-applied-only",
    /// Checkpoints leave out the requests of producers: after a restart, a retry is written again
    /// (law 2).
    ProducersNotInCheckpoint = "producers-not-in-checkpoint",
    /// Event ids are not remembered: a retry under a new sequence is written again (law 2).
    EventIdsForgotten = "event-ids-forgotten",
    /// A forgotten request is taken for a new one: a late retry is written again (law 2).
    ForgottenIsNew = "forgotten-is-new",
    /// A retry does not find the first attempt while that is on its way (law 2).
    RetryMissesOnItsWay = "retry-misses-on-its-way",
    /// Requests that other regions accepted from a producer are not remembered here (law 2).
    ImportsNotRemembered = "imports-not-remembered",
    /// A new instance of a producer does not fence the old one (law 2).
    EpochNotFenced = "epoch-not-fenced",
    /// The client uses a new sequence for every attempt (law 2).
    NewSequencePerAttempt = "new-sequence-per-attempt",
    /// The client treats an attempt without an answer as refused (law 11).
    SilenceIsRefusal = "silence-is-refusal",
    /// The client believes a refusal although an earlier attempt got no answer (law 11).
    RefusalBelievedInDoubt = "refusal-believed-in-doubt",
    /// The client takes a call for never sent if its lane ends before the answer (laws 2, 11).
    LaneEndIsNotTaken = "lane-end-is-not-taken",
    /// An append is acknowledged when it is proposed, not when it is committed (laws 1, 11).
    AcknowledgedWhenProposed = "acknowledged-when-proposed",
    /// The log reports records as durable before it has synced them (law 1).
    AcknowledgedBeforeSync = "acknowledged-before-sync",
    /// A vote is answered before it is synced, so it can be cast twice (law 1).
    VoteNotSynced = "vote-not-synced",
    /// After a failed sync, the log tries again and believes the second sync (law 1).
    FailedSyncBelieved = "failed-sync-believed",
    /// Records that are read after a failed sync and a restart are not written again (law 1).
    UnsyncedTailBelieved = "unsynced-tail-believed",
    /// The name of a new segment is not synced: a power loss removes the file (law 1).
    SegmentNameNotSynced = "segment-name-not-synced",
    /// Cursors resume after a number of events, not after the events that were seen (law 9).
    CursorByPosition = "cursor-by-position",
    /// A resumed subscription starts one event too late (law 9).
    ResumesOneLate = "resumes-one-late",
    /// A filtered read in global order does not count the events that it skips in other origins (law 6).
    SkippedNotCounted = "skipped-not-counted",
    /// A subscriber in global order sleeps on while its next event becomes final, and its cursor passes it (law 9).
    SleeperMissesFinal = "sleeper-misses-final",
    /// A read does not wait for the events that its session has seen (law 8).
    SessionIgnored = "session-ignored",
    /// An append does not wait for the events that its session has seen, so it comes before its
    /// causes (laws 7, 8).
    AppendSessionIgnored = "append-session-ignored",
    /// The token of a read does not cover the events that its revisions count (laws 7, 8).
    RevisionsNotInToken = "revisions-not-in-token",
    /// A cursor from before a rollback skips the new events that got the numbers of lost ones (law 9).
    CursorStampIgnored = "cursor-stamp-ignored",
    /// The client does not add its own writes to its session (law 8).
    OwnWritesNotInSession = "own-writes-not-in-session",
    /// A region promises others a second more than its log does (law 6).
    PromisesAhead = "promises-ahead",
    /// A leader waits for the end of a stream of appends, which may be lost: a follower stays
    /// behind (law 5).
    AppendStreamEndAwaited = "append-stream-end-awaited",
    /// A node that lost its disk votes and counts like any other (law 1).
    LostDiskUnnoticed = "lost-disk-unnoticed",
    /// A leader takes an empty node back without a quorum of the others (law of disasters).
    ForgivenWithoutQuorum = "forgiven-without-quorum",
    /// A node serves its clients although its log has diverged from another one (law of disasters).
    DivergedLogServed = "diverged-log-served",
    /// Nodes do not compare their committed histories, so older disks prevail (law of disasters).
    HistoriesNotCompared = "histories-not-compared",
    /// The expectation that a stream exists is not checked (law 7).
    ExistsUnchecked = "exists-unchecked",
    /// The filter of a sealed segment hides some streams that the segment holds (law 3).
    FilterDenies = "filter-denies",
    /// A summary of index files lacks the rows of its last segment (law 11).
    SummaryDropsSegment = "summary-drops-segment",
    /// The sealed runs of a category or a type lack their last event (law 11).
    TermRunEndsEarly = "term-run-ends-early",
    /// A damaged block of stream heads is taken for one without the stream (laws 5, 7).
    DamagedHeadIsNoStream = "damaged-head-is-no-stream",
    /// A merge of files keeps the older head of a stream (laws 5, 7).
    MergeKeepsOlderHead = "merge-keeps-older-head",
    /// A rewritten segment takes the old one's name before it is synced (law 1).
    RewriteNotSynced = "rewrite-not-synced",
    /// A name may be one byte longer than the limit (law 11).
    LimitOneMore = "limit-one-more",
    /// A region counts itself twice among those that hold an append (law 1).
    OwnRegionCountedTwice = "own-region-counted-twice",
    /// Aggregates count a request once for every region that it reached (laws 2, 5).
    RetryCountedTwice = "retry-counted-twice",
    /// An operation on a field that the definition lacks takes its whole event out of the aggregate
    /// (law 5).
    RetiredFieldDropsEvent = "retired-field-drops-event",
    /// An increment of a bounded counter counts once for every region that it reached (law 2).
    RetriedEarnCountsTwice = "retried-earn-counts-twice",
    /// Insertions into a list get a place halfway between their neighbours, so concurrent runs
    /// interleave (law 5).
    ListRunsInterleave = "list-runs-interleave",
    /// Aggregates forget what this region holds, even if the other regions do not hold it yet (law
    /// 5).
    StableWhenHeldHere = "stable-when-held-here",
    /// Of two definitions with the same version, the one that arrived last applies (law 5).
    LastDefinitionCounts = "last-definition-counts",
    /// An event loses to a concurrent event that has lost itself (law 5).
    LosersBeatOthers = "losers-beat-others",
    /// The retry of a patch overwrites what was written since its first attempt (law 5).
    RetriedPatchOverwrites = "retried-patch-overwrites",
    /// An event that belongs before those already folded into ordered fields is folded after them
    /// (law 5).
    LateEventFoldedLast = "late-event-folded-last",
    /// Events that this region holds are not searched for conflicts, even if other regions do not
    /// hold them yet (law 5).
    ConflictsForgetWhatIsHeldHere = "conflicts-forget-what-is-held-here",
    /// One member alone decides about the members (law 6).
    OneMemberDecides = "one-member-decides",
    /// A member's promise counts although the member may not know the newest change of the members
    /// (law 6).
    PromiseBeforeChangeCounts = "promise-before-change-counts",
    /// Events of a parked region are taken from that region itself (law 6).
    ParkedGivesItself = "parked-gives-itself",
    /// An event is final although no majority of the members holds it (law 6).
    FinalWithoutMajority = "final-without-majority",
    /// Late events stand at their own stamps, below events that were delivered (law 6).
    LateAtOwnStamp = "late-at-own-stamp",
    /// The order goes past the place at which the events of a returning region will stand (law 6).
    OpenReturnPassed = "open-return-passed",
    /// Late events are given to regions that do not know their place (law 6).
    LateGivenToAll = "late-given-to-all",
    /// A guest accepts appends before it knows its admission (law 6).
    GuestAppends = "guest-appends",
    /// A guest is admitted with events that were reported lost (law 8).
    GuestRevives = "guest-revives",
    /// Events of a sealed region that a returning region brings stand at their own stamps (law 6).
    SealedNeverLate = "sealed-never-late",
    /// Events are reported lost although a parked region may hold them (law 8).
    SettledWhileParked = "settled-while-parked",
    /// Events are reported lost before every member has said what it holds (law 8).
    SettledUnheard = "settled-unheard",
    /// The heir takes a home over while events of the old home may still come (law 7).
    HeirDoesNotWait = "heir-does-not-wait",
    /// A region on standby accepts appends, which are lost when it leaves (law 1).
    StandbyAppends = "standby-appends",
    /// A region that is leaving still writes the records of its groups, and the last ones are lost (law 1).
    LeavingAppends = "leaving-appends",
    /// A region decides alone against a change that it had agreed to (law 6).
    AloneForgetsAgreement = "alone-forgets-agreement",
    /// A new log of a region is taken for the one that the region was founded with (law 6).
    NewLifeIsFounder = "new-life-is-founder",
    /// A sealed region is invited again while events of its old life may still come (law 5).
    NameReusedEarly = "name-reused-early",
    /// Any region takes over the rights of a sealed one, without waiting for its events (law 7).
    RightsTakenUnfenced = "rights-taken-unfenced",
    /// A member settles an event that was taken away from it (law of groups).
    LateOwnerSettles = "late-owner-settles",
    /// An event counts as passed when it fails for the first time (law of groups).
    RetryPasses = "retry-passes",
    /// Replayed events are not handed out before the leader changes (law of groups).
    ReplayUnnoticed = "replay-unnoticed",
    /// A checkpoint lacks the parked events (law of groups).
    ParkedNotInCheckpoint = "parked-not-in-checkpoint",
    /// A late request of a member frees events that it got since (law of groups).
    OldRequestCounts = "old-request-counts",
    /// A new leader hands out events that members still hold (law of groups).
    HeldEventsForgotten = "held-events-forgotten",
    /// Settling an event also settles all earlier ones of its origin (law of groups).
    SettlesAllBefore = "settles-all-before",
    /// A group without a limit parks an event after 10 attempts (law of workers).
    ParksByDefault = "parks-by-default",
    /// A wider filter never gets the events that the group has passed (law of workers).
    WiderFilterSkips = "wider-filter-skips",
    /// A receipt from before a wider filter passes events that this filter wants (law of groups).
    OldReceiptPassesNewEvents = "old-receipt-passes-new-events",
    /// Only the first part of a long backlog is read again from the log (law of groups).
    RestOfBacklogForgotten = "rest-of-backlog-forgotten",
    /// A failed event comes again at once (law of groups).
    RetryWithoutPause = "retry-without-pause",
    /// A new leader hands out an event before the end of the delay that a member has chosen (law of groups).
    NewLeaderForgetsDelay = "new-leader-forgets-delay",
    /// A cancellation is accepted although the timer has fired (law of timers).
    EndedTimerCancelled = "ended-timer-cancelled",
    /// A timer with a delay is due at once (law of timers).
    TimerDelayIgnored = "timer-delay-ignored",
    /// A session token of another branch of a fork is accepted (law of repairs).
    SessionStampIgnored = "session-stamp-ignored",
    /// A replay brings the event of a timer back without its records (law of repairs).
    ReplayDropsTimers = "replay-drops-timers",
    /// A replay and a restore drop the changes that took access away (law of repairs).
    RevocationsDropped = "revocations-dropped",
    /// A node deletes and fires by its wall clock alone (law of repairs).
    ClockUnwitnessed = "clock-unwitnessed",
    /// A node that starts does not take the time over from those that kept running (law of repairs).
    RestartForgetsTime = "restart-forgets-time",
    /// Stamps stand still while the wall clock is behind (law of repairs).
    StampsFollowClockBack = "stamps-follow-clock-back",
    /// A region that is cut off deletes by the retention policy that it knows (law of repairs).
    SweepsByStalePolicy = "sweeps-by-stale-policy",
    /// A deletion, a revocation or a residency rule succeeds while only its own region has it (law of access).
    SuccessBeforeInForce = "success-before-in-force",
    /// A copy of a region's disks writes to the archive, the backup and the keys of the original (law of repairs).
    ClaimIgnored = "claim-ignored",
    /// Timers fire although they are held (law of repairs).
    TimerHoldIgnored = "timer-hold-ignored",
    /// The cancellation of all timers of a stream leaves out those that are not applied yet (law of timers).
    CancelMissesNewTimers = "cancel-misses-new-timers",
    /// While its target seems to be down, a webhook posts new events only as probes (law of webhooks).
    WebhookHoldsNewEvents = "webhook-holds-new-events",
    /// A webhook counts the answers of a busy target as failed attempts (law of webhooks).
    WebhookParksBusyEvents = "webhook-parks-busy-events",
    /// A node takes a retry of gRPC's policy for a first attempt (law of stubs).
    RetryHeaderIgnored = "retry-header-ignored",
    /// A follower answers a linearizable read without waiting for its leader's events (law of stubs).
    LinearizableReadEarly = "linearizable-read-early",
    /// A new leader leaves out the timers that were due before it led (law of timers).
    OverdueTimersSkipped = "overdue-timers-skipped",
    /// The next event of a stream overtakes one that has failed (law of groups).
    FailedEventOvertaken = "failed-event-overtaken",
    /// The old home settles while the hand-over is on its way (law of groups).
    SettlesDuringHandOver = "settles-during-hand-over",
    /// A region settles that is not the home of the group (law of groups).
    AnyRegionSettles = "any-region-settles",
    /// An event is settled again while its record is on its way (law of groups).
    SettledOnItsWayMissed = "settled-on-its-way-missed",
    /// A region decides a transaction that another one has prepared (law of transactions).
    AnyRegionDecides = "any-region-decides",
    /// A name is used again while its transaction is in doubt (law of transactions).
    PreparedOverDoubt = "prepared-over-doubt",
    /// The payload of a transaction in doubt is hidden and compacted (law of transactions).
    OpenCopyIsSpent = "open-copy-is-spent",
    /// A deletion also takes events that its region did not hold (law of deletion).
    DeletesConcurrentEvents = "deletes-concurrent-events",
    /// A deletion replaces the earlier ones of its stream, so events come back (law of deletion).
    LastDeletionCounts = "last-deletion-counts",
    /// A checkpoint lacks the deletions (law of deletion).
    DeletionsNotInCheckpoint = "deletions-not-in-checkpoint",
    /// An append passes a tombstone that is on its way (law of deletion).
    TombstoneOnItsWayMissed = "tombstone-on-its-way-missed",
    /// An event that arrives after a concurrent tombstone stays (law of deletion).
    EventOutlivesTombstone = "event-outlives-tombstone",
    /// Compaction removes a tombstone that is deleted itself, so its stream opens again (law of deletion).
    MarkersCompacted = "markers-compacted",
    /// Each region keeps the events that came last there, so together they keep too few (law of deletion).
    NewestByArrival = "newest-by-arrival",
    /// Of two changes of one permission, the one that arrives last counts (law of access).
    AccessByArrival = "access-by-arrival",
    /// An open call keeps the permissions with which it began (law of access).
    PassNotRenewed = "pass-not-renewed",
    /// The leader believes a follower that has not applied a revocation yet (law of access).
    OldPermissionCounts = "old-permission-counts",
    /// A change is made without a record in the audit log (law of access).
    ChangeNotAudited = "change-not-audited",
    /// The feed of aggregates does not report the streams of a deletion by retention (law: a copy equals the aggregates).
    FeedMissesRetention = "feed-misses-retention",
    /// The feed of aggregates does not report events that have become final (law: a copy equals the aggregates).
    FeedMissesFinality = "feed-misses-finality",
    /// The signature of a bundle is not checked: a relay invents events of another region (law 4).
    RelayedEventsUnchecked = "relayed-events-unchecked",
    /// A region that lacks a key asks no witnesses: a relay invents events for a guest (law 4).
    KeylessRelayBelieved = "keyless-relay-believed",
    /// A compacted bundle needs no signature: a relay calls its inventions compacted (law 4).
    CompactedUnchecked = "compacted-unchecked",
    /// The signature of a relayed digest is not checked: a relay promises time for another region (law 6).
    RelayedDigestUnchecked = "relayed-digest-unchecked",
    /// A region believes without proof that it has lost events, and stops writing (law of recovery).
    ClaimUnchecked = "claim-unchecked",
    /// A region that others have accepted believes that it is known by another log, and stops writing (law of recovery).
    OtherLifeBelieved = "other-life-believed",
    /// A member that was removed from its Kafka group can still commit (law: no commit goes back).
    KafkaOldGenerationCommits = "kafka-old-generation-commits",
    /// A new generation of a Kafka group is not stored (law: one owner a partition and generation).
    KafkaGenerationNotStored = "kafka-generation-not-stored",
    /// The records of an aborted transaction go out with the next commit (law: nothing read that was aborted).
    KafkaAbortedIsCopied = "kafka-aborted-is-copied",
    /// A commit that is resumed copies its records again (law: each record once).
    KafkaCommitCopiedTwice = "kafka-commit-copied-twice",
    /// The offsets of a category topic count in regional order (law: one offset in every region).
    KafkaOffsetsByRegion = "kafka-offsets-by-region",
    /// Compaction by key also removes the record before a replaced one (law: the last record of a key stays).
    KafkaCompactionTakesNeighbour = "kafka-compaction-takes-neighbour",
    /// A condition misses the commands on their way (law 12).
    ConditionOnAppliedOnly = "condition-on-applied-only",
    /// A condition misses the imports on their way (law 12).
    ConditionMissesImports = "condition-misses-imports",
    /// A condition misses the earlier appends of its own bundle (law 12).
    ConditionMissesOwnBundle = "condition-misses-own-bundle",
    /// A condition misses the events that are applied (law 12).
    ConditionLogNotSearched = "condition-log-not-searched",
    /// A region checks a condition whose streams have another home (law 12).
    ConditionIgnoresHome = "condition-ignores-home",
    /// A retry is refused because its first attempt fails its condition (law 12).
    ConditionBeforeRetry = "condition-before-retry",
    /// A regional condition is not stored, so no breach of it is listed (law 12).
    ConditionNotStored = "condition-not-stored",
    /// A breach is listed only if it comes before the conditional append (law 12).
    LaterBreachMissed = "later-breach-missed",
    /// An event gets no label while its residency rule is on its way (law 13).
    RuleOnItsWayMissed = "rule-on-its-way-missed",
    /// A checkpoint lacks the residency rules (law 13).
    ResidencyNotInCheckpoint = "residency-not-in-checkpoint",
    /// An excluded region accepts appends with payloads (law 13).
    ExcludedRegionAppends = "excluded-region-appends",
    /// A prepare gets no label, although it contains resident payloads (law 13).
    CopyNotLabelled = "copy-not-labelled",
    /// A region withholds payloads only from the bundles of its own origin (law 13).
    RelayDoesNotWithhold = "relay-does-not-withhold",
    /// A snapshot goes to another region with all its payloads (law 13).
    SnapshotNotWithheld = "snapshot-not-withheld",
    /// A holder imports a bundle whose payloads a relay has withheld (law 13).
    ImportedWithoutPayload = "imported-without-payload",
    /// An excluded region counts among those that hold an append (law 13).
    ExcludedRegionCounts = "excluded-region-counts",
    /// A withheld event is read with its own type and an empty payload (law 13).
    WithheldReadAsEmpty = "withheld-read-as-empty",
    /// A region creates a group without asking the others (law of groups).
    OwnerWithoutMajority = "owner-without-majority",
    /// A region creates a group while another claimant may have done so (law of groups).
    OwnerIgnoresRival = "owner-ignores-rival",
    /// A new node gets no keys for the events in the archive (law 1).
    ArchivedKeysNotSent = "archived-keys-not-sent",
}

impl Bug {
    /// Bugs that need faults beyond the fault model. The simulation's test `disasters` finds them.
    pub const OF_DISASTERS: &[Self] =
        &[Self::DivergedLogServed, Self::HistoriesNotCompared, Self::ForgivenWithoutQuorum];

    /// Bugs about consumer groups. The random model of the module `groups` finds them.
    pub const OF_GROUPS: &[Self] = &[
        Self::LateOwnerSettles,
        Self::RetryPasses,
        Self::ReplayUnnoticed,
        Self::ParkedNotInCheckpoint,
        Self::OldRequestCounts,
        Self::HeldEventsForgotten,
        Self::SettlesAllBefore,
        Self::RetryWithoutPause,
        Self::NewLeaderForgetsDelay,
        Self::FailedEventOvertaken,
        Self::SettlesDuringHandOver,
        Self::AnyRegionSettles,
        Self::SettledOnItsWayMissed,
        Self::OldReceiptPassesNewEvents,
        Self::RestOfBacklogForgotten,
    ];

    /// Bugs about deleting objects. The random model of the crate `anabranch-log` finds them: it also clones regions.
    pub const OF_ARCHIVE: &[Self] = &[
        Self::ManifestOverwritten,
        Self::LaterUploadDeleted,
        Self::SlowNodeIgnored,
        Self::ForkIgnored,
    ];

    /// Bugs about upgrades. The simulation's test `upgrades` finds them.
    pub const OF_UPGRADES: &[Self] = &[Self::UnheardNodeIgnored, Self::OlderFormatServed];

    /// Bugs about the members. The random model of this crate finds them: it makes thousands of
    /// changes in the time in which the simulation makes one.
    pub const OF_MEMBERS: &[Self] = &[
        Self::OneMemberDecides,
        Self::PromiseBeforeChangeCounts,
        Self::ParkedGivesItself,
        Self::FinalWithoutMajority,
        Self::LateAtOwnStamp,
        Self::OpenReturnPassed,
        Self::LateGivenToAll,
        Self::GuestAppends,
        Self::GuestRevives,
        Self::SealedNeverLate,
        Self::SettledWhileParked,
        Self::SettledUnheard,
        Self::HeirDoesNotWait,
        Self::StandbyAppends,
        Self::LeavingAppends,
        Self::AloneForgetsAgreement,
        Self::NewLifeIsFounder,
        Self::NameReusedEarly,
        Self::RightsTakenUnfenced,
        Self::OwnerWithoutMajority,
        Self::OwnerIgnoresRival,
    ];
}

impl FromStr for Bug {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|bug| bug.name() == name);
        found.ok_or_else(|| format!("{name} is not a known bug"))
    }
}

/// Returns true if the bug is put back.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

#[cfg(feature = "planted-bugs")]
mod bank {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::Bug;

    static PLANTED: [AtomicBool; Bug::ALL.len()] = [const { AtomicBool::new(false) }; _];

    /// Returns true if the bug is put back.
    pub fn is(bug: Bug) -> bool {
        PLANTED[bug as usize].load(Ordering::Relaxed)
    }

    /// Puts bugs back, for the rest of the process.
    pub fn plant(bugs: &[Bug]) {
        bugs.iter().for_each(|bug| PLANTED[*bug as usize].store(true, Ordering::Relaxed));
    }
}

#[cfg(feature = "planted-bugs")]
pub use bank::{is, plant};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_a_name_of_its_own() {
        for bug in Bug::ALL {
            assert_eq!(bug.name().parse(), Ok(*bug));
            assert!(bug.words().contains("(law"), "{}", bug.name());
        }
        assert!("no-such-bug".parse::<Bug>().is_err());
    }
}
