package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"
)

// The instances' keys are in this range. The character 0 follows the slash.
const (
	etcdPrefix   = "/" + serviceName + "/"
	etcdRangeEnd = "/" + serviceName + "0"
)

// etcdProduct runs etcd with default settings. The field numbers in this file are those of etcdserverpb/rpc.proto.
type etcdProduct struct{}

func (etcdProduct) command(m member, all []member) ([]string, error) {
	var initial []string
	for _, other := range all {
		initial = append(initial, fmt.Sprintf("member-%d=http://%s", other.id, other.peer.address()))
	}
	clientURL := "http://" + m.grpc.address()
	peerURL := "http://" + m.peer.address()
	return []string{
		filepath.Join(os.Getenv("PEERS"), "etcd"), "--name", fmt.Sprint("member-", m.id), "--data-dir", m.dir,
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--initial-cluster", strings.Join(initial, ","),
	}, nil
}

func (etcdProduct) connect(ctx context.Context, m member, _ string) (client, error) {
	conn, err := dialGRPC(ctx, m)
	return etcdClient{conn}, err
}

func (etcdProduct) term(ctx context.Context, m member) (uint64, error) {
	conn, err := dialGRPC(ctx, m)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	status, err := invoke(ctx, conn, "/etcdserverpb.Maintenance/Status", nil)
	if leader := status.uint(4); err == nil && leader == 0 {
		return 0, errors.New("no leader")
	}
	return status.uint(6), err
}

type etcdClient struct{ conn *grpc.ClientConn }

func (c etcdClient) register(ctx context.Context, instance int) error {
	return c.put(ctx, etcdPrefix+instanceID(instance), instanceEndpoint(instance))
}

func (c etcdClient) deregister(ctx context.Context, instance int) error {
	key := etcdPrefix + instanceID(instance)
	_, err := invoke(ctx, c.conn, "/etcdserverpb.KV/DeleteRange", message{}.withString(1, key))
	return err
}

func (c etcdClient) write(ctx context.Context) error { return c.put(ctx, "/bystander", "value") }

func (c etcdClient) openSession(ctx context.Context) (func() error, error) {
	request := message{}.withUint(1, uint64(sessionTTL.Seconds()))
	lease, err := invoke(ctx, c.conn, "/etcdserverpb.Lease/LeaseGrant", request)
	id := lease.uint(2)
	return func() error {
		// On the wire, a stream with one request and one response is a unary call.
		response, err := invoke(ctx, c.conn, "/etcdserverpb.Lease/LeaseKeepAlive", message{}.withUint(1, id))
		if ttl := int64(response.uint(3)); err == nil && ttl <= 0 {
			return errExpired
		}
		return err
	}, err
}

func (c etcdClient) put(ctx context.Context, key, value string) error {
	_, err := invoke(ctx, c.conn, "/etcdserverpb.KV/Put", message{}.withString(1, key).withString(2, value))
	return err
}

// leaseAndPut also renews the lease once, as the libraries of both products do at once.
func (c etcdClient) leaseAndPut(ctx context.Context, instance int) error {
	request := message{}.withUint(1, uint64(longTTL.Seconds()))
	lease, err := invoke(ctx, c.conn, "/etcdserverpb.Lease/LeaseGrant", request)
	if err != nil {
		return err
	}
	id := lease.uint(2)
	put := message{}.withString(1, etcdPrefix+instanceID(instance)).withString(2, instanceEndpoint(instance))
	if _, err := invoke(ctx, c.conn, "/etcdserverpb.KV/Put", put.withUint(3, id)); err != nil {
		return err
	}
	return errorOf(invoke(ctx, c.conn, "/etcdserverpb.Lease/LeaseKeepAlive", message{}.withUint(1, id)))
}

// followEtcd reads the prefix once, and then watches it from the next revision.
func followEtcd(ctx context.Context, f *follower) error {
	conn, err := dialGRPC(ctx, f.member, grpc.WithContextDialer(f.dial))
	if err != nil {
		return err
	}
	record := func(response message) {
		f.version = response.bytes(1).uint(3) // header.revision
		f.record(response)
	}
	keys := message{}.withString(1, etcdPrefix).withString(2, etcdRangeEnd)
	if f.version == 0 {
		response, err := invoke(ctx, conn, "/etcdserverpb.KV/Range", keys)
		if err != nil {
			return err
		}
		record(response)
	}
	create := keys.withUint(3, f.version+1) // start_revision
	stream, err := openStream(ctx, conn, "/etcdserverpb.Watch/Watch", message{}.withString(1, string(create)))
	if err != nil {
		return err
	}
	var response message
	for {
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		if canceled := response.uint(4); canceled != 0 {
			return fmt.Errorf("etcd cancelled the watch: %s", response.bytes(6))
		}
		if event := response.bytes(11); event != nil {
			record(response)
		}
	}
}
