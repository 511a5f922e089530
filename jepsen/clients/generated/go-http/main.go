// Command go-http uses a client that OpenAPI Generator has generated. ../check.py runs it.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	api "example.com/shop/anabranchhttp"
)

func main() {
	ctx, store := connect()
	cursor := appendAndRead(ctx, store)
	poll(ctx, store, cursor)
	operate(ctx, store)
	consume(ctx, store)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func answer[T any](value T, _ *http.Response, err error) T {
	if failure, ok := errors.AsType[*api.GenericOpenAPIError](err); ok {
		panic(fmt.Sprintf("%v: %s", err, failure.Body()))
	}
	return must(value, err)
}

func connect() (context.Context, *api.DefaultAPIService) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("CA"))))
	config := api.NewConfiguration()
	config.Servers[0].URL = "https://" + os.Getenv("ADDRESS")
	config.HTTPClient = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	login := api.BasicAuth{UserName: "admin", Password: os.Getenv("PASSWORD")}
	return context.WithValue(context.Background(), api.ContextBasicAuth, login), api.NewAPIClient(config).DefaultAPI
}

func appendAndRead(ctx context.Context, store *api.DefaultAPIService) (cursor string) {
	placed := api.Append{
		Events:           []api.EventToAppend{{Type: "Placed", Data: map[string]int{"euros": 19}}},
		ExpectedRevision: &api.ExpectedRevision{String: new("no_stream")},
	}
	appended := answer(store.Append(ctx, "order-1").Append(placed).IdempotencyKey(rand.Text()).Execute())
	fmt.Println("appended revision", appended.GetRevision())

	_, _, err := store.Append(ctx, "order-1").Append(placed).IdempotencyKey(rand.Text()).Execute()
	if failure, ok := errors.AsType[*api.GenericOpenAPIError](err); ok {
		if refusal := failure.Model().(api.Error); refusal.Error == "wrong_revision" {
			fmt.Println("refused at revision", *refusal.Revision.Get())
		}
	}

	page := answer(store.ReadStream(ctx, "order-1").AnabranchLinearizable(true).Execute())
	for _, event := range page.Events {
		fmt.Println("read", event.Type, string(must(json.Marshal(event.Data))))
	}
	return page.GetCursor()
}

func poll(ctx context.Context, store *api.DefaultAPIService, cursor string) {
	appended := make(chan *api.Appended)
	time.AfterFunc(500*time.Millisecond, func() {
		appended <- answer(store.Append(ctx, "order-1").Append(api.Append{
			Events:           []api.EventToAppend{{Type: "Paid", DataHex: new("00ff")}},
			ExpectedRevision: &api.ExpectedRevision{Int64: new(int64(0))},
		}).Execute())
	})
	page := answer(store.ReadStream(ctx, "order-1").Cursor(cursor).PollMs(30_000).Execute())
	fmt.Println("appended revision", (<-appended).GetRevision())
	for _, event := range page.Events {
		fmt.Println("polled", event.Type, event.GetDataHex())
	}
}

func operate(ctx context.Context, store *api.DefaultAPIService) {
	definition := api.Definition{Category: "cart", Version: new(int64(1)), Fields: map[string]any{"items": "pn-counter"}}
	defined := answer(store.Define(ctx).Definition(definition).Execute())
	operations := api.Operations{Operations: []api.Operation{{Field: "items", Do: "increment", By: 3}}}
	changed := answer(store.ChangeAggregate(ctx, "cart-1").Operations(operations).
		SessionToken(defined.SessionToken).WaitMs(30_000).Execute())
	cart := answer(store.GetAggregate(ctx, "cart-1").SessionToken(changed.SessionToken).WaitMs(30_000).Execute())
	fmt.Println("aggregate", string(must(json.Marshal(cart.Value))))
}

func consume(ctx context.Context, store *api.DefaultAPIService) {
	settings := api.GroupSettings{Category: new("order")}
	token := answer(store.CreateGroup(ctx, "billing").GroupSettings(settings).Execute()).SessionToken
	for left := 2; left > 0; {
		fetched := answer(store.Fetch(ctx, "billing").Fetch(api.Fetch{Member: "worker-1"}).SessionToken(token).Execute())
		for _, delivery := range fetched.Deliveries {
			done := api.Ack{Receipts: []string{delivery.Receipt}}
			token = answer(store.Acknowledge(ctx, "billing").Ack(done).Execute()).SessionToken
			fmt.Println("acknowledged", delivery.Event.Type)
			left--
		}
	}
	fmt.Println("lag", answer(store.DescribeGroup(ctx, "billing").SessionToken(token).Execute()).LagEvents)
}
