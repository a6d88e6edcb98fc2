package quorate

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/routing"
)

// httpAttempt observes how far a request gets, because the errors of net/http say neither whether it was sent nor
// whose fault they are.
type httpAttempt struct {
	routing.Attempt
	// isValid means that net/http has checked the request, and looks for a connection.
	isValid atomic.Bool
	// isSent stays set when net/http repeats a GET by itself, and then reports only that it cannot connect.
	isSent atomic.Bool
	// isBodyAtFault is set while the application's body blocks, and once it has failed or had the wrong length.
	isBodyAtFault atomic.Bool
	// bodyDelay is the time spent waiting for the application's body.
	bodyDelay atomic.Int64
}

// observe returns a shallow copy of a request that reports to the attempt.
func (a *httpAttempt) observe(ctx context.Context, request *http.Request, body io.ReadCloser) *http.Request {
	request = request.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:      func(string) { a.isValid.Store(true) },
		WroteHeaders: func() { a.isSent.Store(true) },
	}))
	request.Body = body
	if body != nil && body != http.NoBody {
		request.Body = &observedBody{ReadCloser: body, attempt: a, declared: request.ContentLength}
	}
	return request
}

// isCallersFault reports whether an error would be the same with any other instance.
func (a *httpAttempt) isCallersFault() bool {
	return a.isBodyAtFault.Load() || !a.isValid.Load() && !a.isSent.Load()
}

// finishWith records the result of a round trip. The attempt lasts until the end of the response's body.
func (a *httpAttempt) finishWith(ctx context.Context, response *http.Response, err error) {
	a.Exclude(time.Duration(a.bodyDelay.Load()))
	if err != nil {
		a.Finish(a.outcomeOfError(ctx))
		return
	}
	outcome := outcomeOfResponse(response)
	a.Responded(outcome)
	afterBody(response, func(err error) {
		if err != nil && ctx.Err() == nil && !a.isCallersFault() {
			outcome = routing.Failure
		}
		a.Finish(outcome)
	})
}

func (a *httpAttempt) outcomeOfError(ctx context.Context) routing.Outcome {
	switch {
	case a.isCallersFault():
		return routing.Inconclusive
	case errors.Is(errors.Join(ctx.Err(), context.Cause(ctx)), context.DeadlineExceeded):
		return routing.Timeout
	// The dialer reports an instance that cannot be reached.
	case ctx.Err() != nil || !a.isSent.Load():
		return routing.Inconclusive
	default:
		return routing.Failure
	}
}

func outcomeOfResponse(response *http.Response) routing.Outcome {
	switch {
	case len(rejectedShards(response)) > 0:
		return routing.Inconclusive
	case response.StatusCode >= http.StatusInternalServerError:
		return routing.Failure
	default:
		return routing.Success
	}
}

type observedBody struct {
	io.ReadCloser
	attempt *httpAttempt
	// declared is the request's ContentLength, which is unknown unless it is positive.
	declared, length int64
}

func (b *observedBody) Read(buffer []byte) (int, error) {
	hasFailed := b.attempt.isBodyAtFault.Swap(true)
	started := time.Now()
	count, err := b.ReadCloser.Read(buffer)
	b.attempt.bodyDelay.Add(int64(time.Since(started)))
	b.length += int64(count)
	hasFailed = hasFailed || err != nil && err != io.EOF
	hasWrongLength := b.declared > 0 && (b.length > b.declared || err == io.EOF && b.length < b.declared)
	b.attempt.isBodyAtFault.Store(hasFailed || hasWrongLength)
	return count, err
}
