package anabranch

import (
	"context"
	"iter"
	"log/slog"

	pb "anabranch.example/anabranch/anabranchv1"
)

// ReadOptions are the options of [Client.Read] and [Client.ReadWithCursor].
type ReadOptions struct {
	// Types, unless it is empty, leaves out the events of other types.
	Types []string
	// GlobalOrder reads the final events, in the order that all regions share. The default is the regional order.
	GlobalOrder bool
	// Backwards reads the newest event first.
	Backwards bool
	// After is a cursor. The read continues after the events that it covers.
	After []byte
	// FromRevision is the revision to begin a stream at. Such a read begins in the own region.
	FromRevision *uint64
	// Limit is the most events to return. 0 means all.
	Limit uint64
	// Upcast gives old events in the newest form of their schema.
	Upcast bool
	// PayloadsRequired decides about an event whose payload a residency rule withholds from the region. True and nil
	// end the read with a refusal, and false gives a placeholder of the type "$withheld".
	PayloadsRequired *bool

	withOutcomes bool
}

// Read yields the existing events of a selection. If a node fails, it continues at another one, without skipping or
// repeating an event. An error is a [RefusedError], and ends the sequence.
func (c *Client) Read(ctx context.Context, selection Selection, options *ReadOptions) iter.Seq2[Event, error] {
	o := orZero(options)
	return func(yield func(Event, error) bool) {
		if _, err := c.read(ctx, selection, o, false, func(event Event) bool { return yield(event, nil) }); err != nil {
			yield(Event{}, err)
		}
	}
}

// ReadWithCursor returns the existing events of a selection, and the cursor after them, even if there are none.
// The cursor is for a [Condition], for [Client.Follow], or for the next read.
//
// The cursor of a backward read covers all events that existed at its start. Such a read must begin at the end, in
// regional order.
func (c *Client) ReadWithCursor(ctx context.Context, selection Selection, options *ReadOptions) (events []Event, cursor []byte, err error) {
	cursor, err = c.read(ctx, selection, orZero(options), true, func(event Event) bool {
		events = append(events, event)
		return true
	})
	if err != nil {
		return nil, nil, err
	}
	return events, cursor, nil
}

func (c *Client) read(ctx context.Context, selection Selection, o ReadOptions, wantsCursor bool, yield func(Event) bool) ([]byte, error) {
	a, request, err := c.beginRead(selection, o)
	if err != nil {
		return nil, err
	}
	request.WithCursor = wantsCursor && o.Backwards
	cursor := o.After
	err = readFeed(a, request, func(frame *pb.ReadResponse) bool {
		events := frame.GetBatch().GetEvents()
		for _, wire := range events {
			if !yield(eventOf(wire)) {
				return false
			}
		}
		if len(frame.Cursor) > 0 {
			cursor = frame.Cursor
		}
		return a.advance(request, frame)
	}).run(ctx)
	return cursor, err
}

// advance moves a request to the place after a frame. It returns false if no event is left.
// Revisions and regional positions differ between regions. Cursors and global positions do not.
func (a *attempts) advance(request *pb.ReadRequest, frame *pb.ReadResponse) bool {
	events := frame.GetBatch().GetEvents()
	isBackwards := request.Direction == pb.Direction_DIRECTION_BACKWARDS
	if !isBackwards && len(frame.Cursor) > 0 {
		request.From = &pb.ReadRequest_Cursor{Cursor: frame.Cursor}
		a.mayMove = true
	} else if isBackwards && len(events) > 0 {
		last := eventOf(events[len(events)-1]).Position
		if last == 0 {
			return false
		}
		request.From, request.WithCursor = &pb.ReadRequest_Position{Position: last - 1}, false
		a.mayMove = request.Order == pb.Order_ORDER_GLOBAL
	}
	if request.MaxEvents == 0 {
		return true
	}
	request.MaxEvents -= min(request.MaxEvents, uint64(len(events)))
	return request.MaxEvents > 0
}

func (c *Client) beginRead(selection Selection, o ReadOptions) (*attempts, *pb.ReadRequest, error) {
	if err := selection.check(); err != nil {
		return nil, nil, err
	}
	request := selection.readRequest()
	request.Filter, request.MaxEvents, request.Upcast = &pb.Filter{Types: o.Types}, o.Limit, o.Upcast
	request.WithOutcomes = o.withOutcomes
	if o.GlobalOrder {
		request.Order = pb.Order_ORDER_GLOBAL
	}
	if o.Backwards {
		request.Direction = pb.Direction_DIRECTION_BACKWARDS
	}
	var only *region
	switch {
	case len(o.After) > 0 && o.FromRevision != nil:
		return nil, nil, invalid("set After or FromRevision, not both")
	case len(o.After) > 0:
		request.From = &pb.ReadRequest_Cursor{Cursor: o.After}
	case o.FromRevision != nil:
		request.From, only = &pb.ReadRequest_Revision{Revision: *o.FromRevision}, c.route.own
	}
	request.PayloadsRequired = new(o.PayloadsRequired == nil || *o.PayloadsRequired)
	return c.begin(only), request, nil
}

func readFeed(a *attempts, request *pb.ReadRequest, handle func(*pb.ReadResponse) bool) *feed[*pb.ReadResponse] {
	return &feed[*pb.ReadResponse]{
		attempts: a, method: pb.Events_Read_FullMethodName, request: request,
		handle: func(frame *pb.ReadResponse) bool {
			if frame.GetGap() != "" {
				slog.Warn("anabranch: retention has deleted events before they were read", "stream", frame.GetGap())
			}
			return handle(frame)
		},
		newAnswer: func() *pb.ReadResponse { return &pb.ReadResponse{} },
	}
}
