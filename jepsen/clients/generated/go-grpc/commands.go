package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	pb "example.com/shop/anabranchv1"
)

// obey answers the commands of ../check.py.
func obey(ctx context.Context) {
	clients := map[string]pb.EventsClient{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		command, address, stream, how := words[0], words[1], words[2], words[3]
		if clients[address] == nil {
			clients[address] = pb.NewEventsClient(connect(address))
		}
		switch events := clients[address]; {
		case command == "append":
			fmt.Println(outcome(ctx, events, stream, how == "id"))
		case how == "linearizable":
			fmt.Println(len(read(linearizable(ctx), events, stream)))
		default:
			fmt.Println(len(read(ctx, events, stream)))
		}
	}
}

func outcome(ctx context.Context, events pb.EventsClient, stream string, hasID bool) string {
	event := &pb.NewEvent{Stream: stream, Type: "Noted"}
	if hasID {
		event.Id = newID()
	}
	appended, err := events.Append(ctx, &pb.AppendRequest{Events: []*pb.NewEvent{event}})
	if refusalOf(err).GetUnknown() != nil {
		return "unknown"
	}
	if must(appended, err).Repeated {
		return "repeated"
	}
	return "written"
}
