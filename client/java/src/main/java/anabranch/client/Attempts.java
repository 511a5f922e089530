package anabranch.client;

import anabranch.v1.ClusterGrpc;
import anabranch.v1.Refusal;
import anabranch.v1.Refusal.ReasonCase;
import anabranch.v1.StatusRequest;
import io.grpc.Status.Code;
import java.util.EnumSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;

/**
 * Decisions after a failed attempt of one call: is there another one, at which node, and when?
 *
 * <p>A refusal counts only if every earlier attempt was answered, because an attempt without an answer may still be on
 * its way. After such an attempt, a write either succeeds or is unknown. It also stays in its region, because another
 * region may not know the first attempt yet, and would write again.
 *
 * <p>A client leaves a region only if the region itself fails. A call that fails because of its stream stays: a region
 * that reaches the stream's home would add events to the session that the own region cannot get.
 */
final class Attempts {
    /** Codes that mean a refusal even without details. A proxy can send the others after the node has written. */
    private static final Set<Code> REFUSING = EnumSet.of(Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS,
            Code.PERMISSION_DENIED, Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED);
    /** Reasons that concern the home of one stream or group. The region that gives them works. */
    private static final Set<ReasonCase> OF_THE_HOME =
            EnumSet.of(ReasonCase.HOME_UNREACHABLE, ReasonCase.NOT_HOME, ReasonCase.HOME_UNCONFIRMED);
    /** Reasons that a working region also gives while a home does not work. */
    private static final Set<ReasonCase> MAYBE_OF_THE_HOME =
            EnumSet.of(ReasonCase.REASON_NOT_SET, ReasonCase.UNKNOWN, ReasonCase.NOT_LEADER);
    /** Pause after a refusal by an excluded fallback region, so that a call does not circle. */
    private static final long EXCLUDED_PAUSE = 250 * Times.MILLISECOND;
    private static final long STATUS_WITHIN = 3 * Times.SECOND;
    /** Time after which a region has noticed that another one is silent. */
    private static final long LINK_DOWN_WITHIN = 8 * Times.SECOND;
    /** Least wait before a probe. It is longer than the interval of heartbeats, so that subscriptions cause none. */
    private static final long QUIET_MIN = 1200 * Times.MILLISECOND;

    final Task task;
    Region region;
    Node node;
    /** True while the request means the same in another region. */
    boolean mayMove;
    boolean movesInDoubt;
    boolean failsFast;
    boolean writes;
    /** Region that may have written, after an attempt without an answer. */
    Region doubted;
    Function<Region, RetryKey> keyIn = any -> null;
    long pauseMax = Times.FOREVER;
    /** Time limit of one attempt. It is 0 for a stream. */
    long limit;
    UnavailableException failure;

    private final Calls calls;
    private final Regions regions;
    private final long timeout;
    /** Region that later calls should leave if this one is answered elsewhere. A detour for one call has none. */
    private Region began;
    private boolean hasMovedAlong;
    /** True if no node of the region has answered during the last attempt. */
    private volatile boolean isSilent;
    /** True if the last attempt has only asked for the node's region. */
    private volatile boolean isChecking;
    private long entered;
    private long deadline;
    private int failures;
    private int hopelessInRow;
    private int untriedRegions;
    private UnavailableException behind;
    private UnavailableException unable;

    /** Begins a call that stays in {@code only}, or may move if that is null. */
    Attempts(Calls calls, Task task, Region only, long timeout) {
        this.calls = calls;
        this.task = task;
        this.timeout = timeout;
        regions = calls.regions();
        region = only == null ? regions.present() : only;
        began = region;
        node = region.current;
        mayMove = only == null;
        restart();
    }

    /** Forgets the failures so far, and starts the time limit again. */
    void restart() {
        entered = System.nanoTime();
        deadline = entered + timeout;
        failures = 0;
        hopelessInRow = 0;
        untriedRegions = regions.all.size() - 1;
        behind = null;
        unable = null;
    }

    boolean isAway() {
        return region != regions.own;
    }

    /** Makes attempts until one has an answer. */
    <A> CompletableFuture<A> repeat(Function<Node, CompletableFuture<A>> send) {
        CompletableFuture<A> result = Task.repeat(() -> {
            task.check();
            if (writes && region.nodes.size() > 1) {
                isChecking = node.region == null;
                if (isChecking) {
                    return askRegion();
                }
                region.check(node);
            }
            return Task.either(watched(send.apply(node)), answer -> {
                answered();
                return answer;
            }, this::failed);
        });
        return result.exceptionally(thrown -> {
            throw outcome(Task.unchecked(thrown));
        });
    }

    /** Asks a node for its region, and gives null. That precedes its first write, as the node may be gone later. */
    private <A> CompletableFuture<A> askRegion() {
        var status = node.ask(ClusterGrpc.getStatusMethod(), StatusRequest.getDefaultInstance(), limit);
        return Task.either(watched(status), answer -> {
            region.note(node, answer.getRegion());
            return null;
        }, this::failed);
    }

    /** Returns the error of a call that ends with this one. */
    RuntimeException outcome(RuntimeException last) {
        boolean isCertain = doubted == null || last instanceof ForgottenException;
        return isCertain ? last : new UnknownOutcomeException(keyIn.apply(doubted), last);
    }

    /** Lets later calls begin in the region that this call has moved to. */
    void answered() {
        if (began != null && began != region) {
            regions.leave(began, region);
        }
        began = region;
        hasMovedAlong = isAway() && (hasMovedAlong || regions.isAway());
    }

    /** Returns to the own region if the client has done so, and tells if that is the case. */
    boolean followClient() {
        boolean isDue = hasMovedAlong && !regions.isAway();
        if (isDue) {
            hasMovedAlong = false;
            region = regions.own;
            began = region;
            node = region.current;
            restart();
        }
        return isDue;
    }

    /** Makes an answer the task's step, and probes the region while the answer is late. */
    <A> CompletableFuture<A> watched(CompletableFuture<A> answer) {
        isSilent = false;
        if (limit == 0 || hasAlternative()) {
            watch(answer, region, node);
        }
        return task.step(answer);
    }

    private void watch(CompletableFuture<?> answer, Region asked, Node at) {
        long quiet = Math.max(regions.patience / 5 * 2, QUIET_MIN);
        long probeWithin = Math.max(regions.patience / 2, Times.SECOND);
        calls.threads().unlessDone(answer, quiet, () -> asked.probe(probeWithin).thenAccept(alive -> {
            if (answer.isDone()) {
                return;
            }
            if (alive.isEmpty() && hasAlternative()) {
                isSilent = true;
                regions.leave(asked, regions.after(asked));
            }
            // A write without an answer gains nothing from an early end, unless it may move or should fail fast.
            if (writes && !isChecking ? isSilent && (movesInDoubt || failsFast) : !alive.contains(at)) {
                answer.completeExceptionally(Failure.unanswered("the node in " + asked.name + " does not answer"));
            } else if (!isSilent) {
                watch(answer, asked, at);
            }
        }));
    }

    /** Waits until the next attempt is due, or throws the last failure. */
    CompletableFuture<Void> failed(Throwable error) {
        if (!(error instanceof Failure failed)) {
            // The task was cancelled during an attempt.
            doubt();
            throw Task.unchecked(error);
        }
        Refusal refusal = failed.refusal;
        ReasonCase reason = refusal.getReasonCase();
        if (reason == ReasonCase.FORGOTTEN) {
            throw new ForgottenException(failed.getMessage());
        }
        if (refusal.getInvalid().hasWithheld()) {
            return excluded(RefusedException.of(failed));
        }
        if (reason == ReasonCase.UNKNOWN || reason == ReasonCase.REGIONS_SHORT
                || reason == ReasonCase.REASON_NOT_SET && !REFUSING.contains(failed.code)) {
            if (failed.wasSent) {
                doubt();
            }
        } else if (failed.code != Code.UNAVAILABLE && failed.code != Code.RESOURCE_EXHAUSTED) {
            throw RefusedException.of(failed);
        }
        // Waiting does not repair damaged data, so each node is asked only once.
        boolean isDamaged = failed.code == Code.DATA_LOSS;
        if (isDamaged && failures + 1 >= region.nodes.size() && !(isFree() && untriedRegions > 0)) {
            throw RefusedException.of(failed);
        }
        var unavailable = new UnavailableException(failed.getMessage(), refusal);
        if (failsFast && (reason == ReasonCase.HOME_UNREACHABLE || reason == ReasonCase.OVERLOAD && doubted == null)) {
            throw unavailable;
        }
        boolean isGone = reason == ReasonCase.INACTIVE || reason == ReasonCase.NOT_MEMBER;
        return moveOn(unavailable, !failed.wasSent || isDamaged || isSilent || isGone);
    }

    private void doubt() {
        if (writes && !isChecking && doubted == null) {
            doubted = region;
        }
    }

    /** Chooses the next node and waits. A failure is hopeless if a short wait at the same node does not mend it. */
    private CompletableFuture<Void> moveOn(UnavailableException last, boolean isHopeless) {
        ReasonCase reason = last.refusal().getReasonCase();
        node = region.leave(node);
        failures++;
        hopelessInRow = isHopeless ? hopelessInRow + 1 : 0;
        if (reason == ReasonCase.NOT_CAUGHT_UP) {
            behind = last;
        }
        if (!isHopeless || hopelessInRow >= region.nodes.size()) {
            unable = reason == ReasonCase.NOT_LEADER ? last : null;
        }
        // A node that is behind, or names a cause, explains more than one that is away.
        UnavailableException cause = behind == null ? unable : behind;
        failure = isHopeless && cause != null ? cause : last;
        if (OF_THE_HOME.contains(reason)) {
            entered = System.nanoTime();
        }
        return hasRegionFailed(reason).thenCompose(hasFailed -> {
            if (hasFailed) {
                if (reason == ReasonCase.NOT_CAUGHT_UP && calls.isSideSession() && !isAway()) {
                    began = null;
                }
                leaveRegion();
            }
            long backoff = Math.min(5 * Times.MILLISECOND << Math.min(failures, 7), pauseMax);
            return pause(Math.max(backoff, last.retryAfter()));
        });
    }

    private CompletableFuture<Boolean> hasRegionFailed(ReasonCase reason) {
        if (!mayMove || OF_THE_HOME.contains(reason)) {
            return CompletableFuture.completedFuture(false);
        }
        if (isSilent || hopelessInRow >= region.nodes.size()) {
            return CompletableFuture.completedFuture(true);
        }
        long failing = Times.since(entered);
        boolean isLate = reason != ReasonCase.OVERLOAD && failing >= regions.patience;
        // Streams never wait for another region.
        if (!isLate || limit == 0 || !MAYBE_OF_THE_HOME.contains(reason) || !hasAlternative()) {
            return CompletableFuture.completedFuture(isLate);
        }
        // A disk that hangs shows in no status, so a region with all its links is not excused for ever.
        return task.step(Health.ask(node, Math.min(limit, STATUS_WITHIN))).thenApply(
                health -> !health.acceptsAppends() || !health.lacksDirectLink() && failing >= LINK_DOWN_WITHIN);
    }

    /** Leaves a fallback region that does not hold the payloads. The own region's refusal is final. */
    private CompletableFuture<Void> excluded(RefusedException withheld) {
        if (!isAway() || !isFree()) {
            throw withheld;
        }
        failure = new UnavailableException("in a fallback region: " + withheld.getMessage(), withheld.refusal());
        behind = failure;
        began = null;
        leaveRegion();
        return pause(EXCLUDED_PAUSE);
    }

    private CompletableFuture<Void> pause(long least) {
        long pause = least + ThreadLocalRandom.current().nextLong(least / 2 + 1);
        if (Times.since(deadline) + pause >= 0) {
            throw failure;
        }
        return calls.threads().sleep(task, pause);
    }

    private boolean hasAlternative() {
        return mayMove && regions.all.size() > 1;
    }

    private boolean isFree() {
        return mayMove && (movesInDoubt || doubted == null);
    }

    private void leaveRegion() {
        Region following = regions.after(region);
        if (!isFree()) {
            // This write has to stay. Later ones need not end in doubt too.
            regions.leave(region, following);
            if (failsFast) {
                throw failure;
            }
            return;
        }
        region = following;
        node = following.current;
        entered = System.nanoTime();
        hopelessInRow = 0;
        if (untriedRegions > 0) {
            untriedRegions--;
            failures = 0;
        }
    }
}
