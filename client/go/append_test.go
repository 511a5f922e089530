package anabranch

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "anabranch.example/anabranch/anabranchv1"
)

// answering returns a node that fails with these errors in turn, and then succeeds. It also returns its requests.
func answering(errs ...error) (*mock, chan *pb.AppendRequest) {
	requests := make(chan *pb.AppendRequest, 100)
	return &mock{append: func(_ context.Context, r *pb.AppendRequest) (*pb.AppendResponse, error) {
		nth := len(requests)
		requests <- r
		if nth < len(errs) {
			return nil, errs[nth]
		}
		return &pb.AppendResponse{}, nil
	}}, requests
}

func TestARefusalCountsOnlyIfEveryAttemptWasAnswered(t *testing.T) {
	overload := refuse(codes.ResourceExhausted, &pb.Refusal{Reason: &pb.Refusal_Overload_{}})
	for name, c := range map[string]struct {
		errs []error
		want string
	}{
		"conflict":           {[]error{errConflict}, "refused"},
		"after overload":     {[]error{overload, errConflict}, "refused"},
		"after no answer":    {[]error{errNoAnswer, errConflict}, "unknown"},
		"after a proxy's":    {[]error{status.Error(codes.ResourceExhausted, "limit"), errConflict}, "unknown"},
		"after unknown":      {[]error{refuse(codes.Unavailable, &pb.Refusal{Reason: &pb.Refusal_Unknown_{}}), errConflict}, "unknown"},
		"forgotten":          {[]error{refuse(codes.FailedPrecondition, &pb.Refusal{Reason: &pb.Refusal_Forgotten_{}})}, "forgotten"},
		"success in the end": {[]error{errNoAnswer, overload}, "written"},
	} {
		node, _ := answering(c.errs...)
		_, err := connect(t, node).Append(t.Context(), placed, nil)
		if got := outcome(err); got != c.want || errors.Is(err, ErrConflict) != (c.want == "refused") {
			t.Errorf("%s: got %s (%v), want %s", name, got, err, c.want)
		}
	}
}

func TestARetryHasTheSameKeyAndPayloadAndTellsItsAge(t *testing.T) {
	node, requests := answering(errNoAnswer, errConflict)
	client := connect(t, node)
	payload := []byte("first")
	_, err := client.Append(t.Context(), []NewEvent{{Stream: "order-1", Type: "Placed", Payload: payload}}, nil)
	unknown, ok := errors.AsType[*UnknownError](err)
	if !ok {
		t.Fatalf("got %v", err)
	}
	copy(payload, "later")
	if _, err := client.Retry(t.Context(), unknown.Key); err != nil {
		t.Fatal(err)
	}
	first := <-requests
	for range 2 {
		retry := <-requests
		if first.FirstSentMsAgo != 0 || retry.FirstSentMsAgo == 0 || !proto.Equal(retry.Producer, first.Producer) || !proto.Equal(retry.Events[0], first.Events[0]) {
			t.Errorf("the first attempt is %v, and a retry is %v", first, retry)
		}
	}
	if _, err := connect(t, node).Retry(t.Context(), unknown.Key); outcome(err) != "unknown" || len(requests) > 0 {
		t.Errorf("a client of other endpoints got %v", err)
	}
}

func TestAnUnknownAgeDoesNotOverflow(t *testing.T) {
	node, requests := answering()
	if _, err := connect(t, node).Append(t.Context(), placed, &AppendOptions{FirstSentAgo: math.MaxInt64}); err != nil {
		t.Fatal(err)
	}
	if age := (<-requests).FirstSentMsAgo; age < math.MaxInt64/uint64(time.Millisecond) {
		t.Errorf("the age is %d ms", age)
	}
}

func TestACancelledAppendIsUnknownOnlyIfItWasSent(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	client := connect(t, &mock{append: func(call context.Context, _ *pb.AppendRequest) (*pb.AppendResponse, error) {
		cancel()
		<-call.Done()
		return nil, call.Err()
	}})
	for _, want := range []string{"unknown", "refused"} {
		if _, err := client.Append(ctx, placed, nil); outcome(err) != want || !errors.Is(err, context.Canceled) {
			t.Errorf("got %s (%v), want %s", outcome(err), err, want)
		}
	}
}

func TestShortDeadlinesGetAwayFromASilentNode(t *testing.T) {
	silent := &mock{append: func(ctx context.Context, _ *pb.AppendRequest) (*pb.AppendResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	working, _ := answering()
	client := connect(t, silent, working)
	hurried, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := client.Append(hurried, placed, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("got %v", err)
	}
	patient, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := client.Append(patient, placed, nil); err != nil {
		t.Error(err)
	}
}

func TestAnAppendThatCannotBeEncodedIsRefusedWithoutACall(t *testing.T) {
	node, requests := answering()
	client := connect(t, node)
	for _, event := range []NewEvent{
		{Stream: "order-\xff", Type: "Placed"},
		{Stream: "order-1", Type: "Placed", Data: math.NaN()},
		{Stream: "order-1", Type: "Placed", Data: 1, Payload: []byte("2")},
		CancelTimerIfWaiting("order-1", "*"),
	} {
		if _, err := client.Append(t.Context(), []NewEvent{event}, nil); !errors.Is(err, ErrInvalid) || len(requests) > 0 {
			t.Errorf("%+v: got %v", event, err)
		}
	}
}

func TestNumbersKeepEveryDigit(t *testing.T) {
	wire, err := NewEvent{Data: []any{int64(math.MaxInt64), json.Number("0.1000000000000000000001")}}.wire()
	if err != nil {
		t.Fatal(err)
	}
	var got []any
	if err := (Event{Payload: wire.Payload}).Decode(&got); err != nil {
		t.Fatal(err)
	}
	if got[0] != json.Number("9223372036854775807") || got[1] != json.Number("0.1000000000000000000001") {
		t.Errorf("got %v", got)
	}
}
