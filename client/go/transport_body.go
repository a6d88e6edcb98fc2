package quorate

import (
	"io"
	"net/http"
	"sync"
	"sync/atomic"
)

// requestBody gives each attempt of an HTTP request its body.
type requestBody struct {
	request *http.Request
	// isUsed means that an attempt has got the request's own Body, and must close it.
	isUsed bool
	// lent is the last attempt's body, if the request has no GetBody.
	lent *lentBody
}

func (b *requestBody) isEmpty() bool { return b.request.Body == nil || b.request.Body == http.NoBody }

func (b *requestBody) open() (io.ReadCloser, error) {
	switch {
	case b.isEmpty():
		return b.request.Body, nil
	case b.request.GetBody == nil:
		b.lent = &lentBody{body: b.request.Body}
		return b.lent, nil
	case b.isUsed:
		return b.request.GetBody()
	default:
		b.isUsed = true
		return b.request.Body, nil
	}
}

func (b *requestBody) canReopen() bool { return b.lent == nil || b.lent.state.Load() == bodyReturned }

// release closes the request's Body, unless an attempt does.
func (b *requestBody) release() {
	if b.isEmpty() || b.isUsed || b.lent != nil && b.lent.take() {
		return
	}
	b.request.Body.Close()
}

const (
	bodyUnread int32 = iota
	bodyTaken
	bodyReturned
)

// lentBody keeps a body open for the next attempt if net/http closes it unread, as it does after failing to connect.
type lentBody struct {
	body  io.ReadCloser
	state atomic.Int32
}

// take gives the body to this attempt for good, unless the attempt has returned it.
func (b *lentBody) take() bool {
	b.state.CompareAndSwap(bodyUnread, bodyTaken)
	return b.state.Load() == bodyTaken
}

func (b *lentBody) Read(buffer []byte) (int, error) {
	if !b.take() {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.body.Read(buffer)
}

func (b *lentBody) Close() error {
	b.state.CompareAndSwap(bodyUnread, bodyReturned)
	if b.state.Load() == bodyReturned {
		return nil
	}
	return b.body.Close()
}

// afterBody calls done once, when a response's body has ended or is closed. The error is that of a failed read.
func afterBody(response *http.Response, done func(error)) {
	// After a switch of protocols, the body is the application's connection, and must stay writable.
	if response.Body == http.NoBody || response.StatusCode == http.StatusSwitchingProtocols {
		done(nil)
		return
	}
	response.Body = &responseBody{ReadCloser: response.Body, done: done}
}

type responseBody struct {
	io.ReadCloser
	once sync.Once
	done func(error)
}

func (b *responseBody) Read(buffer []byte) (int, error) {
	count, err := b.ReadCloser.Read(buffer)
	if err == io.EOF {
		b.finish(nil)
	} else if err != nil {
		b.finish(err)
	}
	return count, err
}

func (b *responseBody) Close() error {
	defer b.finish(nil)
	return b.ReadCloser.Close()
}

func (b *responseBody) finish(err error) { b.once.Do(func() { b.done(err) }) }
