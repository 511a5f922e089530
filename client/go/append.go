package anabranch

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Appended is the result of an append that was written.
type Appended struct {
	// Revisions has the last revision of each stream that was written.
	Revisions map[string]uint64
	// Position is the regional position of the first event.
	Position uint64
	// Regions is the number of regions that are known to hold the events.
	Regions uint32
	// Repeated is true if an earlier attempt wrote the events.
	Repeated bool
	// Region is the client's name for the region that answered.
	Region string
	// Inserted has the ids of the list elements that the append's operations have inserted.
	Inserted []string
}

// RetryKey is an append whose outcome is unknown, for [Client.Retry]. It is valid in this process only.
type RetryKey struct {
	// request has all that stays the same between attempts. Nothing changes it.
	request    *pb.AppendRequest
	sent       *tokens
	began      time.Time
	sentBefore time.Duration
	// endpoints name the region that may hold the events.
	endpoints      []string
	isTiedToRegion bool
	isElsewhere    bool
}

// Elsewhere returns a key whose retry may move to a fallback region. The events may then be written twice.
// An append with conditions moves only if it had [AppendOptions.ExpectElsewhere].
func (k *RetryKey) Elsewhere() *RetryKey {
	key := orZero(k)
	key.isElsewhere = true
	return &key
}

// Append writes all events or none. Its error is a [RefusedError], an [UnknownError] or a [RegionsShortError].
//
// The client's own retries write the events only once. If ctx ends while a node has the request, the outcome is unknown.
func (c *Client) Append(ctx context.Context, events []NewEvent, options *AppendOptions) (*Appended, error) {
	sent, err := c.tokens(ctx)
	if err != nil {
		return nil, err
	}
	return c.append(ctx, events, orZero(options), sent)
}

func (c *Client) append(ctx context.Context, events []NewEvent, o AppendOptions, sent *tokens) (*Appended, error) {
	request, err := appendRequest(events, &o)
	if err != nil {
		return nil, err
	}
	request.Producer = c.producers.take()
	key := RetryKey{request: request, sent: sent, began: time.Now(), sentBefore: o.FirstSentAgo, isTiedToRegion: o.isTiedToRegion()}
	var only *region
	if key.isTiedToRegion || o.FirstSentAgo > 0 && !o.RetryElsewhere {
		only = c.route.own
	}
	a := c.beginWrite(only)
	a.movesInDoubt, a.failsFast = o.RetryElsewhere, o.FailFast
	appended, err := a.append(ctx, key)
	if _, isUnknown := errors.AsType[*UnknownError](err); !isUnknown {
		c.producers.put(request.Producer)
	}
	return appended, err
}

// Retry repeats an append whose outcome is unknown, in the region that may hold it. It never writes twice, unless the
// key is from [RetryKey.Elsewhere]. Its error is an [UnknownError] or a [RegionsShortError], and never a refusal.
func (c *Client) Retry(ctx context.Context, key *RetryKey) (*Appended, error) {
	k := orZero(key)
	at := slices.IndexFunc(c.regions, func(each *region) bool { return slices.Equal(each.endpoints, k.endpoints) })
	if at < 0 {
		return nil, &UnknownError{Key: key, LastFailure: invalid("the retry key is nil, or belongs to other endpoints")}
	}
	a := c.beginWrite(c.regions[at])
	a.doubt = a.region
	a.mayMove = k.isElsewhere && !k.isTiedToRegion
	a.movesInDoubt = a.mayMove
	// The first token needs fewer events than the session now has, but it may need some that were given up.
	// An expected revision keeps that token, because other events can take the revisions of lost ones.
	hasRevision := slices.ContainsFunc(k.request.Expectations, func(each *pb.Expectation) bool {
		_, isRevision := each.Expected.(*pb.Expectation_Revision)
		return isRevision
	})
	if c.session.snapshot().gaveUpSince(k.began) && !hasRevision {
		sent, err := c.tokens(ctx)
		if err != nil {
			refused, _ := errors.AsType[*RefusedError](err)
			return nil, &UnknownError{Key: key, LastFailure: refused}
		}
		k.sent = sent
	}
	return a.append(ctx, k)
}

func appendRequest(events []NewEvent, o *AppendOptions) (*pb.AppendRequest, error) {
	if o.FirstSentAgo < 0 || o.RegionsWithin < 0 {
		return nil, invalid("FirstSentAgo or RegionsWithin is negative")
	}
	expectations, err := o.expectations()
	if err != nil {
		return nil, err
	}
	request := &pb.AppendRequest{Expectations: expectations, Regions: o.Regions, OwnRightsOnly: o.OwnRightsOnly}
	for _, event := range events {
		wire, err := event.wire()
		if err != nil {
			return nil, err
		}
		request.Events = append(request.Events, wire)
	}
	if o.Regions > 1 {
		request.RegionsDeadlineMs = millis32(cmp.Or(o.RegionsWithin, 5*time.Second))
	}
	if o.Done != nil {
		request.Done = &pb.AppendRequest_Done{Group: o.Done.group, Receipts: [][]byte{o.Done.receipt}}
	}
	return request, checkEncoding(request)
}

// attempt returns the request of one attempt. A shared call may still be sending that of the attempt before.
func (k *RetryKey) attempt(isRepeated bool) *pb.AppendRequest {
	r := k.request
	request := &pb.AppendRequest{
		Events: r.Events, Expectations: r.Expectations, Producer: r.Producer, Done: r.Done, Regions: r.Regions,
		RegionsDeadlineMs: r.RegionsDeadlineMs, OwnRightsOnly: r.OwnRightsOnly, SessionToken: k.sent.joined,
	}
	if isRepeated || k.sentBefore > 0 {
		request.FirstSentMsAgo = millis(k.sentBefore) + millis(time.Since(k.began)) + 1
	}
	return request
}

func (a *attempts) append(ctx context.Context, key RetryKey) (*Appended, error) {
	regionsWithin := time.Duration(key.request.RegionsDeadlineMs) * time.Millisecond
	a.limit = min(a.limit, a.timeout) + regionsWithin
	a.timeout += regionsWithin
	a.restart()
	for {
		var answer *pb.AppendResponse
		f := a.try(ctx, func(ctx context.Context) (f *failure) {
			answer, f = a.node.append(ctx, key.attempt(a.doubt != nil), a.limit)
			return f
		})
		if f == nil {
			return a.appended(answer, &key), nil
		}
		if short := f.refusal.GetRegionsShort(); short.GetAppended() != nil {
			return nil, &RegionsShortError{a.appended(short.GetAppended(), &key), short.GetMissing()}
		}
		err := a.failed(ctx, f)
		if unknown, ok := errors.AsType[*UnknownError](err); ok && !unknown.Forgotten {
			key.endpoints, key.isElsewhere = a.doubt.endpoints, false
			unknown.Key = &key
		}
		if err != nil {
			return nil, err
		}
	}
}

// appended adds an answer to the session, and returns its result.
func (a *attempts) appended(answer *pb.AppendResponse, key *RetryKey) *Appended {
	a.answered()
	// The token covers more than one origin after a retry, a condition, or a rule, which each shard writes.
	isOfOneOrigin := !answer.Repeated && len(key.request.Expectations) == 0 && answer.First.GetSeq() > 0
	revisions := make(map[string]uint64, len(answer.Revisions))
	for _, each := range answer.Revisions {
		revisions[each.Stream] = each.LastRevision
		isOfOneOrigin = isOfOneOrigin && !strings.HasPrefix(each.Stream, "$")
	}
	// Versions of different sessions cannot be compared, and Retry may get the key of another one.
	if session := a.client.session; isOfOneOrigin && a.doubt == nil && len(answer.SessionToken) > 0 {
		session.addAppend(answer.SessionToken, key.sent, dotOf(answer.First))
	} else {
		session.add(answer.SessionToken, key.sent.list)
	}
	return &Appended{
		Revisions: revisions, Position: answer.Position, Regions: answer.Regions, Repeated: answer.Repeated,
		Region: a.region.name, Inserted: answer.Inserted,
	}
}

// producers are the keys by which a region recognises retries. Each has at most one append in progress, so that its
// sequence numbers arrive in order.
type producers struct {
	mu   sync.Mutex
	idle []*pb.Producer
}

func (p *producers) take() *pb.Producer {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		id := make([]byte, 16)
		rand.Read(id)
		return &pb.Producer{Id: id, Epoch: 1, Sequence: 1}
	}
	last := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return &pb.Producer{Id: last.Id, Epoch: last.Epoch, Sequence: last.Sequence + 1}
}

func (p *producers) put(used *pb.Producer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, used)
}
