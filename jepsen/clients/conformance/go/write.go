package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"anabranch.example/anabranch"
)

func plain(stream, kind string) []anabranch.NewEvent {
	return []anabranch.NewEvent{{Stream: stream, Type: kind, Data: object{}}}
}

func (a *adapter) append(s step) (any, error) {
	stream, o := arg[string](s, 0), s.Options
	events, err := eventsOf(s)
	if err != nil {
		return nil, err
	}
	options := &anabranch.AppendOptions{
		Expect: map[string]anabranch.Expected{}, Regions: o.Regions, RegionsWithin: cmp.Or(o.RegionsWithin.duration(), time.Minute),
		FirstSentAgo: o.FirstSentAgo.duration(), ExpectElsewhere: o.ExpectElsewhere, RetryElsewhere: o.RetryElsewhere,
		FailFast: o.FailFast,
	}
	for name, expected := range o.Expect {
		if options.Expect[name], err = expectedOf(fmt.Sprint(expected)); err != nil {
			return nil, err
		}
	}
	if o.Condition != nil {
		options.Condition = &anabranch.Condition{Query: o.Condition.Query.selection()}
		if o.Condition.After {
			options.Condition.After = a.cursor
		}
	}
	ctx, cancel := context.WithTimeout(a.ctx, cmp.Or(o.Timeout.duration(), time.Hour))
	defer cancel()
	appended, err := a.client.Append(ctx, events, options)
	if unknown, ok := errors.AsType[*anabranch.UnknownError](err); ok {
		a.key, a.keyStream = unknown.Key, stream
	}
	return resultOf(stream, appended), err
}

func eventsOf(s step) (events []anabranch.NewEvent, err error) {
	o := s.Options
	event := anabranch.NewEvent{Stream: arg[string](s, 0), Data: object{}, Tags: o.Tags}
	if o.Size > 0 {
		event.Data = strings.Repeat("x", o.Size)
	} else if o.Data != nil {
		event.Data = o.Data
	}
	if _, err := hex.Decode(event.ID[:], []byte(strings.ReplaceAll(o.ID, "-", ""))); err != nil {
		return nil, err
	}
	for at := 1; at < len(s.Args); at++ {
		each := event
		each.Type = arg[string](s, at)
		if o.Timer != nil {
			each = each.ScheduleAfter(o.Timer.ID, o.Timer.After.duration())
		}
		events = append(events, each)
	}
	if o.CancelTimer != "" {
		events = append(events, anabranch.CancelTimer(event.Stream, o.CancelTimer))
	}
	return events, nil
}

func expectedOf(text string) (anabranch.Expected, error) {
	switch text {
	case "no_stream":
		return anabranch.NoStream(), nil
	case "exists":
		return anabranch.Exists(), nil
	}
	revision, err := strconv.ParseUint(text, 10, 64)
	return anabranch.Revision(revision), err
}

func resultOf(stream string, appended *anabranch.Appended) object {
	if appended == nil {
		return nil
	}
	return object{"region": appended.Region, "revision": appended.Revisions[stream], "repeated": appended.Repeated}
}

func (a *adapter) retry(s step) (any, error) {
	key := a.key
	if s.Options.RetryElsewhere {
		key = key.Elsewhere()
	}
	appended, err := a.client.Retry(a.ctx, key)
	return resultOf(a.keyStream, appended), err
}

// atOnce runs a function in many goroutines, and returns the first error.
func atOnce(count int, do func() error) error {
	errs := make([]error, count)
	var all sync.WaitGroup
	for at := range count {
		all.Go(func() { errs[at] = do() })
	}
	all.Wait()
	return cmp.Or(errs...)
}

func (a *adapter) flood(s step) (any, error) {
	stream := arg[string](s, 0)
	err := atOnce(arg[int](s, 1), func() error {
		_, err := a.client.Append(a.ctx, plain(stream, "A"), nil)
		return err
	})
	if err != nil {
		return nil, err
	}
	events, _, err := a.client.ReadWithCursor(a.ctx, anabranch.Stream(stream), nil)
	return len(events), err
}

// barrier returns a function that holds its callers until count have come, and then lets all pass.
func barrier(count int) func() {
	var come atomic.Int64
	open := make(chan struct{})
	return func() {
		if come.Add(1) == int64(count) {
			close(open)
		}
		<-open
	}
}

func (a *adapter) sell(s step) (any, error) {
	stream, buyers, seats := arg[string](s, 0), arg[int](s, 1), arg[int](s, 2)
	awaitAll := barrier(buyers)
	var sold atomic.Int64
	err := atOnce(buyers, func() error {
		appended, err := a.client.Update(a.ctx, anabranch.Stream(stream), func(history []anabranch.Event) ([]anabranch.NewEvent, error) {
			awaitAll()
			if len(history) >= seats {
				return nil, nil
			}
			return plain(stream, fmt.Sprint("Sold", len(history))), nil
		}, nil)
		if appended != nil {
			sold.Add(1)
		}
		return err
	})
	return sold.Load(), err
}

func (a *adapter) deciding(s step) (any, error) {
	stream := arg[string](s, 0)
	hasRead, mayDecide, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	markRead := sync.OnceFunc(func() { close(hasRead) })
	decide := func(history []anabranch.Event) ([]anabranch.NewEvent, error) {
		markRead()
		<-mayDecide
		return plain(stream, "After"+history[len(history)-1].Type), nil
	}
	go func(ctx context.Context, client *anabranch.Client) {
		options := &anabranch.UpdateOptions{Append: anabranch.AppendOptions{ExpectElsewhere: true}}
		_, err := client.Update(ctx, anabranch.Stream(stream), decide, options)
		ended <- err
	}(a.ctx, a.client)
	a.decided = func() error {
		close(mayDecide)
		return <-ended
	}
	select {
	case <-hasRead:
		return nil, nil
	case err := <-ended:
		return nil, err
	}
}
