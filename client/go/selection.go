package anabranch

import (
	"slices"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Selection is the set of events that a read returns, or that a condition checks.
// Make one with [Stream], [Category] or [AllStreams]. The zero value is refused.
type Selection struct {
	scope scope
	name  string
	items []QueryItem
}

type scope int

const (
	scopeStream scope = iota
	scopeCategory
	scopeAll
)

// QueryItem matches the events that have one of Types and all of Tags. Without Types, any type matches.
type QueryItem struct {
	Types []string
	Tags  []string
}

// Stream selects the events of one stream.
func Stream(name string) Selection { return Selection{scope: scopeStream, name: name} }

// Category selects the streams of a category. The category of a stream is its name up to the first "-".
func Category(name string) Selection { return Selection{scope: scopeCategory, name: name} }

// AllStreams selects all events.
func AllStreams() Selection { return Selection{scope: scopeAll} }

// Matching returns a query: the selected events that match at least one of the items. It replaces earlier items.
// Without items, all events match.
func (s Selection) Matching(items ...QueryItem) Selection {
	s.items = slices.Clone(items)
	return s
}

func (s Selection) isStream() bool { return s.scope == scopeStream && len(s.items) == 0 }

func (s Selection) check() error {
	if s.scope != scopeAll && s.name == "" {
		return invalid("the selection names no stream and no category")
	}
	return nil
}

func (s Selection) query() *pb.Query {
	query := &pb.Query{}
	for _, item := range s.items {
		query.Items = append(query.Items, &pb.Query_Item{Types: slices.Clone(item.Types), Tags: slices.Clone(item.Tags)})
	}
	switch s.scope {
	case scopeStream:
		query.Within = &pb.Query_Stream{Stream: s.name}
	case scopeCategory:
		query.Within = &pb.Query_Category{Category: s.name}
	}
	return query
}

func (s Selection) readRequest() *pb.ReadRequest {
	switch {
	case len(s.items) > 0:
		return &pb.ReadRequest{Target: &pb.ReadRequest_Query{Query: s.query()}}
	case s.scope == scopeStream:
		return &pb.ReadRequest{Target: &pb.ReadRequest_Stream{Stream: s.name}}
	case s.scope == scopeCategory:
		return &pb.ReadRequest{Target: &pb.ReadRequest_Category{Category: s.name}}
	}
	return &pb.ReadRequest{Target: &pb.ReadRequest_All_{}}
}
