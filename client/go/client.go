// Package anabranch is the client of Anabranch, an active-active multi-region event store.
//
// A [Client] retries failed calls, moves between nodes and regions, and keeps a session, so that it always reads its
// own writes. The error of a write says if it took effect: see [RefusedError], [UnknownError] and [RegionsShortError].
//
// Every options parameter may be nil. For administration, use the stubs in package anabranchv1 with [Client.Conn].
package anabranch

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
)

// Config has the settings of a [Client]. Only Endpoints is required.
type Config struct {
	// Endpoints are nodes of the client's own region, such as "http://127.0.0.1:7101".
	Endpoints []string
	// Region is the name of that region.
	Region string
	// Fallbacks are the regions that calls move to, in this order, if the own region fails.
	// Calls return when the own region is healthy.
	Fallbacks []Region

	// TLS applies to https endpoints. Nil means that the system's CAs are trusted.
	TLS *tls.Config
	// Login is sent with each call. It needs https endpoints.
	Login Login

	// Timeout is the time after which a call begins no new attempt. The default is 10 s.
	// The call's context can end it earlier.
	Timeout time.Duration
	// AttemptTimeout is the time that a node has to answer. The default is 4 s.
	AttemptTimeout time.Duration
	// RegionPatience is the time that a region may fail before calls leave it. The default is 3 s.
	// They leave at once if no node accepts a connection.
	RegionPatience time.Duration
}

// Region is a fallback region and its nodes.
type Region struct {
	Name      string
	Endpoints []string
}

// Client is a connection to a region and its fallback regions, with one session.
// It is safe for concurrent use, so share one in your process.
type Client struct {
	*shared
	route   *route
	session *session
	// isSide is true if other sessions share the route.
	isSide bool
}

// shared is the state that the clients from WithSession and InRegion have in common.
type shared struct {
	config    Config
	regions   []*region
	producers producers
	// open ends with Close, and so ends all background work.
	open  context.Context
	close context.CancelFunc
}

// New returns a client. It connects with the first call, so an error means that config is not valid.
func New(config Config) (*Client, error) {
	if min(config.Timeout, config.AttemptTimeout, config.RegionPatience) < 0 {
		return nil, errors.New("anabranch: a time limit is negative")
	}
	config.Timeout = cmp.Or(config.Timeout, 10*time.Second)
	config.AttemptTimeout = cmp.Or(config.AttemptTimeout, 4*time.Second)
	config.RegionPatience = cmp.Or(config.RegionPatience, 3*time.Second)

	c := &Client{shared: &shared{config: config}, session: newSession(nil)}
	c.open, c.close = context.WithCancel(context.Background())
	for _, each := range append([]Region{{config.Region, config.Endpoints}}, config.Fallbacks...) {
		if err := c.addRegion(each); err != nil {
			return nil, errors.Join(fmt.Errorf("anabranch: %w", err), c.Close())
		}
	}
	c.route = newRoute(c.regions[0])
	return c, nil
}

// Close closes the connections, which the clients from [Client.WithSession] and [Client.InRegion] share.
// Calls in progress end with an error.
func (c *Client) Close() error {
	if c.open.Err() != nil {
		return nil
	}
	c.close()
	var errs []error
	for _, region := range c.regions {
		for _, node := range region.nodes {
			errs = append(errs, node.conn.Close())
		}
	}
	return errors.Join(errs...)
}

// SessionToken returns a token for everything that the client has written and seen. It is valid in every region.
func (c *Client) SessionToken(ctx context.Context) ([]byte, error) {
	tokens, err := c.tokens(ctx)
	if err != nil {
		return nil, err
	}
	return bytes.Clone(tokens.joined), nil
}

// WithSession returns a client with the same connections and its own session, which begins at token.
// An empty token begins a new session.
func (c *Client) WithSession(token []byte) *Client {
	return &Client{shared: c.shared, route: c.route, session: newSession(token), isSide: true}
}

// InRegion returns a client with the same connections and session, whose own region is another one of its [Config].
func (c *Client) InRegion(name string) (*Client, error) {
	own := c.regionNamed(name)
	if own == nil {
		return nil, fmt.Errorf("anabranch: the client has no region %q", name)
	}
	return &Client{shared: c.shared, route: newRoute(own), session: c.session, isSide: c.isSide}, nil
}

// Conn returns a logged-in connection to a node of the own region, for the stubs in package anabranchv1.
// Calls on it have no retries, no fail-over and no session.
func (c *Client) Conn() grpc.ClientConnInterface {
	return c.route.own.current.Load().conn
}
