package anabranch

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	// excludedPause follows a refusal by a fallback region that lacks the payloads, so that the call does not circle.
	excludedPause = 250 * time.Millisecond
	// statusWithin is the longest wait for the status of a region that is about to be left.
	statusWithin = 3 * time.Second
	// forever is the time limit of subscriptions.
	forever = 100 * 365 * 24 * time.Hour
)

// attempts decides after each failure of one call: is there another attempt, at which node, and when?
//
// A refusal counts only if every earlier attempt was answered, because an attempt without an answer may still be on
// its way. After such an attempt, a write either succeeds or is unknown. It also stays in its region, because another
// region may not know the first attempt yet, and would write again.
//
// A client leaves a region only if the region itself fails. A call that fails because of its stream stays: a region
// that reaches the stream's home would add events to the session that the own region cannot get.
type attempts struct {
	client *Client
	region *region
	node   *node

	timeout       time.Duration
	limit         time.Duration // time limit of one attempt
	pauseMax      time.Duration
	beforeEach    func() // brings the request up to date
	writes        bool
	isStream      bool
	mayMove       bool // true while the request means the same in another region
	movesInDoubt  bool
	failsFast     bool
	doubt         *region // first region in which an attempt may have written
	hasMovedAlong bool    // true if the client has been in a fallback region together with this call
	// began is the region that later calls should leave if this one is answered elsewhere. A detour has none.
	began    *region
	isSilent atomic.Bool // true if no node of the region has answered during the last attempt

	deadline       time.Time
	entered        time.Time // start of the failures that count against the region
	failures       int
	hopelessInRow  int
	untriedRegions int
	// A node that is behind, or names a cause, explains more than one that is away.
	last, behind, unable *RefusedError
}

// begin starts a call that any region may answer, or else only the given one.
func (c *Client) begin(only *region) *attempts {
	c.checkOwnRegion()
	r := cmp.Or(only, c.route.present.Load())
	return &attempts{
		client: c, region: r, node: r.current.Load(), began: r, mayMove: only == nil,
		timeout: c.config.Timeout, limit: c.config.AttemptTimeout, pauseMax: forever, beforeEach: func() {},
	}
}

func (c *Client) beginWrite(only *region) *attempts {
	a := c.begin(only)
	a.writes = true
	return a
}

// restart forgets the failures so far, and starts the time limit again.
func (a *attempts) restart() {
	a.entered = time.Now()
	a.deadline = a.entered.Add(a.timeout)
	a.failures, a.hopelessInRow, a.untriedRegions = 0, 0, len(a.client.regions)-1
	a.last, a.behind, a.unable = nil, nil, nil
}

func (a *attempts) isAway() bool    { return a.region != a.client.route.own }
func (a *attempts) isFree() bool    { return a.mayMove && (a.movesInDoubt || a.doubt == nil) }
func (a *attempts) isWatched() bool { return a.mayMove && len(a.client.regions) > 1 }

// answered lets later calls begin in the region that this call has moved to.
func (a *attempts) answered() {
	route := a.client.route
	if a.began != nil && a.began != a.region {
		route.leave(a.began, a.region)
	}
	a.began = a.region
	a.hasMovedAlong = a.isAway() && (a.hasMovedAlong || route.isAway())
}

// followClient returns to the own region if the client has done so, and reports that.
// An endless call that stayed away would add events to the session that the own region may never get.
func (a *attempts) followClient() bool {
	a.client.checkOwnRegion()
	route := a.client.route
	if !a.hasMovedAlong || route.isAway() {
		return false
	}
	a.hasMovedAlong = false
	a.region, a.began, a.node = route.own, route.own, route.own.current.Load()
	return true
}

// watch moves the client and ends the attempt, if the whole region is silent before stop is called.
func (a *attempts) watch(end func()) (stop func()) {
	a.isSilent.Store(false)
	if !a.isWatched() {
		return func() {}
	}
	c, r := a.client, a.region
	// A write without an answer gains nothing from an early end, unless it may move or should fail fast.
	mayEnd := !a.writes || a.movesInDoubt || a.failsFast
	return c.watch(r, func() {
		a.isSilent.Store(true)
		c.route.leave(r, after(c.regions, r))
		if mayEnd {
			end()
		}
	})
}

// try makes one attempt of a call that has one answer.
func (a *attempts) try(ctx context.Context, send func(context.Context) *failure) *failure {
	if ctx.Err() != nil {
		return unsent(statusOf(ctx))
	}
	ctx, cancel := context.WithTimeout(ctx, a.limit)
	defer cancel()
	defer a.watch(cancel)()
	if a.writes && len(a.region.nodes) > 1 {
		if f := a.region.check(ctx, a.node); f != nil {
			return f
		}
	}
	return send(ctx)
}

// failed waits until the next attempt is due, or returns the error of the whole call.
func (a *attempts) failed(ctx context.Context, f *failure) error {
	if f.refusal.GetForgotten() != nil {
		return &UnknownError{Forgotten: true, LastFailure: f.asError()}
	}
	if a.writes && !f.isUnsent && !f.isRefusal() {
		a.doubt = cmp.Or(a.doubt, a.region)
	}
	isSilent := a.isSilent.Load()
	if isSilent && f.code == codes.Canceled {
		f.code, f.message = codes.Unavailable, fmt.Sprintf("no node of region %q answers", a.region.name)
	}
	// Waiting does not repair damaged data, so each node is asked only once.
	isDamaged := f.code == codes.DataLoss
	switch {
	case f.refusal.GetInvalid().GetWithheld() != nil && a.isAway() && a.isFree():
		return a.leaveExcluded(ctx, f)
	case f.isFinal(), isDamaged && a.failures+1 >= len(a.region.nodes) && !(a.isFree() && a.untriedRegions > 0):
		return a.outcome(f.asError())
	case a.failsFast && (f.refusal.GetHomeUnreachable() != nil || f.refusal.GetOverload() != nil && a.doubt == nil):
		return a.outcome(f.asError())
	case a.client.open.Err() != nil:
		return a.outcome(&RefusedError{Code: codes.Canceled, Message: "the client is closed"})
	case hasEnded(ctx):
		return a.abandon(ctx, f)
	}
	hasLeft := f.refusal.GetInactive() != nil || f.refusal.GetNotMember() != nil
	return a.moveOn(ctx, f.asError(), f.isUnsent || isDamaged || isSilent || hasLeft)
}

// abandon ends a call whose context has ended. Callers with short deadlines must also get away from a silent node.
func (a *attempts) abandon(ctx context.Context, f *failure) error {
	if c, r := a.client, a.region; ctx.Err() == context.DeadlineExceeded && a.timeout != forever {
		r.current.CompareAndSwap(a.node, after(r.nodes, a.node))
		if a.isWatched() {
			go func() {
				if !c.isAlive(r) {
					c.route.leave(r, after(c.regions, r))
				}
			}()
		}
	}
	return a.outcome(cmp.Or(a.last, f.asError()).endedBy(ctx))
}

// moveOn chooses the next node and waits. A hopeless failure is one that a short wait at the same node does not mend.
func (a *attempts) moveOn(ctx context.Context, err *RefusedError, isHopeless bool) error {
	a.node = after(a.region.nodes, a.node)
	a.region.current.Store(a.node)
	a.note(err, isHopeless)
	if isOfTheHome(err.Details) {
		a.entered = time.Now()
	} else if a.mayMove && a.hasRegionFailed(ctx, err) && ctx.Err() == nil {
		if err.Details.GetNotCaughtUp() != nil && a.client.isSide && !a.isAway() {
			// The region is behind only this session, so the others stay.
			a.began = nil
		}
		a.leaveRegion()
		if a.failsFast && !a.isFree() {
			return a.outcome(a.last)
		}
	}
	backoff := min(5*time.Millisecond<<min(a.failures, 7), a.pauseMax)
	return a.wait(ctx, max(backoff, retryAfter(err)))
}

// note counts a failure, and chooses the error to report if no time is left.
func (a *attempts) note(err *RefusedError, isHopeless bool) {
	a.failures++
	a.hopelessInRow++
	if !isHopeless {
		a.hopelessInRow = 0
	}
	if err.Details.GetNotCaughtUp() != nil {
		a.behind = err
	}
	if !isHopeless || a.hopelessInRow >= len(a.region.nodes) {
		a.unable = nil
		if err.Details.GetNotLeader() != nil {
			a.unable = err
		}
	}
	a.last = err
	if isHopeless {
		a.last = cmp.Or(a.behind, a.unable, err)
	}
}

func (a *attempts) hasRegionFailed(ctx context.Context, err *RefusedError) bool {
	if a.isSilent.Load() || a.hopelessInRow >= len(a.region.nodes) {
		return true
	}
	failing := time.Since(a.entered)
	if err.Details.GetOverload() != nil || failing < a.client.config.RegionPatience {
		return false
	}
	// Streams never wait for another region.
	if a.isStream || !mayBeOfTheHome(err.Details) || !a.isWatched() {
		return true
	}
	return !mayWaitForAnother(a.node.leaderStatus(ctx, min(a.limit, statusWithin)), failing)
}

// leaveExcluded leaves a fallback region that does not hold the payloads.
func (a *attempts) leaveExcluded(ctx context.Context, f *failure) error {
	a.last = unavailable("in a fallback region: " + f.message)
	a.last.Details = f.refusal
	a.behind, a.began = a.last, nil
	a.leaveRegion()
	return a.wait(ctx, excludedPause)
}

func (a *attempts) leaveRegion() {
	next := after(a.client.regions, a.region)
	if !a.isFree() {
		// This write has to stay. Later ones need not end in doubt too.
		a.client.route.leave(a.region, next)
		return
	}
	a.region, a.node = next, next.current.Load()
	a.entered, a.hopelessInRow = time.Now(), 0
	if a.untriedRegions > 0 {
		a.untriedRegions--
		a.failures = 0
	}
}

func (a *attempts) wait(ctx context.Context, atLeast time.Duration) error {
	pause := atLeast + rand.N(atLeast/2+1)
	if time.Until(a.deadline) <= pause {
		return a.outcome(a.last)
	}
	if !sleep(ctx, pause) {
		return a.outcome(a.last.endedBy(ctx))
	}
	return nil
}

// outcome returns the error of a call that ends with this refusal.
func (a *attempts) outcome(last *RefusedError) error {
	if a.doubt != nil {
		return &UnknownError{LastFailure: last}
	}
	return last
}

// retryAfter returns the pause that an overloaded node asks for.
func retryAfter(err *RefusedError) time.Duration {
	return time.Duration(err.Details.GetOverload().GetRetryAfterMs()) * time.Millisecond
}
