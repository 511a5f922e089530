package anabranch

import (
	"context"
	"slices"

	pb "anabranch.example/anabranch/anabranchv1"
)

// GiveUpOptions are the options of [Client.GiveUp].
type GiveUpOptions struct {
	// Missing also removes the events that the region lacks, but that may still arrive. Readers then get them again.
	Missing bool
}

// GivenUp is the result of [Client.GiveUp].
type GivenUp struct {
	// Cursor is the given cursor without the lost events.
	Cursor []byte
	// Lost has the events that the session or the cursor no longer covers.
	Lost []LostEvents
}

// LostEvents are the events of one origin from First to Last, both included.
type LostEvents struct {
	Origin      Origin
	First, Last uint64
}

// Contains reports whether an event is one of the lost ones.
func (l LostEvents) Contains(dot Dot) bool {
	return dot.Origin == l.Origin && l.First <= dot.Seq && dot.Seq <= l.Last
}

// GiveUp removes lost events from the session, and from a cursor, which may be nil. Call it after [ErrWriteLost].
//
// Undo the effects of these events, and store the new cursor in the same transaction. Do not expect a revision that
// you have read before the call, because new events take the revisions of the lost ones.
func (c *Client) GiveUp(ctx context.Context, cursor []byte, options *GiveUpOptions) (*GivenUp, error) {
	// Tokens cannot be combined here, because a node needs their events for that.
	all := c.session.snapshot()
	parts := slices.Collect(slices.Chunk(all.list, all.perRequest()))
	if len(parts) == 0 {
		parts = [][]string{nil}
	}
	result := &GivenUp{Cursor: cursor}
	for _, part := range parts {
		request := &pb.GiveUpRequest{SessionToken: newTokens(part).joined, Cursor: result.Cursor, Missing: orZero(options).Missing}
		answer := &pb.GiveUpResponse{}
		if err := c.begin(nil).repeat(ctx, pb.Events_GiveUp_FullMethodName, request, answer); err != nil {
			return nil, err
		}
		c.session.giveUp(part, answer.SessionToken, len(answer.Lost) > 0)
		result.Cursor = answer.Cursor
		for _, lost := range answer.Lost {
			result.add(dotOf(lost.First), lost.Last)
		}
	}
	return result, nil
}

// add adds a range. Several requests may name the same first event, each with its own last one.
func (g *GivenUp) add(first Dot, last uint64) {
	for i, each := range g.Lost {
		if each.Origin == first.Origin && each.First == first.Seq {
			g.Lost[i].Last = max(each.Last, last)
			return
		}
	}
	g.Lost = append(g.Lost, LostEvents{first.Origin, first.Seq, last})
}
