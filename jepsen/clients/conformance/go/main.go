// The adapter of the Go client for the conformance suite (docs/reference/conformance-suite.md).
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"anabranch.example/anabranch"
)

type object = map[string]any

type step struct {
	Do      string
	Args    []json.RawMessage
	Options options
}

// options has the options of all steps.
type options struct {
	Timeout         seconds
	AttemptTimeout  seconds  `json:"attempt_timeout"`
	RegionPatience  *seconds `json:"region_patience"`
	FallbackRegions []struct {
		Region    string
		Endpoints []string
	} `json:"fallback_regions"`
	Session        bool
	TLS            *struct{ CA, Cert, Key string }
	User, Password string
	TokenFile      string `json:"token_file"`
	Routes         any

	Data      json.RawMessage
	Size      int
	ID        string
	Tags      []string
	Expect    map[string]any
	Condition *struct {
		Query query
		After bool
	}
	Timer *struct {
		ID    string
		After seconds
	}
	CancelTimer     string `json:"cancel_timer"`
	Regions         uint32
	RegionsWithin   seconds `json:"regions_within"`
	FirstSentAgo    seconds `json:"first_sent_ago"`
	ExpectElsewhere bool    `json:"expect_elsewhere"`
	RetryElsewhere  bool    `json:"retry_elsewhere"`
	FailFast        bool    `json:"fail_fast"`
	OwnRightsOnly   bool    `json:"own_rights_only"`

	Stream, Category *string
	Query            *query
	Types            []string
	FromRevision     *uint64 `json:"from_revision"`
	Backwards        bool
	Limit            uint64
	Upcast           bool
	PayloadsRequired *bool `json:"payloads_required"`
	Order            string
	WithHealth       bool `json:"with_health"`
	Resume, Missing  bool

	Regional bool
	Home     string
	FailOnce string `json:"fail_once"`
	Force    bool
	Select   []string
	Top      uint32
}

type seconds float64

func (s seconds) duration() time.Duration { return time.Duration(float64(s) * float64(time.Second)) }

type query struct {
	Category string
	Items    []anabranch.QueryItem
}

func (q query) selection() anabranch.Selection {
	return anabranch.Category(q.Category).Matching(q.Items...)
}

func (o options) selection() anabranch.Selection {
	switch {
	case o.Query != nil:
		return o.Query.selection()
	case o.Stream != nil:
		return anabranch.Stream(*o.Stream)
	case o.Category != nil:
		return anabranch.Category(*o.Category)
	}
	return anabranch.AllStreams()
}

// arg returns an argument of a step.
func arg[T any](s step, at int) (value T) {
	decoder := json.NewDecoder(bytes.NewReader(s.Args[at]))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		log.Fatalf("argument %d of %s: %v", at, s.Do, err)
	}
	return value
}

// adapter has all that is kept between steps.
type adapter struct {
	client *anabranch.Client
	// ctx ends with the client.
	ctx    context.Context
	cancel context.CancelFunc

	key        *anabranch.RetryKey
	keyStream  string
	cursor     []byte
	remembered []anabranch.Event
	following  *subscription
	nextWatch  func() (anabranch.Aggregate, error, bool)
	consumer   *consumer
	decided    func() error
	shop       *shop
}

var steps = map[string]func(*adapter, step) (any, error){
	"connect": (*adapter).connect, "in_region": (*adapter).inRegion, "with_session": (*adapter).withSession,

	"append": (*adapter).append, "retry": (*adapter).retry, "flood": (*adapter).flood, "sell": (*adapter).sell,
	"deciding": (*adapter).deciding, "decided": func(a *adapter, _ step) (any, error) { return nil, a.decided() },

	"read": (*adapter).read, "data": (*adapter).data, "remember": (*adapter).remember, "resume": (*adapter).resume,
	"give_up": (*adapter).giveUp, "follow": (*adapter).follow, "take": (*adapter).take, "next": (*adapter).next,
	"save": (*adapter).save, "savepoint": (*adapter).savepoint,

	"create_group": (*adapter).createGroup, "consume": (*adapter).consume, "handled": (*adapter).handled,
	"consumed": (*adapter).consumed,

	"define": (*adapter).define, "operate": (*adapter).operate, "aggregate": (*adapter).aggregate,
	"query": (*adapter).query, "watch": (*adapter).watch, "watched": (*adapter).watched,

	"shop.open": (*adapter).openShop, "shop.add": (*adapter).addToCart, "shop.order": (*adapter).order,
	"shop.report": (*adapter).report,
}

func (a *adapter) perform(s step) object {
	do, ok := steps[s.Do]
	if !ok {
		return failure(fmt.Errorf("the adapter has no step %s", s.Do))
	}
	value, err := do(a, s)
	if err != nil {
		return failure(err)
	}
	return object{"value": value}
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	input.UseNumber()
	input.DisallowUnknownFields()
	var a adapter
	for {
		var s step
		if err := input.Decode(&s); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		if err := output.Encode(a.perform(s)); err != nil {
			log.Fatal(err)
		}
	}
}
