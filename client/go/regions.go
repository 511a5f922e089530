package anabranch

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// checkEvery is the time between two checks of the own region, and so the most that it is behind when a client returns.
const checkEvery = 2 * time.Second

// region has the nodes of one region. Calls go to the current node until it fails.
type region struct {
	name      string
	endpoints []string
	nodes     []*node
	current   atomic.Pointer[node]

	probing  sync.Mutex
	probedAt time.Time
	wasAlive bool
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
