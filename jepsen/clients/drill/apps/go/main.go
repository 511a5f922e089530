// The shop and the bank on the Go client.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"anabranch.example/anabranch"
)

var outputs = map[string]string{"billing": "invoice", "shipping": "parcel"}

type sale struct {
	ID     string `json:"id"`
	Amount int    `json:"amount"`
}

// booking is a transfer with the balances that it leaves.
type booking struct {
	request
	Balances [4]int `json:"balances"`
}

type app struct {
	client *anabranch.Client
	// visitor has a session of its own, which holds no order.
	visitor *anabranch.Client
}

func main() {
	var s settings
	must(json.Unmarshal([]byte(os.Args[1]), &s))
	ctx := context.Background()
	a := app{connect(s), connect(s)}
	go a.project(ctx, s.Model)
	for _, group := range s.Groups {
		go a.work(ctx, group)
	}
	serve(func(r request) answer { return a.answer(ctx, r) })
}

func connect(s settings) *anabranch.Client {
	ca, err := os.ReadFile(s.CA)
	must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	var regions []anabranch.Region
	for _, each := range s.Regions {
		regions = append(regions, anabranch.Region{Name: each.Name, Endpoints: []string{fmt.Sprint("https://127.0.0.1:", each.API)}})
	}
	client, err := anabranch.New(anabranch.Config{
		Region: regions[0].Name, Endpoints: regions[0].Endpoints, Fallbacks: regions[1:],
		TLS: &tls.Config{RootCAs: roots}, Login: anabranch.Password(s.User, s.Password),
	})
	must(err)
	return client
}

// handle returns the outcome of a call. It accepts an unknown outcome, ErrUnavailable, ErrWriteLost and also.
func (a app) handle(ctx context.Context, err, also error) string {
	if err == nil {
		return "done"
	}
	log.Print(err)
	if _, ok := errors.AsType[*anabranch.UnknownError](err); ok {
		return "unknown"
	}
	if errors.Is(err, anabranch.ErrWriteLost) {
		a.giveUp(ctx, nil)
	} else if !errors.Is(err, anabranch.ErrUnavailable) && !errors.Is(err, also) {
		must(err)
	}
	return "refused"
}

// giveUp returns nil if no region answers.
func (a app) giveUp(ctx context.Context, cursor []byte) *anabranch.GivenUp {
	rest, err := a.client.GiveUp(ctx, cursor, nil)
	if !errors.Is(err, anabranch.ErrUnavailable) {
		must(err)
	}
	return rest
}

func (a app) answer(ctx context.Context, r request) answer {
	var region string
	var err error
	switch r.Do {
	case "order":
		region, err = a.order(ctx, r)
	case "transfer":
		err = a.transfer(ctx, r)
	default:
		err = a.browse(ctx)
	}
	return answer{r.ID, a.handle(ctx, err, anabranch.ErrConflict), region}
}

func (a app) order(ctx context.Context, r request) (string, error) {
	placed := anabranch.NewEvent{Stream: "goorder-" + r.ID, Type: "Placed", Data: sale{r.ID, r.Amount}}
	appended, err := a.client.Append(ctx, []anabranch.NewEvent{placed}, nil)
	if err != nil {
		return "", err
	}
	return appended.Region, nil
}

func (a app) transfer(ctx context.Context, r request) error {
	decide := func(history []anabranch.Event) ([]anabranch.NewEvent, error) {
		booked := booking{Balances: [4]int{1000, 1000, 1000, 1000}}
		for _, each := range history {
			// A recovered transfer was decided on other balances, so it does not count.
			if _, isRecovered := each.Metadata["recovered-from"]; !isRecovered {
				must(each.Decode(&booked))
			}
		}
		booked.request = r
		booked.Balances[r.From] -= r.Amount
		booked.Balances[r.To] += r.Amount
		notice := anabranch.NewEvent{Stream: "goledgernotice-1", Type: "Noticed", Data: sale{r.ID, r.Amount}}
		return []anabranch.NewEvent{
			{Stream: "goledger-1", Type: "Transferred", Data: booked},
			notice.ScheduleAfter(r.ID, time.Duration(r.Amount)*time.Second),
		}, nil
	}
	options := &anabranch.UpdateOptions{Append: anabranch.AppendOptions{ExpectElsewhere: true}}
	_, err := a.client.Update(ctx, anabranch.Stream("goledger-1"), decide, options)
	return err
}

func (a app) browse(ctx context.Context) error {
	products, _, err := a.visitor.ReadWithCursor(ctx, anabranch.Stream("product-1"), nil)
	if err == nil && len(products) == 0 {
		return errors.New("the product is missing")
	}
	return err
}

func (a app) work(ctx context.Context, group string) {
	issue := func(ctx context.Context, delivery anabranch.Delivery) error {
		var placed sale
		must(delivery.Event.Decode(&placed))
		issued := anabranch.NewEvent{Stream: "go" + outputs[group] + "-" + placed.ID, Type: "Issued", Data: placed}
		_, err := a.client.Append(ctx, []anabranch.NewEvent{issued}, &anabranch.AppendOptions{Done: &delivery})
		a.handle(ctx, err, anabranch.ErrGroup)
		return err
	}
	for {
		err := a.client.CreateGroup(ctx, "go"+group, anabranch.Category("goorder"), &anabranch.GroupOptions{Types: []string{"Placed"}})
		if err == nil {
			err = a.client.Consume(ctx, "go"+group, issue, nil)
		}
		a.handle(ctx, err, nil)
		time.Sleep(500 * time.Millisecond)
	}
}

func (a app) project(ctx context.Context, file string) {
	model := loadModel(file)
	for {
		err := a.follow(ctx, model, file)
		if !errors.Is(err, anabranch.ErrWriteLost) {
			log.Fatal(err)
		}
		log.Print(err)
		if rest := a.giveUp(ctx, model.Cursor); rest != nil {
			for _, lost := range rest.Lost {
				model.Rows = slices.DeleteFunc(model.Rows, func(each row) bool { return lost.Contains(each.Dot) })
			}
			model.save(file, rest.Cursor)
		}
	}
}

func (a app) follow(ctx context.Context, model *readModel, file string) error {
	for batch, err := range a.client.Follow(ctx, anabranch.Category("goorder"), &anabranch.FollowOptions{After: model.Cursor}) {
		if err != nil {
			return err
		}
		for _, each := range batch.Events {
			added := row{Dot: each.Dot}
			must(each.Decode(&added.sale))
			model.Rows = append(model.Rows, added)
		}
		model.save(file, batch.Cursor)
	}
	return errors.New("the subscription has ended")
}
