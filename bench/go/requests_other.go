package main

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

const (
	deltaMethod = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
	cdsType     = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	ldsType     = "type.googleapis.com/envoy.config.listener.v3.Listener"
	dnsSuffix   = ".default.svc.quorate.internal."
	dnsTimeout  = 10 * time.Second
)

// otherRequests use Consul's API, DNS, xDS and the HTTP port. SERVICE stands for the name of the user's service.
var otherRequests = []request{
	{"consul/register-deregister", func(ctx context.Context, u *user) error {
		instance := newInstance()
		service := object{"ID": instance.Id, "Name": u.service, "Port": servicePort, "Check": object{"TTL": "1h"}}
		return errors.Join(
			u.consul(ctx, "PUT", "agent/service/register", service),
			u.consul(ctx, "PUT", "agent/check/pass/service:"+instance.Id, nil),
			u.consul(ctx, "PUT", "agent/service/deregister/"+instance.Id, nil),
		)
	}},
	{"consul/health", getConsul("health/service/SERVICE?passing")},
	{"consul/critical-checks", getConsul("health/state/critical")},
	{"consul/catalog-service", getConsul("catalog/service/SERVICE")},
	{"consul/catalog-services", getConsul("catalog/services")},
	{"consul/catalog-node", getConsul("catalog/node/" + instanceAddress(1))},
	{"consul/agent-services", getConsul("agent/services")},
	{"consul/kv-get", getConsul("kv/SERVICE/key")},
	{"consul/kv-list", getConsul("kv/SERVICE/?recurse")},
	{"consul/sessions", getConsul("session/list")},
	{"consul/kv-lock", func(ctx context.Context, u *user) error {
		response, err := callHTTP(ctx, u.http, "PUT", consulURL(u.member)+"session/create", object{"TTL": "10s"})
		if err != nil {
			return err
		}
		var session struct{ ID string }
		if err := json.Unmarshal(response.body, &session); err != nil {
			return err
		}
		key := "kv" + u.newPath()
		return errors.Join(
			u.consul(ctx, "PUT", key+"?acquire="+session.ID, "value"),
			u.consul(ctx, "PUT", "session/renew/"+session.ID, nil),
			u.consul(ctx, "DELETE", key, nil),
			u.consul(ctx, "PUT", "session/destroy/"+session.ID, nil),
		)
	}},
	{"dns/a", queryDNS("SERVICE"+dnsSuffix, dnsmessage.TypeA)},
	{"dns/srv", queryDNS("_main._tcp.SERVICE"+dnsSuffix, dnsmessage.TypeSRV)},
	{"dns/ptr", queryDNS("101.100.200.10.in-addr.arpa.", dnsmessage.TypePTR)},
	{"dns/unknown", func(ctx context.Context, u *user) error {
		return u.resolve(newName()+dnsSuffix, dnsmessage.TypeA)
	}},
	{"xds/listener", subscribeXDS(ldsType, "SERVICE")},
	{"xds/cluster", subscribeXDS(cdsType, "default/SERVICE")},
	{"xds/all-clusters", func(ctx context.Context, u *user) error {
		node := message{}.withString(1, newName())
		stream, err := openStream(ctx, u.conn, adsMethod, message{}.withString(2, string(node)).withString(4, cdsType))
		if err != nil {
			return err
		}
		return stream.RecvMsg(new(message))
	}},
	{"http/targets", getHTTP("/v1/prometheus/targets?namespace=default&service=SERVICE")},
	{"http/metrics", getHTTP("/metrics")},
	{"http/ready", getHTTP("/readyz")},
}

func (u *user) expand(text string) string { return strings.ReplaceAll(text, "SERVICE", u.service) }

func (u *user) consul(ctx context.Context, method, path string, content any) error {
	return errorOf(callHTTP(ctx, u.http, method, consulURL(u.member)+path, content))
}

func getConsul(path string) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error { return u.consul(ctx, "GET", u.expand(path), nil) }
}

func getHTTP(path string) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error {
		return errorOf(callHTTP(ctx, u.http, "GET", "http://"+u.member.http+u.expand(path), nil))
	}
}

// subscribeXDS gets a resource over incremental xDS.
func subscribeXDS(kind, name string) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error {
		node := message{}.withString(1, newName())
		request := message{}.withString(1, string(node)).withString(2, kind).withString(3, u.expand(name))
		stream, err := openStream(ctx, u.conn, deltaMethod, request)
		if err != nil {
			return err
		}
		var response message
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		if resource := response.bytes(2); resource == nil {
			return errors.New("the response has no resource")
		}
		return nil
	}
}

func queryDNS(name string, kind dnsmessage.Type) func(context.Context, *user) error {
	return func(_ context.Context, u *user) error {
		return u.resolve(u.expand(name), kind)
	}
}

func (u *user) resolve(name string, kind dnsmessage.Type) error {
	conn, err := net.Dial("udp", u.member.dns)
	if err != nil {
		return err
	}
	defer conn.Close()
	return askDNS(countingConn{conn, u.received}, name, kind)
}
