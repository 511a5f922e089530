package anabranch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

func TestAConsumerThatStopsReportsAllResultsAndThenLeaves(t *testing.T) {
	results := map[string]error{
		"a": nil,
		"b": errors.New(strings.Repeat("x", reasonBytesMax-1) + "é"),
		"c": fmt.Errorf("order 7: %w", Park("no address")),
		"d": RetryAfter(time.Minute, "closed"),
	}
	var mu sync.Mutex
	var last *pb.FetchRequest
	var settled []string
	hasFailed := false
	client := connect(t, &mock{
		fetch: func(r *pb.FetchRequest) (*pb.FetchResponse, error) {
			mu.Lock()
			defer mu.Unlock()
			answer := &pb.FetchResponse{}
			if last == nil {
				for name := range results {
					answer.Deliveries = append(answer.Deliveries, &pb.Delivery{Receipt: []byte(name), Event: &pb.RecordedEvent{Stream: name}})
				}
			}
			if r.Number > last.GetNumber() {
				last = r
			}
			return answer, nil
		},
		settle: func(r *pb.SettleRequest) (*pb.SettleResponse, error) {
			mu.Lock()
			defer mu.Unlock()
			if !hasFailed {
				hasFailed = true
				return nil, errNoAnswer
			}
			for _, each := range r.Settlements {
				settled = append(settled, fmt.Sprintf("%s %v %d %s", each.Receipt, each.Outcome, each.DelayMs, strings.Trim(each.Reason, "x")))
			}
			return &pb.SettleResponse{}, nil
		},
	})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var running sync.WaitGroup
	running.Add(len(results))
	err := client.Consume(ctx, "billing", func(ctx context.Context, delivery Delivery) error {
		running.Done()
		running.Wait()
		stop()
		if ctx.Err() != nil {
			t.Error("the handler's context has ended with that of Consume")
		}
		return results[delivery.Event.Stream]
	}, &ConsumeOptions{AtOnce: len(results)})

	mu.Lock()
	defer mu.Unlock()
	slices.Sort(settled)
	want := []string{"a DONE 0 ", "b RETRY 0 ?", "c PARK 0 order 7: no address", "d RETRY 60000 closed"}
	if err != nil || !slices.Equal(settled, want) {
		t.Errorf("got %q and %v, want %q", settled, err, want)
	}
	if len(last.Held) > 0 || last.Credits > 0 {
		t.Errorf("the last fetch is %v", last)
	}
}
