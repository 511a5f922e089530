package main

import (
	"encoding/json"
	"fmt"
	"iter"
	"slices"

	"anabranch.example/anabranch"
)

// list returns values as a slice that is not null in JSON.
func list[T any](values []T) []T { return append([]T{}, values...) }

func typesOf(events []anabranch.Event) []string {
	types := []string{}
	for _, each := range events {
		types = append(types, each.Type)
	}
	return types
}

func (a *adapter) events(o options) iter.Seq2[anabranch.Event, error] {
	return a.client.Read(a.ctx, o.selection(), &anabranch.ReadOptions{
		Types: o.Types, FromRevision: o.FromRevision, Backwards: o.Backwards, Limit: o.Limit, Upcast: o.Upcast,
		PayloadsRequired: o.PayloadsRequired,
	})
}

func (a *adapter) read(s step) (any, error) {
	all := []object{}
	for each, err := range a.events(s.Options) {
		if err != nil {
			return nil, err
		}
		id := each.ID[:]
		event := object{
			"stream": each.Stream, "type": each.Type, "payload": string(each.Payload), "metadata": each.Metadata,
			"tags": list(each.Tags()), "region": each.Dot.Origin.Region,
			"id": fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:]),
		}
		if each.Type == "$withheld" {
			event["withheld"] = json.RawMessage(each.Payload)
		}
		all = append(all, event)
	}
	return all, nil
}

func (a *adapter) data(s step) (any, error) {
	all := []any{}
	for each, err := range a.events(s.Options) {
		if err != nil {
			return nil, err
		}
		var data any
		if err := each.Decode(&data); err != nil {
			return nil, err
		}
		all = append(all, data)
	}
	return all, nil
}

func (a *adapter) remember(s step) (_ any, err error) {
	a.remembered, a.cursor, err = a.client.ReadWithCursor(a.ctx, s.Options.selection(), nil)
	return typesOf(a.remembered), err
}

func (a *adapter) resume(s step) (any, error) {
	events, _, err := a.client.ReadWithCursor(a.ctx, anabranch.Stream(arg[string](s, 0)), &anabranch.ReadOptions{After: a.cursor})
	return typesOf(events), err
}

func (a *adapter) giveUp(s step) (any, error) {
	given, err := a.client.GiveUp(a.ctx, a.cursor, &anabranch.GiveUpOptions{Missing: s.Options.Missing})
	if err != nil {
		return nil, err
	}
	a.cursor = given.Cursor
	return typesOf(slices.DeleteFunc(slices.Clone(a.remembered), func(each anabranch.Event) bool {
		return !slices.ContainsFunc(given.Lost, func(lost anabranch.LostEvents) bool { return lost.Contains(each.Dot) })
	})), nil
}

func (a *adapter) save(s step) (any, error) {
	return nil, a.client.Save(a.ctx, arg[string](s, 0), a.cursor)
}

func (a *adapter) savepoint(s step) (any, error) {
	cursor, err := a.client.Savepoint(a.ctx, arg[string](s, 0))
	if err == nil {
		a.cursor = cursor
	}
	return nil, err
}

type subscription struct {
	next   func() (anabranch.Batch, error, bool)
	stop   func()
	events []anabranch.Event
}

func (a *adapter) follow(s step) (any, error) {
	o := s.Options
	options := &anabranch.FollowOptions{GlobalOrder: o.Order == "global", Upcast: o.Upcast, WithHealth: o.WithHealth}
	if o.Resume {
		options.After = a.cursor
	}
	if a.following != nil {
		a.following.stop()
	}
	a.following = &subscription{}
	a.following.next, a.following.stop = iter.Pull2(a.client.Follow(a.ctx, o.selection(), options))
	return nil, nil
}

func (s *subscription) batch() (anabranch.Batch, error) {
	batch, err, ok := s.next()
	if !ok {
		return batch, fmt.Errorf("the subscription has ended")
	}
	s.events = append(s.events, batch.Events...)
	return batch, err
}

func (a *adapter) take(s step) (any, error) {
	var taken []anabranch.Event
	for len(taken) < arg[int](s, 0) {
		batch, err := a.following.batch()
		if err != nil {
			return nil, err
		}
		taken, a.cursor = append(taken, batch.Events...), batch.Cursor
	}
	return typesOf(taken), nil
}

func (a *adapter) next(step) (any, error) {
	batch, err := a.following.batch()
	return object{
		"types": typesOf(a.following.events), "caught_up": batch.CaughtUp, "region": batch.Region,
		"has_problem": batch.Problem != nil, "cut_off_from": list(batch.CutOffFrom),
	}, err
}
