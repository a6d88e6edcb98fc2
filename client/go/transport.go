package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/routing"
	pb "quorate.invalid/quorate/quoratepb"
)

// ErrLimited matches the error of an HTTP request that exceeds the rate limit or the circuit breaker of the service's
// policy. The request was not sent.
var ErrLimited = routing.ErrLimited

// Transport is an [http.RoundTripper] that sends each request to an instance of one service, by the service's policy.
type Transport struct {
	caller   *caller
	network  *httpNetwork
	balancer *routing.Balancer
	open     context.Context
	stop     context.CancelFunc
	hasTable atomic.Bool
	// refusal is why the cluster has not sent a table.
	refusal atomic.Pointer[error]
}

// Transport returns an HTTP transport to a service, which is named as SERVICE or NAMESPACE/SERVICE. It keeps working
// during an outage of the cluster. The caller must close it.
//
// A URL's host only becomes the Host header. With the scheme http, the registry decides which instances use TLS, and
// with https all must. [WithKey] and the header quorate-key send a request to a key's owner.
func (c *Client) Transport(service string, options ...CallerOption) (*Transport, error) {
	caller, err := newCaller(c, service, options)
	if err != nil {
		return nil, err
	}
	t := &Transport{caller: caller, network: newHTTPNetwork(caller)}
	t.balancer = routing.NewBalancer(t.network)
	t.open, t.stop = context.WithCancel(context.Background())
	update := func(table *routing.Table) {
		t.balancer.Update(table)
		t.hasTable.Store(true)
		t.network.wake()
	}
	go c.followTables(t.open, caller.routesKey, update, func(err error) {
		t.refusal.Store(&err)
		t.network.wake()
	})
	return t, nil
}

// Close stops following the service, and closes the connections once their requests have finished.
func (t *Transport) Close() {
	t.stop()
	t.balancer.Close()
}

// RoundTrip sends a request, which counts as in flight until its response's body is read or closed. It fails with
// [ErrUnavailable] if no instance can be reached.
//
// If connecting fails before anything was sent, the request goes to another instance. It is also sent again after a
// response with the status 421 or 503 and the header quorate-shard, provided that it has no body, or has GetBody.
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	body := &requestBody{request: request}
	defer body.release()
	if redirect := request.Response; redirect != nil && redirect.Request.URL.Host != request.URL.Host {
		return nil, failure.BadArguments("the transport of %s cannot follow a redirect to another host", t.caller.name.host())
	}
	ctx, cancel := context.WithCancelCause(request.Context())
	call := &serviceCall{cancel: cancel}
	call.Path = request.URL.RequestURI()
	call.Headers = request.Header
	call.readKey(ctx)
	defer call.stopTimeout()

	response, err := t.attempts(ctx, call, request, body)
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		call.end()
		return nil, err
	}
	response.Request = request
	afterBody(response, func(error) { call.end() })
	return response, nil
}

func (t *Transport) attempts(
	ctx context.Context, call *serviceCall, request *http.Request, body *requestBody,
) (*http.Response, error) {
	for {
		picked, err := t.pick(ctx, call)
		if err != nil {
			return nil, err
		}
		content, err := body.open()
		if err != nil {
			picked.Finish(routing.Inconclusive)
			return nil, err
		}
		attempt := &httpAttempt{Attempt: picked}
		response, err := picked.Backend.Connection.(*httpConnection).send(attempt.observe(ctx, request, content))
		attempt.finishWith(ctx, response, err)
		if !body.canReopen() || ctx.Err() != nil || !t.awaitRepeat(ctx, call, attempt, response, err) {
			return response, err
		}
		if response != nil {
			response.Body.Close()
		}
	}
}

// awaitRepeat reports whether a request must be sent again, after any delay.
func (t *Transport) awaitRepeat(
	ctx context.Context, call *serviceCall, attempt *httpAttempt, response *http.Response, err error,
) bool {
	if _, cannotConnect := errors.AsType[connectError](err); cannotConnect && !attempt.isSent.Load() {
		// The instance counts as failed, so the next pick avoids it.
		return true
	}
	if err == nil && call.isAmong(rejectedShards(response)) {
		return call.awaitResend(ctx)
	}
	if err != nil && attempt.isCallersFault() {
		return false
	}
	isUnavailable := err != nil || response.StatusCode == http.StatusServiceUnavailable
	return isUnavailable && t.caller.isIdempotent && call.TakeRetry()
}

// pick waits for an instance as gRPC does for a channel's calls.
func (t *Transport) pick(ctx context.Context, call *serviceCall) (routing.Attempt, error) {
	for t.open.Err() == nil {
		changed := *t.network.changed.Load()
		if t.hasTable.Load() {
			switch picked, err := call.pick(ctx, t.balancer); {
			case err == nil:
				return picked, nil
			case errors.Is(err, ErrLimited):
				return picked, fmt.Errorf("quorate: %w", t.caller.explain(err))
			case !errors.Is(err, routing.ErrWait):
				return picked, failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, t.caller.explain(err).Error())
			}
		} else if refusal := t.refusal.Load(); refusal != nil {
			return routing.Attempt{}, *refusal
		}
		select {
		case <-changed:
		case <-t.open.Done():
		case <-ctx.Done():
			return routing.Attempt{}, context.Cause(ctx)
		}
	}
	return routing.Attempt{}, ErrClosed
}
