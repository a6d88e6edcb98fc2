package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
)

type object = map[string]any

func consulURL(m member) string { return "http://" + m.consul.address() + "/v1/" }

// callHTTP sends any content as JSON, and returns the body of a successful response.
func callHTTP(ctx context.Context, client *http.Client, method, url string, content any) ([]byte, error) {
	var body bytes.Buffer
	if content != nil {
		if err := json.NewEncoder(&body).Encode(content); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, url, &body)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if err := checkStatus(response); err != nil {
		return nil, err
	}
	return io.ReadAll(response.Body)
}

func checkStatus(response *http.Response) error {
	if response.StatusCode == http.StatusOK {
		return nil
	}
	reason, _ := io.ReadAll(response.Body)
	return fmt.Errorf("%s: %s: %s", response.Request.URL.Path, response.Status, reason)
}

// followConsul sends one blocking query after another, without a pause.
func followConsul(ctx context.Context, f *follower) error {
	transport := &http.Transport{
		DialContext:    func(ctx context.Context, _, address string) (net.Conn, error) { return f.dial(ctx, address) },
		ReadBufferSize: readBufferSize,
	}
	defer transport.CloseIdleConnections()
	url := consulURL(f.member) + "health/service/" + f.service + "?passing=1"
	if mode := f.consulMode; mode == "stale" || mode == "consistent" {
		url += "&" + mode
	}
	var body bytes.Buffer
	for {
		request, err := http.NewRequestWithContext(ctx, "GET", fmt.Sprint(url, "&index=", f.version), nil)
		if err != nil {
			return err
		}
		// The transport would add this header itself, but would then decompress every response.
		request.Header.Set("Accept-Encoding", "gzip")
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		if err := readConsulBody(f, response, &body); err != nil {
			return err
		}
		if f.version, err = strconv.ParseUint(response.Header.Get("X-Consul-Index"), 10, 64); err != nil {
			return err
		}
		f.record(body.Bytes())
	}
}

// readConsulBody consumes a response. For a sampled follower, it leaves the uncompressed content in body.
func readConsulBody(f *follower, response *http.Response, body *bytes.Buffer) (err error) {
	defer response.Body.Close()
	if err := checkStatus(response); err != nil {
		return err
	}
	content := response.Body
	if !f.isSampled {
		_, err = io.Copy(io.Discard, content)
		return err
	}
	if response.Header.Get("Content-Encoding") == "gzip" {
		if content, err = gzip.NewReader(content); err != nil {
			return err
		}
	}
	body.Reset()
	_, err = body.ReadFrom(content)
	return err
}
