package anabranch

import (
	"errors"
	"slices"
	"strings"
	"testing"

	pb "anabranch.example/anabranch/anabranchv1"
)

func TestABackwardReadContinuesByPositionWithTheRestOfItsLimit(t *testing.T) {
	// The node has the positions 0 to 9, and each call breaks after two events.
	client := connect(t, &mock{read: func(r *pb.ReadRequest, call pb.Events_ReadServer) error {
		from := uint64(9)
		if r.From != nil {
			from = r.GetPosition()
		}
		if r.WithCursor {
			call.Send(&pb.ReadResponse{Cursor: []byte{byte(from)}})
		}
		batch := &pb.ReadResponse_Batch{}
		for nth := range min(2, r.MaxEvents) {
			batch.Events = append(batch.Events, &pb.RecordedEvent{Position: from - nth})
		}
		call.Send(&pb.ReadResponse{Frame: &pb.ReadResponse_Batch_{Batch: batch}})
		return errNoAnswer
	}})
	events, cursor, err := client.ReadWithCursor(t.Context(), Stream("order-1"), &ReadOptions{Backwards: true, Limit: 5})
	var positions []uint64
	for _, each := range events {
		positions = append(positions, each.Position)
	}
	if err != nil || !slices.Equal(positions, []uint64{9, 8, 7, 6, 5}) || !slices.Equal(cursor, []byte{9}) {
		t.Errorf("got %v, the cursor %v, and %v", positions, cursor, err)
	}
}

func TestASubscriptionEndsItsCallAfterBreakAndAfterClose(t *testing.T) {
	ended := make(chan struct{}, 2)
	client := connect(t, &mock{read: func(_ *pb.ReadRequest, call pb.Events_ReadServer) error {
		call.Send(&pb.ReadResponse{})
		<-call.Context().Done()
		ended <- struct{}{}
		return nil
	}})
	for range client.Follow(t.Context(), AllStreams(), nil) {
		break
	}
	<-ended
	var last error
	for _, last = range client.Follow(t.Context(), AllStreams(), nil) {
		client.Close()
	}
	<-ended
	if outcome(last) != "refused" || errors.Is(last, ErrUnavailable) {
		t.Errorf("got %v", last)
	}
}

func TestAnEmptyNameDoesNotSelectAllStreams(t *testing.T) {
	client := connect(t, &mock{})
	for _, selection := range []Selection{{}, Stream(""), Category("").Matching(QueryItem{})} {
		_, _, readErr := client.ReadWithCursor(t.Context(), selection, nil)
		groupErr := client.CreateGroup(t.Context(), "billing", selection, nil)
		if !errors.Is(readErr, ErrInvalid) || !errors.Is(groupErr, ErrInvalid) {
			t.Errorf("%+v: got %v and %v", selection, readErr, groupErr)
		}
	}
}

func TestASessionDropsOnlyTheTokensThatAnotherOneCovers(t *testing.T) {
	s := newSession([]byte("start"))
	check := func(want string) {
		t.Helper()
		if got := strings.Join(s.snapshot().list, " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	eu, us := Origin{Region: "eu"}, Origin{Region: "us"}
	early := s.snapshot()
	s.addAppend([]byte("eu2"), early, Dot{eu, 2})
	s.addAppend([]byte("eu1"), early, Dot{eu, 1})
	check("eu2")
	s.addAppend([]byte("us9"), early, Dot{us, 9})
	check("eu2 us9")
	s.addAppend([]byte("eu3"), s.snapshot(), Dot{eu, 3})
	// This append is later, but its request did not know the event of us.
	s.addAppend([]byte("eu4"), early, Dot{eu, 4})
	check("eu3 eu4")
}
