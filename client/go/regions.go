package anabranch

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	pb "anabranch.example/anabranch/anabranchv1"
)

// checkEvery is the time between two checks of the own region, and so the most that it is behind when a client returns.
const checkEvery = 2 * time.Second

// region has the nodes of one region. Calls go to the current node until it fails.
type region struct {
	name      string
	endpoints []string
	nodes     []*node
	current   atomic.Pointer[node]
	// named is the first region that one of the nodes has named. Only its nodes get writes.
	named atomic.Pointer[string]

	probing  sync.Mutex
	probedAt time.Time
	wasAlive bool
}

// check keeps a write from a node of another region. A node is asked before its first write, as it may be gone later.
func (r *region) check(ctx context.Context, n *node) *failure {
	if n.region.Load() == nil {
		var state pb.StatusResponse
		if f := n.invoke(ctx, pb.Cluster_Status_FullMethodName, &pb.StatusRequest{}, &state); f != nil {
			f.isUnsent = f.isUnsent || !f.isRefusal()
			return f
		}
		r.named.CompareAndSwap(nil, &state.Region)
		n.region.Store(&state.Region)
	}
	first, own := *r.named.Load(), *n.region.Load()
	if own == first {
		return nil
	}
	r.current.CompareAndSwap(n, after(r.nodes, n))
	problem := fmt.Sprintf("the endpoints lead to the regions %s and %s, so a retry could write twice; "+
		"name nodes of one region, and put the others into Config.Fallbacks", first, own)
	reason := &pb.Refusal_Invalid_{Invalid: &pb.Refusal_Invalid{Field: "endpoints", Problem: problem}}
	return &failure{code: codes.InvalidArgument, message: problem, refusal: &pb.Refusal{Reason: reason}}
}

// route says where calls begin: those that may move in present, and all others in own.
type route struct {
	own        *region
	present    atomic.Pointer[region]
	isChecking atomic.Bool
}

func newRoute(own *region) *route {
	r := &route{own: own}
	r.present.Store(own)
	return r
}

// leave lets calls begin in another region, unless they have left the failed one before.
func (r *route) leave(failed, to *region) {
	r.present.CompareAndSwap(failed, to)
}

func (r *route) isAway() bool {
	return r.present.Load() != r.own
}

// after returns the element that follows one in a ring.
func after[T comparable](ring []T, one T) T {
	return ring[(slices.Index(ring, one)+1)%len(ring)]
}

func (s *shared) addRegion(wanted Region) error {
	if len(wanted.Endpoints) == 0 {
		return fmt.Errorf("region %q has no endpoints", wanted.Name)
	}
	if s.regionNamed(wanted.Name) != nil {
		return fmt.Errorf("two regions have the name %q", wanted.Name)
	}
	r := &region{name: wanted.Name, endpoints: slices.Clone(wanted.Endpoints)}
	s.regions = append(s.regions, r)
	for _, endpoint := range r.endpoints {
		node, err := dial(endpoint, &s.config)
		if err != nil {
			return err
		}
		r.nodes = append(r.nodes, node)
	}
	r.current.Store(r.nodes[0])
	return nil
}

func (s *shared) regionNamed(name string) *region {
	for _, each := range s.regions {
		if each.name == name {
			return each
		}
	}
	return nil
}

// checkOwnRegion lets a client that has moved find out if it can return, without putting a call at risk.
func (c *Client) checkOwnRegion() {
	if !c.route.isAway() || !c.route.isChecking.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer c.route.isChecking.Store(false)
		if c.canReturn(c.open) {
			c.route.present.Store(c.route.own)
		}
	}()
}

func (c *Client) canReturn(ctx context.Context) bool {
	seen, err := c.tokens(ctx)
	if err != nil || !sleep(ctx, checkEvery) {
		return false
	}
	// Only a node that holds the session answers this.
	if _, err := c.combine(ctx, seen.joined, c.route.own); err != nil {
		return false
	}
	return isWriting(c.route.own.current.Load().leaderStatus(ctx, c.config.AttemptTimeout))
}
