package anabranch

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
)

// node is the connection to one node.
type node struct {
	conn    *grpc.ClientConn
	sharing sharing
	// region is the node's own answer, once it was asked.
	region atomic.Pointer[string]
}

func dial(endpoint string, config *Config) (*node, error) {
	options := []grpc.DialOption{
		// A retry by gRPC would hide an attempt without an answer, and could not tell the age of the first one.
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64 << 20)),
		// Pings end a read whose node has become silent. gRPC allows no shorter interval.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 3 * time.Second,
		}),
	}
	login := config.Login.authorization
	if login != nil {
		options = append(options, grpc.WithPerRPCCredentials(login))
	}
	scheme, address, _ := strings.Cut(strings.TrimRight(endpoint, "/"), "://")
	switch {
	case scheme == "https" && address != "":
		options = append(options, grpc.WithTransportCredentials(credentials.NewTLS(config.TLS)))
	case scheme == "http" && address != "" && config.TLS == nil && login == nil:
		options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	default:
		return nil, fmt.Errorf("endpoint %q must begin with https://, or with http:// if there is no TLS and no Login", endpoint)
	}
	// With passthrough, each new connection looks the name up again.
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return nil, fmt.Errorf("endpoint %q: %w", endpoint, err)
	}
	return &node{conn: conn, sharing: sharing{openFor: sharedOpenFor}}, nil
}

// open begins a call. The generated stubs hide this step, but only its failure proves that no request was sent.
func (n *node) open(ctx context.Context, method string, shape *grpc.StreamDesc) (grpc.ClientStream, error) {
	return n.conn.NewStream(ctx, shape, method)
}

// send begins a call that has one request. The caller must end ctx.
func (n *node) send(ctx context.Context, method string, shape *grpc.StreamDesc, request proto.Message) (grpc.ClientStream, *failure) {
	stream, err := n.open(ctx, method, shape)
	if err != nil {
		return nil, unsent(err)
	}
	// After io.EOF, RecvMsg returns the status.
	if err := stream.SendMsg(request); err != nil && err != io.EOF {
		return nil, failureOf(err)
	}
	return stream, nil
}

// invoke makes a call that has one answer.
func (n *node) invoke(ctx context.Context, method string, request, answer proto.Message) *failure {
	stream, f := n.send(ctx, method, &grpc.StreamDesc{}, request)
	if f != nil {
		return f
	}
	return failureOf(stream.RecvMsg(answer))
}

// checkEncoding refuses a request with text that is not UTF-8. gRPC's error for it would look like a lost answer.
func checkEncoding(request proto.Message) error {
	if _, err := proto.Marshal(request); err != nil {
		return invalid("encode the request: %v", err)
	}
	return nil
}
