package quorate_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"quorate.invalid/quorate"
)

func (f *fixture) serveHTTP(listener net.Listener, handle http.HandlerFunc) {
	server := &http.Server{Handler: handle, Protocols: &http.Protocols{}}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listener)
	f.Cleanup(func() { server.Close() })
}

func (f *fixture) httpClient(options ...quorate.CallerOption) *http.Client {
	transport := must(f.client.Transport("web", options...))
	f.Cleanup(transport.Close)
	return &http.Client{Transport: transport}
}

func bodyOf(response *http.Response, err error) string {
	defer must(response, err).Body.Close()
	return string(must(io.ReadAll(response.Body)))
}

func echoAs(id string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, id+" "+r.Host+" "+string(must(io.ReadAll(r.Body))))
	}
}

func TestStreamedRequestFailsOverAndTheInstanceReturns(t *testing.T) {
	f := setUp(t)
	primary := f.listenAs("primary", "")
	f.serveHTTP(f.listenAs("standby", "priority: 1"), echoAs("standby"))
	primary.Close()
	web := f.httpClient()
	post := func() string {
		reader, writer := io.Pipe()
		go func() { writer.CloseWithError(errorOf(io.WriteString(writer, "body"))) }()
		return bodyOf(web.Post("http://web/", "text/plain", reader))
	}
	f.equal(post(), "standby web body")
	f.serveHTTP(must(net.Listen("tcp", primary.Addr().String())), echoAs("primary"))
	f.eventually("requests return", func() bool { return post() == "primary web body" })
}

func TestRequestIsRepeatedOnlyIfRejectedOrIdempotent(t *testing.T) {
	f := setUp(t)
	var hasFailed atomic.Bool
	f.serveHTTP(f.listenAs("a", ""), func(w http.ResponseWriter, r *http.Request) {
		switch {
		case hasFailed.Swap(true):
			echoAs("a")(w, r)
		case r.URL.Path == "/reject":
			w.Header().Set("quorate-shard", "0")
			w.WriteHeader(http.StatusMisdirectedRequest)
		default:
			http.Error(w, "failed", http.StatusServiceUnavailable)
		}
	})
	post := func(path string, options ...quorate.CallerOption) string {
		hasFailed.Store(false)
		return bodyOf(f.httpClient(options...).Post("http://web"+path, "text/plain", strings.NewReader("body")))
	}
	f.equal(post("/fail"), "failed\n")
	f.equal(post("/fail", quorate.WithIdempotentCalls()), "a web body")
	f.equal(post("/reject"), "a web body")
}

func TestTransportErrorsAreTyped(t *testing.T) {
	f := setUp(t)
	empty := f.httpClient()
	f.is(errorOf(empty.Get("http://web/")), quorate.ErrUnavailable)
	empty.Transport.(*quorate.Transport).Close()
	f.is(errorOf(empty.Get("http://web/")), quorate.ErrClosed)
	f.is(errorOf(f.httpClient(quorate.WithZone("No Label")).Get("http://web/")), quorate.ErrBadArguments)

	f.serveHTTP(f.listenAs("a", ""), func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/away":
			http.Redirect(w, r, "http://other/", http.StatusFound)
			return
		case "/stream":
			w.(http.Flusher).Flush()
		}
		<-r.Context().Done()
	})
	f.setPolicy("timeout_ms: 3000 circuit_breaker {requests: 1}")
	web := f.httpClient(quorate.WithZone("a"))
	open := must(web.Get("http://web/stream"))
	f.is(errorOf(web.Get("http://web/")), quorate.ErrLimited)
	open.Body.Close()
	f.is(errorOf(web.Get("http://web/")), context.DeadlineExceeded)
	f.is(errorOf(web.Get("http://web/away")), quorate.ErrBadArguments)
}

func TestHTTPSRequestLeavesPlaintextInstancesUsable(t *testing.T) {
	f := setUp(t)
	f.serveHTTP(f.listenAs("a", ""), echoAs("a"))
	web := f.httpClient()
	f.equal(errorOf(web.Get("https://web/")) != nil, true)
	f.equal(bodyOf(web.Get("http://web/")), "a web ")
}

func TestRequestThatCrashesAnInstanceReachesNoOther(t *testing.T) {
	f := setUp(t)
	primary := f.listenAs("primary", "")
	f.serveHTTP(primary, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/crash" {
			primary.Close()
			panic(http.ErrAbortHandler)
		}
	})
	f.serveHTTP(f.listenAs("standby", "priority: 1"), echoAs("standby"))
	web := f.httpClient()
	f.equal(bodyOf(web.Get("http://web/")), "")
	f.equal(errorOf(web.Get("http://web/crash")) != nil, true)
	f.equal(bodyOf(web.Get("http://web/")), "standby web ")
}

func TestInvalidRequestsEjectNoInstance(t *testing.T) {
	for _, protocol := range []string{"http", "h2c"} {
		t.Run(protocol, func(t *testing.T) {
			f := setUp(t)
			f.serveHTTP(f.listenAs("primary", `protocol: "`+protocol+`"`), func(_ http.ResponseWriter, r *http.Request) {
				if _, err := io.ReadAll(r.Body); err != nil || r.Method == "POST" {
					<-r.Context().Done()
				}
			})
			f.serveHTTP(f.listenAs("standby", "priority: 1"), echoAs("standby"))
			f.setPolicy("outlier {failures: 1 ejection_ms: 60000 ejected_permille_max: 500}")
			web := f.httpClient()
			expired, cancel := context.WithDeadline(f.ctx, time.Now())
			defer cancel()
			for _, spoil := range []func(*http.Request){
				func(r *http.Request) { r.Header.Set("X", "a\nb") },
				func(r *http.Request) { r.Body = io.NopCloser(iotest.ErrReader(io.ErrClosedPipe)) },
				func(r *http.Request) { r.ContentLength = 2 },
				func(r *http.Request) { r.URL.Scheme = "https" },
				func(r *http.Request) { *r = *r.WithContext(expired) },
			} {
				request := must(http.NewRequestWithContext(f.ctx, "POST", "http://web/", strings.NewReader("body")))
				spoil(request)
				request.GetBody = nil
				f.equal(errorOf(web.Do(request)) != nil, true)
				f.equal(bodyOf(web.Get("http://web/")), "")
			}
		})
	}
}
