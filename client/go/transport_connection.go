package quorate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/routing"
)

// These limit the idle HTTP connections to one instance.
const (
	httpIdleMax     = 64
	httpIdleTimeout = 90 * time.Second
)

// http2Protocols lacks grpc, because that is the default of NewInstance, and says nothing about an HTTP port.
var http2Protocols = []string{"http2", "h2c", "h2"}

// httpNetwork gives a [routing.Balancer] the connections of net/http.
type httpNetwork struct {
	caller *caller
	// changed is closed and replaced when the requests that wait must pick again.
	changed atomic.Pointer[chan struct{}]
}

func newHTTPNetwork(caller *caller) *httpNetwork {
	n := &httpNetwork{caller: caller}
	n.changed.Store(new(make(chan struct{})))
	return n
}

func (n *httpNetwork) wake() { close(*n.changed.Swap(new(make(chan struct{})))) }

func (n *httpNetwork) Changed(routing.State) { n.wake() }

// Connect counts an instance as ready until a request fails to connect, because net/http connects on demand.
func (n *httpNetwork) Connect(backend *routing.Backend) (routing.Connection, routing.State) {
	c := &httpConnection{caller: n.caller, backend: backend}
	c.open, c.stop = context.WithCancel(context.Background())
	c.plaintext = c.newPool()
	c.secure = c.newPool()
	if backend.IsSuspect {
		c.isProbing = true
		go c.probe(c.dialPlaintext)
		return c, routing.Connecting
	}
	return c, routing.Ready
}

// httpConnection is the pool of connections to one instance.
type httpConnection struct {
	caller  *caller
	backend *routing.Backend
	// With one pool, net/http would send an https request over an open plaintext HTTP/2 connection.
	plaintext, secure *http.Transport
	open              context.Context
	stop              context.CancelFunc

	// mu ensures that a probe runs whenever the backend counts as failed.
	mu        sync.Mutex
	isProbing bool
}

// connectError is a failure to connect.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

func (c *httpConnection) newPool() *http.Transport {
	pool := &http.Transport{
		DialContext:         c.reporting(c.dialPlaintext),
		DialTLSContext:      c.reporting(c.dialTLS),
		MaxIdleConnsPerHost: httpIdleMax,
		IdleConnTimeout:     httpIdleTimeout,
	}
	if slices.Contains(http2Protocols, c.backend.Address.Protocol) {
		pool.Protocols = &http.Protocols{}
		pool.Protocols.SetHTTP2(true)
		pool.Protocols.SetUnencryptedHTTP2(true)
	}
	return pool
}

func (c *httpConnection) Close() {
	c.stop()
	// Closing a TLS connection can block.
	go c.secure.CloseIdleConnections()
	go c.plaintext.CloseIdleConnections()
}

// send makes one attempt, with a shallow copy of the application's request.
func (c *httpConnection) send(request *http.Request) (*http.Response, error) {
	request.Host = cmp.Or(request.Host, request.URL.Host)
	request.URL = new(*request.URL)
	request.URL.Host = c.backend.Address.Endpoint
	if c.backend.Address.UsesTLS {
		request.URL.Scheme = "https"
	}
	if request.URL.Scheme == "https" {
		return c.secure.RoundTrip(request)
	}
	return c.plaintext.RoundTrip(request)
}

func rejectedShards(response *http.Response) []string {
	if response.StatusCode != http.StatusMisdirectedRequest && response.StatusCode != http.StatusServiceUnavailable {
		return nil
	}
	return response.Header.Values(shardTrailer)
}

type instanceDialer func(context.Context) (net.Conn, error)

func (c *httpConnection) dialPlaintext(ctx context.Context) (net.Conn, error) {
	dialer := net.Dialer{Timeout: instanceConnectTimeout}
	return dialer.DialContext(ctx, "tcp", c.backend.Address.Endpoint)
}

func (c *httpConnection) dialTLS(ctx context.Context) (net.Conn, error) {
	config := c.caller.tlsConfig(c.backend.Address)
	if c.secure.Protocols != nil {
		config.NextProtos = []string{"h2"}
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: instanceConnectTimeout}, Config: config}
	return dialer.DialContext(ctx, "tcp", c.backend.Address.Endpoint)
}

// reporting takes the instance out of the traffic when dial fails. net/http finishes a dial even if its request has
// timed out, so short deadlines cannot hide a dead host.
func (c *httpConnection) reporting(dial instanceDialer) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := dial(ctx)
		if err == nil || !c.failsAllRequests(err) {
			return conn, err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.backend.ConnectFailed(err)
		if !c.isProbing {
			c.isProbing = true
			go c.probe(dial)
		}
		return nil, connectError{err}
	}
}

// failsAllRequests reports whether a dial's error concerns the instance. If only a request's URL has asked for TLS, a
// rejected handshake says nothing about other requests.
func (c *httpConnection) failsAllRequests(err error) bool {
	failure, isNetwork := errors.AsType[*net.OpError](err)
	isUnreachable := isNetwork && failure.Op == "dial" || errors.Is(err, context.DeadlineExceeded)
	return isUnreachable || c.backend.Address.UsesTLS
}

// probe returns the instance to the traffic once it accepts a connection.
func (c *httpConnection) probe(dial instanceDialer) {
	for delay := instanceRedialDelayMin; async.Sleep(c.open, delay); delay = min(2*delay, instanceRedialDelayMax) {
		conn, err := dial(c.open)
		if err == nil {
			conn.Close()
		} else if c.failsAllRequests(err) {
			c.backend.ConnectFailed(err)
			continue
		}
		c.mu.Lock()
		c.isProbing = false
		c.backend.Connected()
		c.mu.Unlock()
		return
	}
}
