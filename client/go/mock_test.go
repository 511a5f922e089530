package anabranch

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "anabranch.example/anabranch/anabranchv1"
)

// mock is a node whose calls a test defines.
type mock struct {
	pb.UnimplementedEventsServer
	pb.UnimplementedGroupsServer
	pb.UnimplementedClusterServer
	append     func(context.Context, *pb.AppendRequest) (*pb.AppendResponse, error)
	appendMany func(pb.Events_AppendManyServer) error
	read       func(*pb.ReadRequest, pb.Events_ReadServer) error
	fetch      func(*pb.FetchRequest) (*pb.FetchResponse, error)
	settle     func(*pb.SettleRequest) (*pb.SettleResponse, error)
}

func (m *mock) Append(ctx context.Context, r *pb.AppendRequest) (*pb.AppendResponse, error) {
	return m.append(ctx, r)
}

func (m *mock) AppendMany(call pb.Events_AppendManyServer) error { return m.appendMany(call) }

func (m *mock) Read(r *pb.ReadRequest, call pb.Events_ReadServer) error { return m.read(r, call) }

func (m *mock) Fetch(_ context.Context, r *pb.FetchRequest) (*pb.FetchResponse, error) {
	return m.fetch(r)
}

func (m *mock) Settle(_ context.Context, r *pb.SettleRequest) (*pb.SettleResponse, error) {
	return m.settle(r)
}

func (m *mock) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Region: "eu"}, nil
}

// connect returns a client of one region with these nodes.
func connect(t *testing.T, nodes ...*mock) *Client {
	t.Helper()
	config := Config{Timeout: time.Minute, AttemptTimeout: time.Minute}
	for _, node := range nodes {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		pb.RegisterEventsServer(server, node)
		pb.RegisterGroupsServer(server, node)
		pb.RegisterClusterServer(server, node)
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		config.Endpoints = append(config.Endpoints, "http://"+listener.Addr().String())
	}
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func refuse(code codes.Code, refusal *pb.Refusal) error {
	s, err := status.New(code, "refused").WithDetails(refusal)
	if err != nil {
		panic(err)
	}
	return s.Err()
}

var (
	placed      = []NewEvent{{Stream: "order-1", Type: "Placed"}}
	errConflict = refuse(codes.FailedPrecondition, &pb.Refusal{Reason: &pb.Refusal_WrongRevisions_{}})
	errNoAnswer = status.Error(codes.Unavailable, "a proxy has lost the connection")
)

// outcome names what an error says about a write.
func outcome(err error) string {
	_, isRefused := errors.AsType[*RefusedError](err)
	unknown, isUnknown := errors.AsType[*UnknownError](err)
	switch {
	case err == nil:
		return "written"
	case isRefused && !isUnknown:
		return "refused"
	case isUnknown && !isRefused && unknown.Key != nil:
		return "unknown"
	case isUnknown && !isRefused && unknown.Forgotten:
		return "forgotten"
	}
	return err.Error()
}
