package anabranch

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "anabranch.example/anabranch/anabranchv1"
)

// busy returns a client whose next appends are shared.
func busy(t *testing.T, node *mock) *Client {
	client := connect(t, node)
	s := &client.regions[0].nodes[0].sharing
	s.openFor = time.Minute
	s.running.Store(shareFrom)
	s.hasSucceeded.Store(true)
	return client
}

func TestTheEndOfASharedCallDecidesOnlyIfItWasRefusedAsAWhole(t *testing.T) {
	for name, c := range map[string]struct {
		end  error
		want string
	}{
		"breaks":                     {errNoAnswer, "unknown"},
		"ends without the answer":    {nil, "unknown"},
		"refuses some other request": {status.Error(codes.InvalidArgument, "malformed"), "unknown"},
		"is not served":              {status.Error(codes.Unimplemented, "no such call"), "refused"},
	} {
		node, alone := answering(errConflict)
		shared := make(chan *pb.AppendManyRequest, 1)
		node.appendMany = func(call pb.Events_AppendManyServer) error {
			request, _ := call.Recv()
			shared <- request
			return c.end
		}
		_, err := busy(t, node).Append(t.Context(), placed, nil)
		if outcome(err) != c.want {
			t.Fatalf("a call that %s: got %s (%v), want %s", name, outcome(err), err, c.want)
		}
		first, second := (<-shared).GetAppend(), <-alone
		if !proto.Equal(first.GetProducer(), second.Producer) || (second.FirstSentMsAgo > 0) != (c.want == "unknown") {
			t.Errorf("a call that %s: the attempts are %v and %v", name, first, second)
		}
	}
}

func TestSharedAppendsGetTheirOwnAnswers(t *testing.T) {
	details, err := proto.Marshal(status.Convert(errConflict).Proto())
	if err != nil {
		t.Fatal(err)
	}
	client := busy(t, &mock{appendMany: func(call pb.Events_AppendManyServer) error {
		first, _ := call.Recv()
		second, _ := call.Recv()
		for _, each := range []*pb.AppendManyRequest{second, first} {
			answer := &pb.AppendManyResponse{Number: each.Number, Outcome: &pb.AppendManyResponse_Appended{Appended: &pb.AppendResponse{}}}
			if each.Append.OwnRightsOnly {
				failed := &pb.AppendManyResponse_Failed{Code: int32(codes.FailedPrecondition), Details: details}
				answer.Outcome = &pb.AppendManyResponse_Failed_{Failed: failed}
			}
			if err := call.Send(answer); err != nil {
				return err
			}
		}
		return nil
	}})
	refused := make(chan error)
	go func() {
		_, err := client.Append(t.Context(), placed, &AppendOptions{OwnRightsOnly: true})
		refused <- err
	}()
	if _, err := client.Append(t.Context(), placed, nil); err != nil {
		t.Errorf("the plain append got %v", err)
	}
	if err := <-refused; !errors.Is(err, ErrConflict) {
		t.Errorf("the refused append got %v", err)
	}
}
