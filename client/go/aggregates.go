package anabranch

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Operation is a change of a field of an aggregate, such as {"field": "books", "do": "increment", "by": 5}.
type Operation map[string]any

// Aggregate is the state of a stream, computed from its events.
type Aggregate struct {
	Stream string
	// Version is the version of the definition.
	Version uint32
	// Value is a JSON object with the selected fields.
	Value json.RawMessage
	// Exists is false if the stream has no events, or only deleted ones.
	Exists bool
	// Events is the number of events that the value includes. BadEvents of them do not fit the definition:
	// those of merged fields or of ordered fields, whichever are more.
	Events, BadEvents uint64
	// Token covers those events. It is for [PrepareOptions.Observed].
	Token []byte
}

// Decode parses the value into v. It treats numbers as [Event.Decode] does.
func (a Aggregate) Decode(v any) error {
	if err := decodeJSON(a.Value, v); err != nil {
		return fmt.Errorf("anabranch: decode the aggregate of %s: %w", a.Stream, err)
	}
	return nil
}

// DefineOptions are the options of [Client.Define].
type DefineOptions struct {
	// Force declares a version even if stored operations or events would stop counting.
	Force bool
}

// PrepareOptions are the options of [Client.Prepare].
type PrepareOptions struct {
	// Observed is the token of an aggregate. The operations then remove or replace only what that aggregate includes,
	// and indexes refer to its lists.
	Observed []byte
}

// AggregateOptions are the options of [Client.Aggregate], [Client.Watch] and [Client.Query].
type AggregateOptions struct {
	// Select names the parts to return, such as "title", "points[ada]" or "items[0..10]". Empty means all fields.
	Select []string
	// Top, unless it is 0, returns each whole map of counters, max, min or lww-register as so many best entries.
	Top uint32
	// Final includes only the final part of the global order. Only [Client.Aggregate] accepts it.
	Final bool
}

// Where is a condition of [Client.Query], such as Where{Field: "books", Is: ">", Value: 3}.
type Where struct {
	// Field names a field, or a key such as "points[ada]".
	Field string
	// Is has one of "==", "!=", "<", "<=", ">" and ">=".
	Is    string
	Value any
}

var comparisons = map[string]pb.Condition_Comparison{
	"==": pb.Condition_EQUAL, "!=": pb.Condition_NOT_EQUAL,
	"<": pb.Condition_LESS, "<=": pb.Condition_LESS_OR_EQUAL,
	">": pb.Condition_GREATER, ">=": pb.Condition_GREATER_OR_EQUAL,
}

// Define declares the aggregates of a category for all regions, from a definition in JSON. Repeating it has no effect.
func (c *Client) Define(ctx context.Context, definition string, options *DefineOptions) error {
	request := &pb.DefineRequest{Definition: []byte(definition), Force: orZero(options).Force}
	return c.beginWrite(c.route.own).call(ctx, pb.Aggregates_Define_FullMethodName, request, &pb.DefineResponse{})
}

// Prepare checks operations on an aggregate, and returns their event. Append the event to apply them.
func (c *Client) Prepare(ctx context.Context, stream string, operations []Operation, options *PrepareOptions) (NewEvent, error) {
	request := &pb.PrepareRequest{Stream: stream, Observed: orZero(options).Observed}
	for _, operation := range operations {
		text, err := encodeJSON(operation)
		if err != nil {
			return NewEvent{}, invalid("encode an operation on %s: %v", stream, err)
		}
		request.Operations = append(request.Operations, string(text))
	}
	answer := &pb.PrepareResponse{}
	if _, err := c.begin(nil).ask(ctx, pb.Aggregates_Prepare_FullMethodName, request, answer); err != nil {
		return NewEvent{}, err
	}
	event := answer.Event
	return NewEvent{Stream: stream, Type: event.GetType(), Payload: event.GetPayload(), Metadata: event.GetMetadata()}, nil
}

// Operate prepares operations, and appends their event. Its errors are those of [Client.Append].
func (c *Client) Operate(ctx context.Context, stream string, operations []Operation, options *AppendOptions) (*Appended, error) {
	event, err := c.Prepare(ctx, stream, operations, nil)
	if err != nil {
		return nil, err
	}
	return c.Append(ctx, []NewEvent{event}, options)
}

// Aggregate returns the aggregate of a stream. If the category has no definition, the refusal has the code NotFound.
func (c *Client) Aggregate(ctx context.Context, stream string, options *AggregateOptions) (Aggregate, error) {
	o := orZero(options)
	request := &pb.GetAggregateRequest{Stream: stream, Select: o.Select, Top: o.Top, Final: o.Final}
	answer := &pb.Aggregate{}
	sent, err := c.begin(nil).ask(ctx, pb.Aggregates_Get_FullMethodName, request, answer)
	if err != nil {
		return Aggregate{}, err
	}
	covered := sent.list
	if o.Final {
		// The token of a final aggregate does not cover the session.
		covered = nil
	}
	c.session.add(answer.SessionToken, covered)
	return aggregateOf(answer, answer.SessionToken), nil
}

// Watch yields the aggregate of a stream now, and again after changes. It reconnects without a time limit.
// An error is a [RefusedError], and ends the sequence. The end of ctx is one.
func (c *Client) Watch(ctx context.Context, stream string, options *AggregateOptions) iter.Seq2[Aggregate, error] {
	o := orZero(options)
	return func(yield func(Aggregate, error) bool) {
		if o.Final {
			yield(Aggregate{}, invalid("Watch does not accept Final"))
			return
		}
		var last *pb.Aggregate
		f := feed[*pb.Aggregate]{
			attempts: c.begin(nil), method: pb.Aggregates_Watch_FullMethodName, isEndless: true,
			request:   &pb.GetAggregateRequest{Stream: stream, Select: o.Select, Top: o.Top},
			newAnswer: func() *pb.Aggregate { return &pb.Aggregate{} },
			handle: func(next *pb.Aggregate) bool {
				// A new connection begins with the present aggregate, which may have been delivered already.
				isKnown := last != nil && last.Version == next.Version && last.Events == next.Events && bytes.Equal(last.Value, next.Value)
				last = next
				return isKnown || yield(aggregateOf(next, next.SessionToken), nil)
			},
		}
		f.timeout = forever
		if err := f.run(ctx); err != nil {
			yield(Aggregate{}, err)
		}
	}
}

// Query yields the aggregates of a category that meet all conditions, ordered by stream name.
// An error is a [RefusedError], and ends the sequence.
func (c *Client) Query(ctx context.Context, category string, where []Where, options *AggregateOptions) iter.Seq2[Aggregate, error] {
	o := orZero(options)
	return func(yield func(Aggregate, error) bool) {
		request, err := queryRequest(category, where, o)
		for err == nil {
			page := &pb.QueryResponse{}
			if err = c.begin(nil).call(ctx, pb.Aggregates_Query_FullMethodName, request, page); err != nil {
				break
			}
			for _, wire := range page.Aggregates {
				if !yield(aggregateOf(wire, page.SessionToken), nil) {
					return
				}
			}
			if request.After = page.Next; page.Next == "" {
				return
			}
		}
		yield(Aggregate{}, err)
	}
}

func queryRequest(category string, where []Where, o AggregateOptions) (*pb.QueryRequest, error) {
	if o.Final {
		return nil, invalid("Query does not accept Final")
	}
	request := &pb.QueryRequest{Category: category, Select: o.Select, Top: o.Top}
	for _, each := range where {
		comparison, ok := comparisons[each.Is]
		if !ok {
			return nil, invalid("%q is not a comparison", each.Is)
		}
		value, err := encodeJSON(each.Value)
		if err != nil {
			return nil, invalid("encode the value for %s: %v", each.Field, err)
		}
		request.Conditions = append(request.Conditions, &pb.Condition{Field: each.Field, Comparison: comparison, Value: value})
	}
	return request, nil
}

func aggregateOf(wire *pb.Aggregate, token []byte) Aggregate {
	// One event can be in both counts, so their sum could exceed the number of events.
	badEvents := max(wire.BadEvents, wire.GetOrdered().GetTentativeBadEvents())
	return Aggregate{
		Stream: wire.Stream, Version: wire.Version, Value: bytes.Clone(wire.Value), Exists: !wire.Absent,
		Events: wire.Events, BadEvents: badEvents, Token: token,
	}
}
