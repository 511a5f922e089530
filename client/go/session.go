package anabranch

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Most tokens in one request, and the bytes that a node accepts. Tokens grow with the regions and shards.
const (
	tokensMax     = 16
	tokenBytesMax = 16 << 10
)

// session is everything that a client has written and seen.
//
// Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of its
// request, and replaces them. So a session holds one token for each call that ran at the same time.
type session struct {
	mu      sync.Mutex
	present *tokens
	// appends has the append that was added last, by its origin.
	appends map[Origin]appendToken
	// combining is a lock that a waiter can give up on.
	combining chan struct{}
}

// tokens is one version of a session. It never changes. A later one covers it, except for what was given up.
type tokens struct {
	list     []string
	joined   []byte
	version  uint64
	gaveUpAt time.Time
}

// appendToken covers the tokens of its request, and the events of its origin up to seq.
type appendToken struct {
	token   string
	version uint64
	seq     uint64
}

func (t appendToken) covers(other appendToken) bool {
	return t.version >= other.version && t.seq >= other.seq
}

func newTokens(list []string) *tokens {
	return &tokens{list: list, joined: []byte(strings.Join(list, ""))}
}

// perRequest returns the number of these tokens that fit in one request.
func (t *tokens) perRequest() int {
	longest := 1
	for _, each := range t.list {
		longest = max(longest, len(each))
	}
	return max(2, min(tokensMax, tokenBytesMax/longest))
}

func (t *tokens) gaveUpSince(moment time.Time) bool {
	return !t.gaveUpAt.Before(moment)
}

func newSession(token []byte) *session {
	s := &session{present: &tokens{}, appends: map[Origin]appendToken{}, combining: make(chan struct{}, 1)}
	s.add(token, nil)
	return s
}

func (s *session) snapshot() *tokens {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.present
}

// add adds the token of an answer, and removes the tokens that it covers.
func (s *session) add(token []byte, covered []string) {
	if len(token) > 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.replace(covered, string(token))
	}
}

// addAppend does as add, for a token that covers only sent, and the events of one origin up to a dot.
func (s *session) addAppend(token []byte, sent *tokens, dot Dot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	added := appendToken{string(token), sent.version, dot.Seq}
	old := s.appends[dot.Origin]
	if old.covers(added) && slices.Contains(s.present.list, old.token) {
		return
	}
	covered := sent.list
	if added.covers(old) {
		covered = append(slices.Clip(covered), old.token)
	}
	s.appends[dot.Origin] = added
	s.replace(covered, added.token)
}

// giveUp replaces tokens by one that may cover less.
func (s *session) giveUp(old []string, token []byte, hasLost bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replace(old, string(token))
	if hasLost {
		s.present.gaveUpAt = time.Now()
	}
}

// replace makes the next version. The caller holds the lock.
func (s *session) replace(old []string, token string) {
	list := slices.DeleteFunc(slices.Clone(s.present.list), func(each string) bool {
		return each == token || slices.Contains(old, each)
	})
	if token != "" {
		list = append(list, token)
	}
	next := newTokens(list)
	next.version, next.gaveUpAt = s.present.version+1, s.present.gaveUpAt
	s.present = next
}

// tokens returns the session for a request. If it has too many tokens, a node makes one out of several.
func (c *Client) tokens(ctx context.Context) (*tokens, error) {
	s := c.session
	if t := s.snapshot(); len(t.list) <= t.perRequest() {
		return t, nil
	}
	select {
	case s.combining <- struct{}{}:
		defer func() { <-s.combining }()
	case <-ctx.Done():
		return nil, unavailable("wait for the session").endedBy(ctx)
	}
	for {
		t := s.snapshot()
		if len(t.list) <= t.perRequest() {
			return t, nil
		}
		some := newTokens(t.list[:t.perRequest()])
		combined, err := c.combine(ctx, some.joined, nil)
		if err != nil {
			return nil, err
		}
		s.add(combined, some.list)
	}
}

// combine returns one token that covers several. A subscription at the end answers with one at once.
func (c *Client) combine(ctx context.Context, joined []byte, only *region) (combined []byte, err error) {
	request := &pb.ReadRequest{Target: &pb.ReadRequest_All_{}, From: &pb.ReadRequest_End_{}, Follow: true}
	a := c.begin(only)
	a.client = &Client{shared: c.shared, route: c.route, session: newSession(joined), isSide: c.isSide}
	f := readFeed(a, request, func(frame *pb.ReadResponse) bool {
		combined = frame.SessionToken
		return len(combined) == 0
	})
	f.isEndless = true
	err = f.run(ctx)
	return combined, err
}
