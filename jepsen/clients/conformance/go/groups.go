package main

import (
	"context"
	"errors"
	"maps"
	"sync"

	"anabranch.example/anabranch"
)

type consumer struct {
	ended chan error

	mu    sync.Mutex
	seen  map[string][]string
	count int
}

func (a *adapter) createGroup(s step) (any, error) {
	o := s.Options
	options := &anabranch.GroupOptions{Regional: o.Regional, Home: o.Home, Timeout: o.Timeout.duration()}
	return nil, a.client.CreateGroup(a.ctx, arg[string](s, 0), o.selection(), options)
}

func (a *adapter) consume(s step) (any, error) {
	group, atOnce, count := arg[string](s, 0), arg[int](s, 1), arg[int](s, 2)
	c := &consumer{ended: make(chan error, 1), seen: map[string][]string{}}
	ctx, stop := context.WithCancel(a.ctx)
	awaitAll := barrier(atOnce)
	handle := func(_ context.Context, delivery anabranch.Delivery) error {
		if c.record(delivery.Event) == count {
			stop()
		}
		awaitAll()
		if delivery.Event.Type == s.Options.FailOnce && delivery.Attempt == 1 {
			return errors.New("no luck")
		}
		return nil
	}
	go func(client *anabranch.Client) {
		defer stop()
		c.ended <- client.Consume(ctx, group, handle, &anabranch.ConsumeOptions{AtOnce: atOnce, Upcast: s.Options.Upcast})
	}(a.client)
	a.consumer = c
	return nil, nil
}

// record notes a delivery, and returns its number.
func (c *consumer) record(event anabranch.Event) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen[event.Stream] = append(c.seen[event.Stream], event.Type)
	c.count++
	return c.count
}

func (a *adapter) handled(step) (any, error) {
	a.consumer.mu.Lock()
	defer a.consumer.mu.Unlock()
	return maps.Clone(a.consumer.seen), nil
}

func (a *adapter) consumed(s step) (any, error) {
	if err := <-a.consumer.ended; err != nil {
		return nil, err
	}
	return a.handled(s)
}
