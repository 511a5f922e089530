package anabranch

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

// UpdateOptions are the options of [Client.Update].
type UpdateOptions struct {
	// Append has the options of the append, without Expect and Condition.
	Append AppendOptions
	// Upcast gives old events in the newest form of their schema.
	Upcast bool
	// Strict is as in [Condition]. It does not apply to a [Stream].
	Strict bool
}

// Update reads a selection, and appends the events that decide returns for it, unless the selection has changed in
// between. In that case it begins again, so keep side effects out of decide. After [Config.Timeout], it returns
// [ErrConflict]. The history leaves out the events that have lost under a conflict policy.
//
// For a [Stream], Update expects the revision that it has read. Any other selection becomes the append's [Condition].
// If decide returns no events, the result is nil. If decide fails, Update returns that error unchanged.
func (c *Client) Update(ctx context.Context, selection Selection, decide func(history []Event) ([]NewEvent, error), options *UpdateOptions) (*Appended, error) {
	u := update{client: c, selection: selection, options: orZero(options)}
	if len(u.options.Append.Expect) > 0 || u.options.Append.Condition != nil {
		return nil, invalid("Update sets Expect or Condition itself")
	}
	if u.options.Strict && selection.isStream() {
		return nil, invalid("Strict needs a query in place of the stream")
	}
	deadline := time.Now().Add(c.config.Timeout)
	for round := 1; ; round++ {
		readAt := time.Now()
		history, err := u.read(ctx)
		if err != nil {
			return nil, err
		}
		events, err := decide(slices.DeleteFunc(history, func(event Event) bool { return event.hasLost }))
		if err != nil {
			return nil, err
		}
		sent, err := c.tokens(ctx)
		if err != nil {
			return nil, err
		}
		// The history may have had lost events, and others can take their revisions.
		if sent.gaveUpSince(readAt) {
			continue
		}
		if len(events) == 0 {
			return nil, nil
		}
		appended, err := c.append(ctx, events, u.options.Append, sent)
		if !errors.Is(err, ErrConflict) || time.Now().After(deadline) {
			return appended, err
		}
		// If ctx ends, the next read says so.
		sleep(ctx, rand.N(5*time.Millisecond<<min(round, 6)))
	}
}

// update is the state of Update between its rounds.
type update struct {
	client    *Client
	selection Selection
	options   UpdateOptions
	// seen is the revision after the last event of the previous read.
	seen *uint64
}

// read returns the history, and sets the option that refuses the append if the history is out of date.
func (u *update) read(ctx context.Context) ([]Event, error) {
	route := u.client.route
	wasAway := route.isAway()
	options := &ReadOptions{Upcast: u.options.Upcast, PayloadsRequired: new(true), withOutcomes: true}
	history, cursor, err := u.client.ReadWithCursor(ctx, u.selection, options)
	if err != nil {
		return nil, err
	}
	if !u.selection.isStream() {
		u.options.Append.Condition = &Condition{Query: u.selection, After: cursor, Strict: u.options.Strict}
		return history, nil
	}
	var seen, deleted uint64
	if len(history) > 0 {
		seen = history[len(history)-1].Revision + 1
	}
	// Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
	if u.seen != nil && *u.seen == seen && (u.options.Append.ExpectElsewhere || !wasAway && !route.isAway()) {
		deleted, err = u.countDeleted(ctx, seen)
	}
	u.seen = &seen
	expected := NoStream()
	if seen+deleted > 0 {
		expected = Revision(seen + deleted - 1)
	}
	u.options.Append.Expect = map[string]Expected{u.selection.name: expected}
	return history, err
}

// countDeleted returns the number of deleted events of the stream from a revision on.
func (u *update) countDeleted(ctx context.Context, revision uint64) (count uint64, err error) {
	only := u.client.route.own
	if u.options.Append.ExpectElsewhere {
		only = nil
	}
	for {
		request := &pb.DeletedIdsRequest{Streams: []string{u.selection.name}, Revision: revision}
		page := &pb.DeletedIdsResponse{}
		if _, err := u.client.begin(only).ask(ctx, pb.Retention_DeletedIds_FullMethodName, request, page); err != nil {
			return 0, err
		}
		for _, stream := range page.Streams {
			count += uint64(len(stream.Ids)) + stream.Purged
		}
		if page.StreamsDone > 0 {
			return count, nil
		}
		revision = page.Revision
	}
}
