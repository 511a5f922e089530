package anabranch

import (
	"testing"

	pb "anabranch.example/anabranch/anabranchv1"
)

func TestBadEventsIncludeThoseOfOrderedFields(t *testing.T) {
	ordered := &pb.OrderedCounts{TentativeBadEvents: 1}
	for _, wire := range []*pb.Aggregate{{BadEvents: 1}, {Ordered: ordered}, {BadEvents: 1, Ordered: ordered}} {
		if got := aggregateOf(wire, nil).BadEvents; got != 1 {
			t.Errorf("%v: got %d", wire, got)
		}
	}
}
