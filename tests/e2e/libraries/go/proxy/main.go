// Command proxy forwards HTTP requests to one service through the Go library, so that a test can call it like Envoy.
//
// Usage: proxy [-keep-alive=false] ENDPOINTS SERVICE LISTEN
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"

	"quorate.invalid/quorate"
)

// closing sends each request on a connection of its own.
type closing struct{ http.RoundTripper }

func (c closing) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	request.Close = true
	return c.RoundTripper.RoundTrip(request)
}

func main() {
	keepsAlive := flag.Bool("keep-alive", true, "reuse the connections to instances")
	flag.Parse()
	client, err := quorate.New(context.Background(), quorate.Config{Endpoints: []string{flag.Arg(0)}})
	if err != nil {
		log.Fatal(err)
	}
	transport, err := client.Transport(flag.Arg(1))
	if err != nil {
		log.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "service"})
	proxy.Transport = transport
	if !*keepsAlive {
		proxy.Transport = closing{transport}
	}
	log.Fatal(http.ListenAndServe(flag.Arg(2), proxy))
}
