package anabranch

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// withToken is an answer that has a session token.
type withToken interface {
	proto.Message
	GetSessionToken() []byte
}

func setToken(request proto.Message, token []byte) {
	message := request.ProtoReflect()
	message.Set(message.Descriptor().Fields().ByName("session_token"), protoreflect.ValueOfBytes(token))
}

// call gets the answer to a request, and adds its token to the session.
func (a *attempts) call(ctx context.Context, method string, request proto.Message, answer withToken) error {
	sent, err := a.ask(ctx, method, request, answer)
	if err == nil {
		a.client.session.add(answer.GetSessionToken(), sent.list)
	}
	return err
}

// ask gets the answer to a request, and returns the session's tokens that were sent with it.
func (a *attempts) ask(ctx context.Context, method string, request, answer proto.Message) (*tokens, error) {
	sent, err := a.client.tokens(ctx)
	if err != nil {
		return nil, err
	}
	setToken(request, sent.joined)
	return sent, a.repeat(ctx, method, request, answer)
}

// repeat sends a request to as many nodes and regions as necessary.
func (a *attempts) repeat(ctx context.Context, method string, request, answer proto.Message) error {
	if err := checkEncoding(request); err != nil {
		return err
	}
	a.restart()
	for {
		a.beforeEach()
		f := a.try(ctx, func(ctx context.Context) *failure { return a.node.invoke(ctx, method, request, answer) })
		if f == nil {
			a.answered()
			return nil
		}
		if err := a.failed(ctx, f); err != nil {
			return err
		}
	}
}

// feed is a call with many answers. After a failure it sends request again, so handle must keep its place there.
type feed[A withToken] struct {
	*attempts
	method    string
	request   proto.Message
	newAnswer func() A
	// handle returns false to end the call.
	handle func(A) bool
	// handleGap, unless it is nil, is called after each failure. It returns false to end the call.
	handleGap func(error) bool
	// isEndless makes the call continue if a node ends it, and return to the own region with the client.
	isEndless bool

	sent        *tokens
	hasReturned bool
}

func (f *feed[A]) run(ctx context.Context) (err error) {
	if err = checkEncoding(f.request); err != nil {
		return err
	}
	if f.sent, err = f.client.tokens(ctx); err != nil {
		return err
	}
	f.isStream = true
	f.restart()
	for {
		f.hasReturned = false
		failure := f.receive(ctx)
		if f.hasReturned {
			continue
		}
		if failure == nil {
			return nil
		}
		if err := f.failed(ctx, failure); err != nil {
			return err
		}
		if f.handleGap != nil && !f.handleGap(f.last) {
			return nil
		}
	}
}

// receive makes one attempt.
func (f *feed[A]) receive(ctx context.Context) *failure {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, failed := f.connect(ctx, cancel)
	if failed != nil {
		return failed
	}
	for hasAnswered := false; ; hasAnswered = true {
		answer := f.newAnswer()
		stop := f.watch(cancel)
		err := stream.RecvMsg(answer)
		stop()
		if hasAnswered && err != nil {
			f.restart()
		}
		switch {
		case err == io.EOF && f.isEndless:
			return &failure{code: codes.Unavailable, message: "the node ended the call"}
		case err == io.EOF:
			return nil
		case err != nil:
			return failureOf(err)
		}
		f.answered()
		if token := answer.GetSessionToken(); len(token) > 0 && string(token) != string(f.sent.joined) {
			f.client.session.add(token, f.sent.list)
			f.sent = newTokens([]string{string(token)})
		}
		if !f.handle(answer) {
			return nil
		}
		if f.hasReturned = f.isEndless && f.followClient(); f.hasReturned {
			f.restart()
			return nil
		}
	}
}

// connect sends the request, and waits until the node accepts it. Pings would notice a silent node only when no time
// is left for another one.
func (f *feed[A]) connect(ctx context.Context, cancel func()) (grpc.ClientStream, *failure) {
	f.beforeEach()
	setToken(f.request, f.sent.joined)
	defer f.watch(cancel)()
	// A node may wait for the session for a second.
	timer := time.AfterFunc(max(f.limit, 2*time.Second), cancel)
	stream, failed := f.node.send(ctx, f.method, &grpc.StreamDesc{ServerStreams: true}, f.request)
	if failed == nil {
		// RecvMsg returns the error, if there is one.
		_, _ = stream.Header()
	}
	if !timer.Stop() {
		return nil, &failure{code: codes.DeadlineExceeded, message: "the node does not answer"}
	}
	if ctx.Err() != nil {
		return nil, failureOf(statusOf(ctx))
	}
	return stream, failed
}
