package anabranch

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "anabranch.example/anabranch/anabranchv1"
)

const (
	// quietMin is the least wait before a probe. It exceeds the interval of heartbeats, so subscriptions cause none.
	quietMin = 1200 * time.Millisecond
	// probeMin is the least time that a probe has.
	probeMin = time.Second
	// linksEvery is the least time between two questions of a subscription, and the longest wait for an answer.
	linksEvery = time.Second
	// linkDownWithin is the time after which a region has noticed that another one is silent.
	linkDownWithin = 8 * time.Second
)

// watch calls onSilence if no node of the region answers before stop is called. That takes about RegionPatience.
func (s *shared) watch(r *region, onSilence func()) (stop func()) {
	quiet := max(s.config.RegionPatience/5*2, quietMin)
	ctx, cancel := context.WithCancel(context.Background())
	timer := time.AfterFunc(quiet, func() {
		for s.isAlive(r) {
			if !sleep(ctx, quiet) {
				return
			}
		}
		if ctx.Err() == nil {
			onSilence()
		}
	})
	return func() {
		timer.Stop()
		cancel()
	}
}

// isAlive reports whether any node of the region answers. Concurrent callers share one probe.
func (s *shared) isAlive(r *region) bool {
	asked := time.Now()
	r.probing.Lock()
	defer r.probing.Unlock()
	if r.probedAt.Before(asked) {
		r.wasAlive = r.probe(s.open, max(s.config.RegionPatience/2, probeMin))
		r.probedAt = time.Now()
	}
	return r.wasAlive
}

func (r *region) probe(ctx context.Context, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	results := make(chan codes.Code, len(r.nodes))
	for _, node := range r.nodes {
		go func() {
			// This call needs no disk, so a busy node answers it too.
			results <- status.Code(node.conn.Invoke(ctx, "/grpc.health.v1.Health/Check", &emptypb.Empty{}, &emptypb.Empty{}))
		}()
	}
	for range r.nodes {
		if code := <-results; code != codes.Unavailable && code != codes.DeadlineExceeded {
			return true
		}
	}
	return false
}

// leaderStatus returns the state of the node's region as its leader sees it, or nil if no leader answers.
func (n *node) leaderStatus(ctx context.Context, within time.Duration) *pb.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	cluster := pb.NewClusterClient(n.conn)
	state, err := cluster.Status(ctx, &pb.StatusRequest{})
	if err == nil && state.Leader != 0 && state.Leader != state.Node {
		// A call that names the region is forwarded to its leader.
		state, err = cluster.Status(metadata.AppendToOutgoingContext(ctx, "anabranch-region", state.Region), &pb.StatusRequest{})
	}
	if err != nil || state.Leader != state.Node {
		return nil
	}
	return state
}

// links is what a subscription knows about the links of its region. If they are unknown, problem says why.
type links struct {
	cutOffFrom []string
	problem    error
	due        time.Time
}

func (l *links) refresh(ctx context.Context, n *node) {
	if time.Now().Before(l.due) {
		return
	}
	state := n.leaderStatus(ctx, linksEvery)
	*l = links{due: time.Now().Add(linksEvery)}
	if state == nil {
		l.problem = unavailable("the region's leader does not answer")
	}
	for _, each := range state.GetRegions() {
		if each.Link == "down" {
			l.cutOffFrom = append(l.cutOffFrom, each.Region)
		}
	}
	slices.Sort(l.cutOffFrom)
}

// isWriting reports whether a region accepts appends and follows the global order.
func isWriting(state *pb.StatusResponse) bool {
	return slices.ContainsFunc(state.GetRegions(), func(each *pb.RegionStatus) bool {
		return each.Region == state.Region && each.Part == "member" && !each.Held
	})
}

// mayWaitForAnother reports whether a region works, and another one may be why a call has been failing for so long.
func mayWaitForAnother(state *pb.StatusResponse, failing time.Duration) bool {
	lacksLink := slices.ContainsFunc(state.GetRegions(), func(each *pb.RegionStatus) bool {
		return each.Region != state.Region && each.Part != "sealed" && each.Link != "direct"
	})
	// A disk that hangs shows in no status, so a region with all its links is not excused for ever.
	return isWriting(state) && (lacksLink || failing < linkDownWithin)
}
