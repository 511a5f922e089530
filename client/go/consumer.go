package anabranch

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "anabranch.example/anabranch/anabranchv1"
)

const (
	// consumerPause lies between the calls of a busy consumer, and after a failed call. A new leader waits only 300 ms
	// for consumers.
	consumerPause = 100 * time.Millisecond
	// heldMax is the most events that a node lets a consumer hold.
	heldMax = 500
)

// ConsumeOptions are the options of [Client.Consume].
type ConsumeOptions struct {
	// AtOnce is the most events that are handled at the same time, up to 500. They are of different streams.
	// The default is 1.
	AtOnce int
	// Upcast gives old events in the newest form of their schema.
	Upcast bool
}

// Consume calls handler for the events of a group, each in a goroutine. It reconnects without a time limit.
//
// If handler returns nil, the event is acknowledged. After an error, it comes again: see also [Park] and [RetryAfter].
// To append exactly once for each event, use [AppendOptions.Done].
//
// When ctx ends, Consume lets the running handlers finish, reports their results, leaves the group, and returns nil.
// So a handler's context does not end with ctx, but when the group's time for the event is over. If no node answers
// while Consume leaves, the error is [ErrUnavailable]. Other refusals, such as [ErrWriteLost], end it at any time.
func (c *Client) Consume(ctx context.Context, group string, handler func(context.Context, Delivery) error, options *ConsumeOptions) error {
	o := orZero(options)
	atOnce := cmp.Or(o.AtOnce, 1)
	if handler == nil || atOnce < 1 || atOnce > heldMax {
		return invalid("Consume needs a handler, and AtOnce from 1 to %d", heldMax)
	}
	m := &consumer{
		client: c, group: group, handler: handler, atOnce: atOnce, upcast: o.Upcast, member: rand.Uint64(),
		held: map[string]bool{}, freed: make(chan struct{}, 1), results: make(chan *pb.Settlement, atOnce),
	}
	lasting := context.WithoutCancel(ctx)
	m.ending, m.end = context.WithCancel(ctx)
	m.fetching, m.stopFetching = context.WithCancel(lasting)
	defer m.stopFetching()
	defer m.end()
	context.AfterFunc(m.ending, func() { m.free(nil) })

	var settler sync.WaitGroup
	settler.Go(func() { m.settle(lasting) })
	fetchErr := m.supply(lasting)
	m.end()
	m.handlers.Wait()
	close(m.results)
	settler.Wait()
	if fetchErr != nil {
		return fetchErr
	}
	// A call without receipts gives back the events that came too late, or whose answer was lost.
	_, err := m.fetch(lasting, m.ending)
	return cmp.Or(m.settleErr, err)
}

// consumer is one run of Consume. One goroutine fetches events, and another one reports the handlers' results.
type consumer struct {
	client  *Client
	group   string
	handler func(context.Context, Delivery) error
	atOnce  int
	upcast  bool
	member  uint64
	fetches uint64
	hasGap  bool

	// ending ends when the consumer takes no more events, and fetching once it also holds none.
	ending, fetching  context.Context
	end, stopFetching context.CancelFunc

	handlers  sync.WaitGroup
	results   chan *pb.Settlement
	settleErr error

	mu    sync.Mutex
	held  map[string]bool // receipts
	freed chan struct{}
}

// supply fetches events. Without credits, a fetch tells the leader which events the consumer still holds.
func (m *consumer) supply(lasting context.Context) error {
	for {
		answer, err := m.fetch(m.fetching, m.fetching)
		if m.fetching.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if answer.GetGap() != "" && !m.hasGap {
			slog.Warn("anabranch: retention has deleted events before they were handled", "group", m.group, "stream", answer.GetGap())
		}
		m.hasGap = answer.GetGap() != ""
		timeout := cmp.Or(time.Duration(answer.GetTimeoutMs())*time.Millisecond, forever)
		for _, delivery := range answer.GetDeliveries() {
			if m.hold(delivery.Receipt) {
				m.handlers.Go(func() { m.handle(lasting, delivery, timeout) })
			}
		}
		m.awaitCredits()
	}
}

// awaitCredits waits until the consumer can take an event, but at most for consumerPause.
func (m *consumer) awaitCredits() {
	pause := time.After(consumerPause)
	for _, credits := m.state(); credits == 0; _, credits = m.state() {
		select {
		case <-m.freed:
		case <-m.fetching.Done():
			return
		case <-pause:
			return
		}
	}
}

func (m *consumer) handle(ctx context.Context, wire *pb.Delivery, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := m.handler(ctx, Delivery{Event: eventOf(wire.Event), Attempt: wire.Attempt, group: m.group, receipt: wire.Receipt})
	m.results <- settlementOf(wire.Receipt, err)
}

// settle reports results. One call has all those that have come during the call before.
func (m *consumer) settle(ctx context.Context) {
	for first := range m.results {
		request := &pb.SettleRequest{Group: m.group, Settlements: []*pb.Settlement{first}}
		for len(m.results) > 0 {
			request.Settlements = append(request.Settlements, <-m.results)
		}
		// This has no effect on an event whose attempt has ended, by a time-out or by an append with Done.
		answer := &pb.SettleResponse{}
		if err := m.repeat(ctx, m.ending, pb.Groups_Settle_FullMethodName, request, answer, func() {}); err != nil {
			m.settleErr = cmp.Or(m.settleErr, err)
			m.end()
		}
		for _, refused := range answer.Refused {
			if refused.Why == pb.Refusal_Group_NOT_OWNER {
				slog.Warn("anabranch: a handler has ended too late, so its event comes again", "group", m.group)
			}
		}
		m.free(request.Settlements)
	}
}

func (m *consumer) fetch(ctx, patience context.Context) (*pb.FetchResponse, error) {
	request := &pb.FetchRequest{Group: m.group, Member: m.member, Upcast: m.upcast}
	answer := &pb.FetchResponse{}
	err := m.repeat(ctx, patience, pb.Groups_Fetch_FullMethodName, request, answer, func() {
		m.fetches++
		request.Number = m.fetches
		request.Held, request.Credits = m.state()
		request.AtOnce = request.Credits == 0
	})
	if refused, ok := errors.AsType[*RefusedError](err); ok && refused.Details.GetGroup().GetWhy() == pb.Refusal_Group_FULL {
		sleep(patience, consumerPause)
		return nil, nil
	}
	return answer, err
}

// repeat makes a call again after ErrUnavailable, until patience ends.
func (m *consumer) repeat(ctx, patience context.Context, method string, request proto.Message, answer withToken, beforeEach func()) error {
	for {
		a := m.client.begin(nil)
		// A fetch may wait for a second.
		a.limit, a.pauseMax, a.beforeEach = max(a.limit, 2*time.Second), consumerPause, beforeEach
		err := a.call(ctx, method, request, answer)
		refused, ok := errors.AsType[*RefusedError](err)
		if !ok || refused.kind != ErrUnavailable || !sleep(patience, max(consumerPause, retryAfter(refused))) {
			return err
		}
	}
}

// state returns the receipts that the consumer holds, and the number of further events that it takes.
func (m *consumer) state() (held [][]byte, credits uint32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for receipt := range m.held {
		held = append(held, []byte(receipt))
	}
	if m.ending.Err() != nil {
		return held, 0
	}
	return held, uint32(max(m.atOnce-len(held), 0))
}

// hold takes an event, unless the consumer has it already or is ending.
func (m *consumer) hold(receipt []byte) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.held[string(receipt)] || m.ending.Err() != nil {
		return false
	}
	m.held[string(receipt)] = true
	return true
}

func (m *consumer) free(settled []*pb.Settlement) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, each := range settled {
		delete(m.held, string(each.Receipt))
	}
	if len(m.held) == 0 && m.ending.Err() != nil {
		m.stopFetching()
	}
	select {
	case m.freed <- struct{}{}:
	default:
	}
}
