package anabranch

import (
	"context"
	"errors"
	"strings"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

const (
	// delayMax is the longest delay of a retry that a node accepts.
	delayMax = 7 * 24 * time.Hour
	// reasonBytesMax is the length of a failure's reason that a node keeps.
	reasonBytesMax = 256
)

// GroupOptions are the options of [Client.CreateGroup].
type GroupOptions struct {
	// Types, unless it is empty, leaves out the events of other types.
	Types []string
	// After is a cursor that the group begins after. Without one, it begins at the start, or at the end with FromEnd.
	After   []byte
	FromEnd bool
	// Timeout is the time that a consumer has for an event. The default is 30 s.
	Timeout time.Duration
	// Attempts is the number of failures after which an event is parked. By default, there is no limit.
	Attempts uint32
	// Home is the region that hands out the events. The default is the category's home, or else the region that is asked.
	Home string
	// Regional makes each region hand out the events that were written there.
	Regional bool
	// CountLosers accepts that the group gets the events that lose under a conflict policy. Otherwise such a group is refused.
	CountLosers bool
}

// Delivery is an event that a consumer has to handle.
type Delivery struct {
	Event Event
	// Attempt counts the deliveries of the event, from 1.
	Attempt uint32

	group   string
	receipt []byte
}

// CreateGroup creates a consumer group for a [Category] or for [AllStreams]. Repeating it has no effect.
// If the group exists with other settings, the error is [ErrGroup].
func (c *Client) CreateGroup(ctx context.Context, group string, selection Selection, options *GroupOptions) error {
	if selection.scope == scopeStream || len(selection.items) > 0 || selection.check() != nil {
		return invalid("the group %s needs a category or all streams, without a query", group)
	}
	o := orZero(options)
	request := &pb.CreateGroupRequest{Group: group, Home: o.Home, CountLosers: o.CountLosers, Settings: &pb.GroupSettings{
		Category: selection.name, Filter: &pb.Filter{Types: o.Types}, Regional: o.Regional,
		TimeoutMs: millis32(o.Timeout), Attempts: o.Attempts,
	}}
	if len(o.After) > 0 {
		request.Start = &pb.GroupStart{From: &pb.GroupStart_Cursor{Cursor: o.After}}
	} else if o.FromEnd {
		request.Start = &pb.GroupStart{From: &pb.GroupStart_End{}}
	}
	return c.beginWrite(nil).call(ctx, pb.Groups_Create_FullMethodName, request, &pb.GroupChanged{})
}

// Park returns the error with which a handler keeps its event as a dead letter. The event's stream continues.
func Park(reason string) error {
	return &verdict{reason: reason, outcome: pb.Settlement_PARK}
}

// RetryAfter returns the error with which a handler gets its event again after a delay, of at most 7 days.
// The event's stream waits. It uses up an attempt, as any retry does.
func RetryAfter(delay time.Duration, reason string) error {
	// On the wire, zero stands for the group's own pause.
	return &verdict{reason: reason, outcome: pb.Settlement_RETRY, delayMs: max(1, millis32(min(delay, delayMax)))}
}

type verdict struct {
	reason  string
	outcome pb.Settlement_Outcome
	delayMs uint32
}

func (v *verdict) Error() string { return v.reason }

// settlementOf returns the settlement for the result of a handler.
func settlementOf(receipt []byte, err error) *pb.Settlement {
	if err == nil {
		return &pb.Settlement{Receipt: receipt, Outcome: pb.Settlement_DONE}
	}
	reason := err.Error()
	reason = strings.ToValidUTF8(reason[:min(len(reason), reasonBytesMax)], "?")
	settlement := &pb.Settlement{Receipt: receipt, Outcome: pb.Settlement_RETRY, Reason: reason}
	if v, ok := errors.AsType[*verdict](err); ok {
		settlement.Outcome, settlement.DelayMs = v.outcome, v.delayMs
	}
	return settlement
}
