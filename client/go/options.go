package anabranch

import (
	"bytes"
	"maps"
	"slices"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

// AppendOptions are the options of [Client.Append] and [Client.Operate].
type AppendOptions struct {
	// Expect has conditions on streams, by their names. If one does not hold, the error is [ErrConflict].
	Expect map[string]Expected
	// Condition is a condition by query. If it does not hold, the error is [ErrConflict].
	Condition *Condition
	// Done acknowledges an event of a consumer group in the same write. If the event is no longer the caller's,
	// the error is [ErrGroup].
	Done *Delivery

	// Regions is the number of regions that must hold the events. If fewer do after RegionsWithin, the error is a
	// [RegionsShortError]. The defaults are 1 and 5 s.
	Regions       uint32
	RegionsWithin time.Duration

	// FirstSentAgo is the time since events with these ids may first have been sent, for example before a restart.
	// Without it, a region that has forgotten them writes them again. If you do not know it, pass math.MaxInt64.
	FirstSentAgo time.Duration

	// ExpectElsewhere lets an append with Expect or Condition move to a fallback region. Without a home, two regions
	// may then accept the same revision. A strict condition moves without it.
	ExpectElsewhere bool
	// RetryElsewhere lets an append that may have been written move to a fallback region.
	// The events may then be written twice.
	RetryElsewhere bool
	// OwnRightsOnly keeps a bounded counter from asking other regions for more rights.
	OwnRightsOnly bool
	// FailFast returns [ErrUnavailable] at once if the node is overloaded, or knows that the home is away.
	// It returns an [UnknownError] as soon as the client leaves a region that may hold the events.
	FailFast bool
}

// Expected is a condition on a stream. Make one with [Revision], [NoStream] or [Exists]. The zero value is refused.
type Expected struct {
	kind     expectedKind
	revision uint64
}

type expectedKind int

const (
	expectRevision expectedKind = iota + 1
	expectNoStream
	expectExists
)

// Revision expects that the last event of the stream has this revision.
func Revision(last uint64) Expected { return Expected{expectRevision, last} }

// NoStream expects that the stream has no events.
func NoStream() Expected { return Expected{kind: expectNoStream} }

// Exists expects that the stream has at least one event.
func Exists() Expected { return Expected{kind: expectExists} }

// Condition holds if Query selects no event, except those that the cursor After covers.
type Condition struct {
	Query Selection
	// After comes from [Client.ReadWithCursor] with this query or a wider one, in any region. It may be nil.
	After []byte
	// Strict refuses the append unless a home checks the condition for all regions.
	Strict bool
}

// expectations returns Expect and Condition, in an order that is the same for every append.
func (o *AppendOptions) expectations() ([]*pb.Expectation, error) {
	var all []*pb.Expectation
	for _, stream := range slices.Sorted(maps.Keys(o.Expect)) {
		wire := &pb.Expectation{Stream: stream}
		switch expected := o.Expect[stream]; expected.kind {
		case expectRevision:
			wire.Expected = &pb.Expectation_Revision{Revision: expected.revision}
		case expectNoStream:
			wire.Expected = &pb.Expectation_NoStream_{}
		case expectExists:
			wire.Expected = &pb.Expectation_Exists_{}
		default:
			return nil, invalid("the expectation of %s is empty", stream)
		}
		all = append(all, wire)
	}
	if o.Condition == nil {
		return all, nil
	}
	c := o.Condition
	condition := &pb.AppendCondition{Query: c.Query.query(), After: bytes.Clone(c.After), Strict: c.Strict}
	return append(all, &pb.Expectation{Expected: &pb.Expectation_Condition{Condition: condition}}), c.Query.check()
}

// isTiedToRegion reports whether another region could decide differently about the conditions.
func (o *AppendOptions) isTiedToRegion() bool {
	return !o.ExpectElsewhere && (len(o.Expect) > 0 || o.Condition != nil && !o.Condition.Strict)
}

// orZero returns a copy of options, which may be nil.
func orZero[T any](options *T) (copied T) {
	if options != nil {
		copied = *options
	}
	return copied
}
