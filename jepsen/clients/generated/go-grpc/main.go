// Command go-grpc uses stubs that protoc has generated. ../check.py runs it.
package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"os"

	pb "example.com/shop/anabranchv1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func main() {
	ctx := context.Background()
	conn := connect(os.Getenv("ADDRESS"))
	appendAndRead(ctx, conn)
	operate(ctx, conn)
	consume(ctx, conn)
	obey(ctx)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// login is a user's name and password, with a colon between them.
type login string

func (l login) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(l))}, nil
}

func (login) RequireTransportSecurity() bool { return true }

func connect(address string) *grpc.ClientConn {
	return must(grpc.NewClient(address,
		grpc.WithTransportCredentials(must(credentials.NewClientTLSFromFile(os.Getenv("CA"), ""))),
		grpc.WithPerRPCCredentials(login("admin:"+os.Getenv("PASSWORD"))),
		grpc.WithDefaultServiceConfig(string(must(os.ReadFile("proto/service-config.json")))),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20))))
}

func newID() []byte {
	id := make([]byte, 16)
	must(rand.Read(id))
	return id
}

func refusalOf(err error) *pb.Refusal {
	for _, detail := range status.Convert(err).Details() {
		if refusal, ok := detail.(*pb.Refusal); ok {
			return refusal
		}
	}
	return nil
}

func linearizable(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "anabranch-linearizable", "true")
}

func read(ctx context.Context, events pb.EventsClient, stream string) (found []*pb.RecordedEvent) {
	frames := must(events.Read(ctx, &pb.ReadRequest{Target: &pb.ReadRequest_Stream{Stream: stream}}))
	for {
		frame, err := frames.Recv()
		if err == io.EOF {
			return found
		}
		found = append(found, must(frame, err).GetBatch().GetEvents()...)
	}
}

func appendAndRead(ctx context.Context, conn *grpc.ClientConn) {
	events := pb.NewEventsClient(conn)
	request := &pb.AppendRequest{
		Events:       []*pb.NewEvent{{Stream: "order-1", Id: newID(), Type: "Placed", Payload: []byte(`{"euros":19}`)}},
		Expectations: []*pb.Expectation{{Stream: "order-1", Expected: &pb.Expectation_NoStream_{}}},
	}
	appended := must(events.Append(ctx, request))
	fmt.Println("appended revision", appended.Revisions[0].LastRevision)

	request.Events = []*pb.NewEvent{{Stream: "order-1", Id: newID(), Type: "Paid"}}
	_, err := events.Append(ctx, request)
	if wrong := refusalOf(err).GetWrongRevisions(); wrong != nil {
		fmt.Println("refused at revision", wrong.Found[0].GetActual())
	}

	for _, event := range read(linearizable(ctx), events, "order-1") {
		fmt.Println("read", event.Type, string(event.Payload))
		request.Expectations[0].Expected = &pb.Expectation_Revision{Revision: event.Revision}
	}
	fmt.Println("appended revision", must(events.Append(ctx, request)).Revisions[0].LastRevision)
}

func operate(ctx context.Context, conn *grpc.ClientConn) {
	aggregates := pb.NewAggregatesClient(conn)
	definition := `{"category": "cart", "version": 1, "fields": {"items": "pn-counter"}}`
	defined := must(aggregates.Define(ctx, &pb.DefineRequest{Definition: []byte(definition)}))
	changed := must(aggregates.Operate(ctx, &pb.OperateRequest{Id: newID(), Operations: &pb.PrepareRequest{
		Stream:       "cart-1",
		Operations:   []string{`{"field": "items", "do": "increment", "by": 3}`},
		SessionToken: defined.SessionToken,
	}}))
	cart := must(aggregates.Get(ctx, &pb.GetAggregateRequest{Stream: "cart-1", SessionToken: changed.SessionToken}))
	fmt.Println("aggregate", string(cart.Value))
}

func consume(ctx context.Context, conn *grpc.ClientConn) {
	groups := pb.NewGroupsClient(conn)
	create := &pb.CreateGroupRequest{Group: "billing", Settings: &pb.GroupSettings{Category: "order"}}
	token := must(groups.Create(ctx, create)).SessionToken
	for number, left := uint64(1), 2; left > 0; number++ {
		fetch := &pb.FetchRequest{Group: "billing", Member: 1, Number: number, Credits: 10, SessionToken: token}
		for _, delivery := range must(groups.Fetch(ctx, fetch)).Deliveries {
			done := []*pb.Settlement{{Receipt: delivery.Receipt, Outcome: pb.Settlement_DONE}}
			token = must(groups.Settle(ctx, &pb.SettleRequest{Group: "billing", Settlements: done})).SessionToken
			fmt.Println("acknowledged", delivery.Event.Type)
			left--
		}
	}
	group := must(groups.Describe(ctx, &pb.DescribeGroupRequest{Group: "billing", SessionToken: token}))
	fmt.Println("lag", group.LagEvents)
}
