package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// askDNS sends one query, and fails unless its response reports success.
func askDNS(conn net.Conn, name string, kind dnsmessage.Type) error {
	question := dnsmessage.Question{Name: dnsmessage.MustNewName(name), Type: kind, Class: dnsmessage.ClassINET}
	query, err := (&dnsmessage.Message{Questions: []dnsmessage.Question{question}}).Pack()
	if err != nil {
		return err
	}
	if err := errors.Join(conn.SetDeadline(time.Now().Add(dnsTimeout)), errorOf(conn.Write(query))); err != nil {
		return err
	}
	response := make([]byte, 512)
	length, err := conn.Read(response)
	if err != nil {
		return err
	}
	header, err := new(dnsmessage.Parser).Start(response[:length])
	if err == nil && header.RCode != dnsmessage.RCodeSuccess {
		return fmt.Errorf("%s: %v", name, header.RCode)
	}
	return err
}

// resolver is a store that can only read. It has a socket for each caller, and asks for the service's addresses.
type resolver map[string]net.Conn

func newResolver(endpoints []string) (r resolver, err error) {
	r = resolver{}
	for caller := 0; caller < callersMax && err == nil; caller++ {
		r[pathOf(caller)], err = net.Dial("udp", endpoints[caller%len(endpoints)])
	}
	return r, err
}

func (resolver) create(context.Context, string) error { return nil }

func (resolver) set(context.Context, string) error { return errors.ErrUnsupported }

func (r resolver) get(_ context.Context, path string) error {
	return askDNS(r[path], serviceName+".service.consul.", dnsmessage.TypeA)
}
