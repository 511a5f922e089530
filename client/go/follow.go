package anabranch

import (
	"bytes"
	"context"
	"iter"
	"slices"

	pb "anabranch.example/anabranch/anabranchv1"
)

// FollowOptions are the options of [Client.Follow].
type FollowOptions struct {
	// Types, GlobalOrder, After, Upcast and PayloadsRequired are as in [ReadOptions].
	Types            []string
	GlobalOrder      bool
	After            []byte
	Upcast           bool
	PayloadsRequired *bool
	// FromEnd, unless there is a cursor in After, leaves out the events that exist when the subscription connects.
	FromEnd bool
	// WithHealth makes batches tell if the region is cut off. Empty ones then also come while no node answers.
	WithHealth bool
}

// Batch has the next events of a subscription. About once a second, an idle subscription gets one without events.
type Batch struct {
	Events []Event
	// Cursor is the place after the last of these events. It is valid in every region.
	Cursor []byte
	// CaughtUp is true if all existing events were delivered.
	CaughtUp bool
	// BlockedBy has the regions that the global order waits for.
	BlockedBy []string
	// Region is the client's name for the region that the subscription uses.
	Region string
	// CutOffFrom has the regions whose events do not arrive. It needs [FollowOptions.WithHealth].
	CutOffFrom []string
	// Problem says why no node or no leader answers. It needs [FollowOptions.WithHealth].
	Problem error
	// Gap is a stream in which retention has deleted events before this subscription got them.
	Gap string
}

// Follow yields the existing events of a selection, and then the new ones. It reconnects without a time limit, and
// neither skips nor repeats an event. An error is a [RefusedError], and ends the sequence. The end of ctx is one.
func (c *Client) Follow(ctx context.Context, selection Selection, options *FollowOptions) iter.Seq2[Batch, error] {
	o := orZero(options)
	return func(yield func(Batch, error) bool) {
		if err := c.follow(ctx, selection, o, func(batch Batch) bool { return yield(batch, nil) }); err != nil {
			yield(Batch{}, err)
		}
	}
}

func (c *Client) follow(ctx context.Context, selection Selection, o FollowOptions, yield func(Batch) bool) error {
	a, request, err := c.beginRead(selection, ReadOptions{
		Types: o.Types, GlobalOrder: o.GlobalOrder, After: o.After, Upcast: o.Upcast, PayloadsRequired: o.PayloadsRequired,
	})
	if err != nil {
		return err
	}
	request.Follow = true
	if o.FromEnd && request.From == nil {
		request.From = &pb.ReadRequest_End_{}
	}
	var health links
	deliver := func(frame *pb.ReadResponse) bool {
		batch := Batch{
			Cursor: bytes.Clone(request.GetCursor()), CaughtUp: frame.GetCaughtUp() != nil, Region: a.region.name,
			BlockedBy: frame.GetHeartbeat().GetBlockedBy(), CutOffFrom: slices.Clone(health.cutOffFrom), Problem: health.problem,
			Gap: frame.GetGap(),
		}
		for _, wire := range frame.GetBatch().GetEvents() {
			batch.Events = append(batch.Events, eventOf(wire))
		}
		return yield(batch)
	}
	f := readFeed(a, request, func(frame *pb.ReadResponse) bool {
		if len(frame.Cursor) > 0 {
			request.From = &pb.ReadRequest_Cursor{Cursor: frame.Cursor}
		}
		if o.WithHealth {
			health.refresh(ctx, a.node)
		}
		return deliver(frame)
	})
	if o.WithHealth {
		f.handleGap = func(problem error) bool {
			health = links{problem: problem}
			return deliver(nil)
		}
	}
	f.timeout, f.isEndless = forever, true
	return f.run(ctx)
}
