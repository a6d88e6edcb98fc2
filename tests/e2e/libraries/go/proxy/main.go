// Command proxy forwards HTTP requests to one service through the Go library, so that a test can call it like Envoy.
//
// Usage: proxy ENDPOINTS SERVICE LISTEN
package main

import (
	"context"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"

	"quorate.invalid/quorate"
)

func main() {
	client, err := quorate.New(context.Background(), quorate.Config{Endpoints: os.Args[1:2]})
	if err != nil {
		log.Fatal(err)
	}
	transport, err := client.Transport(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "service"})
	proxy.Transport = transport
	log.Fatal(http.ListenAndServe(os.Args[3], proxy))
}
