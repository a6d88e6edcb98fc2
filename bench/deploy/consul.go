package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"
)

var errNotFound = errors.New("status 404")

type object = map[string]any

// consulProduct runs Consul servers without client agents. It keeps the default Raft timing, because the faster one
// for production loses its leader again and again on a saturated machine.
type consulProduct struct{}

func (consulProduct) command(m member, all []member) ([]string, error) {
	var others []string
	for _, other := range all {
		if other != m {
			others = append(others, other.extra.address())
		}
	}
	configuration, err := json.Marshal(object{
		"server":               true,
		"bootstrap_expect":     memberCount,
		"node_name":            fmt.Sprint("member-", m.id),
		"data_dir":             m.dir,
		"bind_addr":            "127.0.0.1",
		"ports":                object{"http": m.consul, "server": m.peer, "serf_lan": m.extra, "dns": -1, "serf_wan": -1},
		"retry_join":           others,
		"retry_interval":       "1s",
		"limits":               object{"http_max_conns_per_client": 100_000},
		"disable_update_check": true,
		"log_level":            "warn",
	})
	if err != nil {
		return nil, err
	}
	file := m.dir + ".json"
	return []string{os.Getenv("CONSUL"), "agent", "-config-file", file}, os.WriteFile(file, configuration, 0o600)
}

func (consulProduct) connect(ctx context.Context, m member, _ string) (client, error) {
	transport := &http.Transport{MaxIdleConnsPerHost: loaderCount}
	context.AfterFunc(ctx, transport.CloseIdleConnections)
	return consulClient{&http.Client{Transport: transport}, consulURL(m)}, nil
}

func (consulProduct) term(ctx context.Context, m member) (uint64, error) {
	// This read needs a leader.
	if _, err := callHTTP(ctx, http.DefaultClient, "GET", consulURL(m)+"session/list", nil); err != nil {
		return 0, err
	}
	body, err := callHTTP(ctx, http.DefaultClient, "GET", consulURL(m)+"agent/self", nil)
	if err != nil {
		return 0, err
	}
	var self struct{ Stats map[string]map[string]string }
	if err := json.Unmarshal(body, &self); err != nil {
		return 0, err
	}
	return strconv.ParseUint(self.Stats["raft"]["term"], 10, 64)
}

func consulURL(m member) string { return "http://" + m.consul.address() + "/v1/" }

type consulClient struct {
	http *http.Client
	url  string
}

// register writes to the catalog, as the instance's agent would. Like Quorate's, an instance has its own node and one
// passing check.
func (c consulClient) register(ctx context.Context, instance int) error {
	id := instanceID(instance)
	address := instanceAddress(instance)
	return c.put(ctx, "catalog/register", object{
		"Node":    address,
		"Address": address,
		"Service": object{"ID": id, "Service": serviceName, "Address": address, "Port": servicePort},
		"Check":   object{"CheckID": "service:" + id, "Name": "health", "ServiceID": id, "Status": "passing"},
	})
}

func (c consulClient) deregister(ctx context.Context, instance int) error {
	return c.put(ctx, "catalog/deregister", object{"Node": instanceAddress(instance)})
}

func (c consulClient) write(ctx context.Context) error {
	// Consul does not store an unchanged value.
	return c.put(ctx, "kv/bystander", time.Now().UnixNano())
}

func (c consulClient) openSession(ctx context.Context) (func() error, error) {
	body, err := callHTTP(ctx, c.http, "PUT", c.url+"session/create", object{"TTL": sessionTTL.String()})
	if err != nil {
		return nil, err
	}
	var session struct{ ID string }
	return func() error {
		err := c.put(ctx, "session/renew/"+session.ID, nil)
		if errors.Is(err, errNotFound) {
			return errExpired
		}
		return err
	}, json.Unmarshal(body, &session)
}

func (c consulClient) put(ctx context.Context, path string, content any) error {
	_, err := callHTTP(ctx, c.http, "PUT", c.url+path, content)
	return err
}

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
	switch response.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusNotFound:
		return fmt.Errorf("%s: %w", response.Request.URL.Path, errNotFound)
	default:
		reason, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s: %s: %s", response.Request.URL.Path, response.Status, reason)
	}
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
