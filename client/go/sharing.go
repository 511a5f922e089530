package anabranch

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "anabranch.example/anabranch/anabranchv1"
)

const (
	// shareFrom is the number of running appends from which they are shared.
	shareFrom = 4
	// sharedBytesMax is the largest append that is shared. A larger one would delay the others, and may end the call
	// by breaking a limit.
	sharedBytesMax = 32 << 10
	// sharedOpenFor is the time during which a call takes appends. It is short, so that the call's log-in is fresh,
	// and nothing keeps running in an idle client.
	sharedOpenFor = 100 * time.Millisecond
	// sharedRefusedFor is the time without shared calls after a node or a proxy has refused one.
	sharedRefusedFor = time.Minute
)

// sharing lets concurrent appends to one node share calls of AppendMany, which cost less than a call each.
//
// An append is shared only while the node's last answer was a success. So errors of connecting, of logging in and of
// overload reach the next appends in calls of their own, where they are refusals.
type sharing struct {
	openFor      time.Duration
	running      atomic.Int64
	hasSucceeded atomic.Bool

	mu           sync.Mutex
	call         *sharedCall
	refusedUntil time.Time
}

// sharedCall is one call of AppendMany.
type sharedCall struct {
	// requests has no buffer, so an append that it has not taken is certainly not sent.
	requests chan *pb.AppendManyRequest
	// closed is closed once the call takes no more requests.
	closed chan struct{}

	mu      sync.Mutex
	taken   uint64
	waiting map[uint64]chan *pb.AppendManyResponse
	// ended is closed once no more answers come. The fields below are set before that.
	ended     chan struct{}
	message   string
	isRefused bool
}

// append makes one attempt of an append. ctx ends after limit at the latest.
func (n *node) append(ctx context.Context, request *pb.AppendRequest, limit time.Duration) (answer *pb.AppendResponse, f *failure) {
	s := &n.sharing
	running := s.running.Add(1)
	defer func() {
		s.running.Add(-1)
		s.hasSucceeded.Store(f == nil)
	}()
	// Appends that wait for other regions have time limits of their own, and metadata belongs to one call.
	_, hasMetadata := metadata.FromOutgoingContext(ctx)
	if running >= shareFrom && s.hasSucceeded.Load() && request.Regions <= 1 && !hasMetadata && proto.Size(request) <= sharedBytesMax {
		if call := n.sharedCall(limit); call != nil {
			if answer, f = call.append(ctx, request); answer != nil || f != nil {
				return answer, f
			}
		}
	}
	answer = &pb.AppendResponse{}
	return answer, n.invoke(ctx, pb.Events_Append_FullMethodName, request, answer)
}

// sharedCall returns a call that takes appends, or nil if such calls are refused.
func (n *node) sharedCall(limit time.Duration) *sharedCall {
	s := &n.sharing
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.call != nil || time.Now().Before(s.refusedUntil) {
		return s.call
	}
	s.call = &sharedCall{
		requests: make(chan *pb.AppendManyRequest), closed: make(chan struct{}), ended: make(chan struct{}),
		waiting: map[uint64]chan *pb.AppendManyResponse{},
	}
	go n.runShared(s.call, limit)
	return s.call
}

func (n *node) runShared(call *sharedCall, limit time.Duration) {
	s := &n.sharing
	ctx, cancel := context.WithTimeout(context.Background(), s.openFor+limit)
	defer cancel()
	taking, stopTaking := context.WithTimeout(ctx, s.openFor)
	defer stopTaking()
	context.AfterFunc(taking, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.call = nil
		close(call.closed)
	})
	stream, err := n.open(ctx, pb.Events_AppendMany_FullMethodName, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true})
	if err != nil {
		return
	}
	go call.send(stream)
	call.receive(stream)
	if call.isRefused {
		s.mu.Lock()
		s.refusedUntil = time.Now().Add(sharedRefusedFor)
		s.mu.Unlock()
	}
	close(call.ended)
}

// append returns neither an answer nor a failure if the node has certainly not read the request.
func (c *sharedCall) append(ctx context.Context, request *pb.AppendRequest) (*pb.AppendResponse, *failure) {
	answers := make(chan *pb.AppendManyResponse, 1)
	deadline, _ := ctx.Deadline()
	numbered := &pb.AppendManyRequest{WithinMs: max(1, millis32(time.Until(deadline))), Append: request}
	c.mu.Lock()
	c.taken++
	numbered.Number, c.waiting[c.taken] = c.taken, answers
	c.mu.Unlock()

	select {
	case c.requests <- numbered:
	case <-c.closed:
		return nil, nil
	case <-ctx.Done():
		return nil, unsent(statusOf(ctx))
	}
	select {
	case answer := <-answers:
		return outcomeOf(answer)
	case <-ctx.Done():
		return nil, failureOf(statusOf(ctx))
	case <-c.ended:
	}
	if len(answers) > 0 {
		return outcomeOf(<-answers)
	}
	if c.isRefused {
		return nil, nil
	}
	// The call's code and details may be about another append. Without them, this one is in doubt.
	return nil, &failure{code: codes.Unavailable, message: c.message}
}

func (c *sharedCall) send(stream grpc.ClientStream) {
	// After an error here, RecvMsg returns the status.
	defer func() { _ = stream.CloseSend() }()
	for {
		select {
		case request := <-c.requests:
			if stream.SendMsg(request) != nil {
				return
			}
		case <-c.closed:
			return
		}
	}
}

func (c *sharedCall) receive(stream grpc.ClientStream) {
	for hasAnswered := false; ; hasAnswered = true {
		answer := &pb.AppendManyResponse{}
		if err := stream.RecvMsg(answer); err == io.EOF {
			c.message = "the node ended the call before the answer"
			return
		} else if err != nil {
			f := failureOf(err)
			c.message = f.message
			// A node or a proxy gives these codes before it reads any request.
			c.isRefused = !hasAnswered && (f.code == codes.Unimplemented || f.code == codes.Unauthenticated || f.code == codes.PermissionDenied)
			return
		}
		c.mu.Lock()
		if answers, ok := c.waiting[answer.Number]; ok {
			delete(c.waiting, answer.Number)
			answers <- answer
		}
		c.mu.Unlock()
	}
}

func outcomeOf(answer *pb.AppendManyResponse) (*pb.AppendResponse, *failure) {
	if appended := answer.GetAppended(); appended != nil {
		return appended, nil
	}
	failed, whole := answer.GetFailed(), &spb.Status{}
	if failed.GetCode() == int32(codes.OK) || proto.Unmarshal(failed.GetDetails(), whole) != nil {
		return nil, &failure{code: codes.Unknown, message: "the node's answer is not understood"}
	}
	whole.Code, whole.Message = failed.Code, failed.Message
	return nil, failureOf(status.ErrorProto(whole))
}
