package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
)

type object = map[string]any

func consulURL(m member) string { return "http://" + m.consul + "/v1/" }

// httpResponse is a response with the status 200.
type httpResponse struct {
	header http.Header
	body   []byte
}

// callHTTP sends any content other than bytes as JSON.
func callHTTP(ctx context.Context, client *http.Client, method, url string, content any) (*httpResponse, error) {
	var encoded bytes.Buffer
	if raw, isRaw := content.([]byte); isRaw {
		encoded.Write(raw)
	} else if content != nil {
		if err := json.NewEncoder(&encoded).Encode(content); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, url, &encoded)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s: %s", request.URL.Path, response.Status, body)
	}
	return &httpResponse{response.Header, body}, err
}

// followConsul sends one blocking query after another, without a pause.
func followConsul(ctx context.Context, s *subscriber) error {
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return s.dial(ctx, address) },
	}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport}
	url := consulURL(s.member) + "health/service/" + s.service + "?passing=1"
	for {
		response, err := callHTTP(ctx, client, "GET", fmt.Sprint(url, "&index=", s.version), nil)
		if err != nil {
			return err
		}
		if s.version, err = strconv.ParseUint(response.header.Get("X-Consul-Index"), 10, 64); err != nil {
			return err
		}
		s.record(response.body)
	}
}
