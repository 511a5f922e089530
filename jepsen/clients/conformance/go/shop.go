package main

import (
	"context"
	"sync"
	"time"

	"anabranch.example/anabranch"
)

// safely makes a second region hold each write before the customer gets an answer.
var safely = anabranch.AppendOptions{Regions: 2, RegionsWithin: time.Minute}

// shop has carts, orders and a read model. With fallback regions in its client, it survives the loss of its own.
type shop struct {
	mu    sync.Mutex
	sales [][2]any
	err   error
}

func (a *adapter) openShop(step) (any, error) {
	a.shop = &shop{}
	go a.shop.project(a.ctx, a.client)
	return nil, a.client.Define(a.ctx, `{"category": "cart", "version": 1, "fields": {"items": "pn-counter"}}`, nil)
}

func (s *shop) project(ctx context.Context, client *anabranch.Client) {
	for batch, err := range client.Follow(ctx, anabranch.Category("order"), nil) {
		s.mu.Lock()
		for _, each := range batch.Events {
			var cart struct{ Items int64 }
			if err == nil {
				err = each.Decode(&cart)
			}
			s.sales = append(s.sales, [2]any{each.Stream, cart.Items})
		}
		s.err = err
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

func (a *adapter) addToCart(s step) (any, error) {
	operations := []anabranch.Operation{{"field": "items", "do": "increment", "by": arg[int64](s, 1)}}
	_, err := a.client.Operate(a.ctx, "cart-"+arg[string](s, 0), operations, &safely)
	return nil, err
}

func (a *adapter) order(s step) (any, error) {
	customer := arg[string](s, 0)
	cart, err := a.client.Aggregate(a.ctx, "cart-"+customer, nil)
	if err != nil {
		return nil, err
	}
	decide := func(history []anabranch.Event) ([]anabranch.NewEvent, error) {
		if len(history) > 0 {
			return nil, nil
		}
		return []anabranch.NewEvent{{Stream: "order-" + customer, Type: "Placed", Data: cart.Value}}, nil
	}
	options := &anabranch.UpdateOptions{Append: safely}
	options.Append.ExpectElsewhere = true
	appended, err := a.client.Update(a.ctx, anabranch.Stream("order-"+customer), decide, options)
	return appended != nil, err
}

func (a *adapter) report(step) (any, error) {
	a.shop.mu.Lock()
	defer a.shop.mu.Unlock()
	return list(a.shop.sales), a.shop.err
}
