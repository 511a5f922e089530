// Uses KurrentDB's Go client as an application does. The argument is a connection string.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"time"

	"github.com/google/uuid"
	kdb "github.com/kurrent-io/KurrentDB-Client-Go/kurrentdb"
)

const group = "billing"

// A tour panics at its first failure. Its context ends every wait.
type tour struct {
	ctx    context.Context
	client *kdb.Client
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	t := tour{ctx, must(kdb.NewClient(must(kdb.ParseConnectionString(os.Args[1]))))}
	t.appendAndRead()
	t.catchUp()
	t.acknowledgeAndPark()
	t.resolveLinks()
	t.delete()
}

func (t tour) appendAndRead() {
	expect(uint64(0), must(t.append("order-1", kdb.NoStream{}, "Placed")).NextExpectedVersion)
	expect(uint64(1), must(t.append("order-1", kdb.Revision(0), "Paid")).NextExpectedVersion)
	expect(kdb.ErrorCodeWrongExpectedVersion, refusal(t.append("order-1", kdb.Revision(0), "Lost")))
	expect(kdb.ErrorCodeWrongExpectedVersion, refusal(t.append("order-1", kdb.NoStream{}, "Lost")))
	expect([]string{"0@order-1 Placed {}", "1@order-1 Paid {}"}, must(t.read("order-1")))
	fmt.Println("appends and reads")
}

func (t tour) catchUp() {
	must(t.append("cart-1", kdb.NoStream{}, "Old"))
	subscription := t.subscribe("cart-1")
	expect("0@cart-1 Old {}", show(next(subscription)))
	must(t.append("cart-1", kdb.Revision(0), "Live"))
	expect("1@cart-1 Live {}", show(next(subscription)))
	fmt.Println("a catch-up subscription")
}

func (t tour) acknowledgeAndPark() {
	must(t.append("invoice-1", kdb.NoStream{}, "Good"))
	must(t.append("invoice-1", kdb.Revision(0), "Bad"))
	subscription := t.join("invoice-1")
	check(subscription.Ack(expectNext("0@invoice-1 Good {}", subscription)))
	check(subscription.Nack("it is bad", kdb.NackActionPark, expectNext("1@invoice-1 Bad {}", subscription)))
	t.await("invoice-1", func(stats *kdb.PersistentSubscriptionStats) bool { return stats.ParkedMessagesCount == 1 })
	check(t.client.ReplayParkedMessages(t.ctx, "invoice-1", group, kdb.ReplayParkedMessagesOptions{}))
	check(subscription.Ack(expectNext("1@invoice-1 Bad {}", subscription)))
	must(t.append("invoice-1", kdb.Revision(1), "Last"))
	check(subscription.Ack(expectNext("2@invoice-1 Last {}", subscription)))
	t.await("invoice-1", func(stats *kdb.PersistentSubscriptionStats) bool {
		return stats.LastCheckpointedEventRevision != nil && *stats.LastCheckpointedEventRevision == 2
	})
	fmt.Println("a persistent subscription")
}

func (t tour) resolveLinks() {
	link := kdb.EventData{EventID: uuid.New(), EventType: "$>", Data: []byte("0@order-1")}
	must(t.client.AppendToStream(t.ctx, "customer-1", kdb.AppendToStreamOptions{}, link))
	const target = "0@order-1 Placed {}"
	expect([]string{target}, must(t.read("$ce-customer")))
	expect(target, show(next(t.subscribe("$ce-customer"))))
	subscription := t.join("$ce-customer")
	check(subscription.Ack(expectNext(target, subscription)))
	t.await("$ce-customer", func(stats *kdb.PersistentSubscriptionStats) bool {
		return stats.LastCheckpointedEventRevision != nil
	})
	fmt.Println("links in $ce-")
}

func (t tour) delete() {
	must(t.append("draft-1", kdb.NoStream{}, "Written"))
	must(t.client.DeleteStream(t.ctx, "draft-1", kdb.DeleteStreamOptions{StreamState: kdb.Revision(0)}))
	expect(kdb.ErrorCodeResourceNotFound, refusal(t.read("draft-1")))
	must(t.append("draft-1", kdb.NoStream{}, "Rewritten"))
	expect([]string{"1@draft-1 Rewritten {}"}, must(t.read("draft-1")))
	must(t.client.TombstoneStream(t.ctx, "draft-1", kdb.TombstoneStreamOptions{}))
	expect(kdb.ErrorCodeStreamDeleted, refusal(t.append("draft-1", kdb.Any{}, "Lost")))
	fmt.Println("deletions")
}

func (t tour) append(stream string, expected kdb.StreamState, eventType string) (*kdb.WriteResult, error) {
	event := kdb.EventData{EventID: uuid.New(), EventType: eventType, ContentType: kdb.ContentTypeJson, Data: []byte("{}")}
	return t.client.AppendToStream(t.ctx, stream, kdb.AppendToStreamOptions{StreamState: expected}, event)
}

func (t tour) read(stream string) ([]string, error) {
	reader := must(t.client.ReadStream(t.ctx, stream, kdb.ReadStreamOptions{From: kdb.Start{}, ResolveLinkTos: true}, 100))
	defer reader.Close()
	var events []string
	for {
		event, err := reader.Recv()
		if errors.Is(err, io.EOF) {
			return events, nil
		}
		if err != nil {
			return nil, err
		}
		events = append(events, show(event))
	}
}

func (t tour) subscribe(stream string) *kdb.Subscription {
	return must(t.client.SubscribeToStream(t.ctx, stream, kdb.SubscribeToStreamOptions{From: kdb.Start{}, ResolveLinkTos: true}))
}

// join creates a persistent subscription, and connects to it.
func (t tour) join(stream string) *kdb.PersistentSubscription {
	settings := kdb.SubscriptionSettingsDefault()
	settings.ResolveLinkTos = true
	options := kdb.PersistentStreamSubscriptionOptions{Settings: &settings, StartFrom: kdb.Start{}}
	check(t.client.CreatePersistentSubscription(t.ctx, stream, group, options))
	return must(t.client.SubscribeToPersistentSubscription(t.ctx, stream, group, kdb.SubscribeToPersistentSubscriptionOptions{}))
}

// await waits for a state of the persistent subscription to a stream.
func (t tour) await(stream string, happened func(*kdb.PersistentSubscriptionStats) bool) {
	for !happened(must(t.client.GetPersistentSubscriptionInfo(t.ctx, stream, group, kdb.GetPersistentSubscriptionOptions{})).Stats) {
		time.Sleep(100 * time.Millisecond)
	}
}

func next(subscription *kdb.Subscription) *kdb.ResolvedEvent {
	for {
		message := subscription.Recv()
		if message.SubscriptionDropped != nil {
			panic(message.SubscriptionDropped.Error)
		}
		if message.EventAppeared != nil {
			return message.EventAppeared
		}
	}
}

func expectNext(expected string, subscription *kdb.PersistentSubscription) *kdb.ResolvedEvent {
	message := subscription.Recv()
	if message.SubscriptionDropped != nil {
		panic(message.SubscriptionDropped.Error)
	}
	expect(expected, show(message.EventAppeared.Event))
	return message.EventAppeared.Event
}

func show(resolved *kdb.ResolvedEvent) string {
	event := resolved.Event
	return fmt.Sprintf("%d@%s %s %s", event.EventNumber, event.StreamID, event.EventType, event.Data)
}

func refusal[T any](answer T, err error) kdb.ErrorCode {
	var refused *kdb.Error
	if !errors.As(err, &refused) {
		panic(fmt.Sprintf("expected a refusal, got %v, %v", answer, err))
	}
	return refused.Code()
}

func expect[T any](expected, found T) {
	if !reflect.DeepEqual(expected, found) {
		panic(fmt.Sprintf("expected %v, got %v", expected, found))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
