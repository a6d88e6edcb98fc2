package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// quorateProduct runs a build of quorated with default settings, except that one address may have all connections.
type quorateProduct struct {
	program string
	// flags change further settings.
	flags []string
}

func (p quorateProduct) command(m member, all []member) ([]string, error) {
	var initial []string
	for _, other := range all[:memberCount] {
		initial = append(initial, fmt.Sprintf("%d=%s/%s", other.id, other.peer.address(), other.grpc.address()))
	}
	arguments := []string{
		p.program, "serve", "--member-id", fmt.Sprint(m.id), "--data-dir", m.dir,
		"--initial-cluster", strings.Join(initial, ","),
		"--client-listen", m.grpc.address(), "--peer-listen", m.peer.address(), "--http-listen", m.extra.address(),
		"--consul-listen", m.consul.address(), "--zookeeper-listen", m.zookeeper.address(),
		"--zookeeper-connections", "100000", "--client-connections-per-address", "100000",
		"--dns-listen", m.dns.address(),
	}
	if m.id > memberCount {
		arguments = append(arguments, "--join=true")
	}
	return append(arguments, p.flags...), nil
}

func (quorateProduct) connect(ctx context.Context, m member, workload string) (client, error) {
	// ZooKeeper's clients keep their services in their own nodes. The other APIs share the registry.
	if workload == "zookeeper" {
		return zookeeperProduct{}.connect(ctx, m, workload)
	}
	conn, err := dialGRPC(ctx, m)
	if err != nil {
		return nil, err
	}
	c := quorateClient{memberID: m.id, registry: pb.NewRegistryClient(conn), znodes: pb.NewZnodesClient(conn)}
	_, err = c.znodes.Create(ctx, &pb.CreateRequest{Path: "/bystander"})
	return c, ignoreCode(err, codes.AlreadyExists)
}

func (quorateProduct) term(ctx context.Context, m member) (uint64, error) {
	response, err := quorateStatus(ctx, m)
	return response.GetTerm(), err
}

// quorateStatus fails while the member knows no leader.
func quorateStatus(ctx context.Context, m member) (*pb.StatusResponse, error) {
	conn, err := newGRPC(m.grpc.address())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	response, err := pb.NewClusterClient(conn).Status(ctx, &pb.StatusRequest{})
	if err == nil && response.LeaderId == nil {
		return nil, errors.New("no leader")
	}
	return response, err
}

// status returns the status of a member of Quorate, or nil if ctx ends first.
func (t *testbed) status(ctx context.Context, m member) (response *pb.StatusResponse) {
	t.retry(ctx, func() (err error) {
		response, err = quorateStatus(ctx, m)
		return err
	})
	return response
}

// moveLeader makes a member of Quorate the leader.
func (t *testbed) moveLeader(ctx context.Context, m member) {
	t.retry(ctx, func() error {
		conn, err := newGRPC(m.grpc.address())
		if err != nil {
			return err
		}
		defer conn.Close()
		return errorOf(pb.NewClusterClient(conn).TransferLeader(ctx, &pb.TransferLeaderRequest{To: new(uint64(m.id))}))
	})
}

type quorateClient struct {
	memberID int
	registry pb.RegistryClient
	znodes   pb.ZnodesClient
}

func quorateInstance(instance int) *pb.Instance {
	return quorate.NewInstance(instanceID(instance), instanceAddress(instance), servicePort)
}

func (c quorateClient) register(ctx context.Context, instance int) error {
	_, err := c.registry.Register(ctx, &pb.RegisterRequest{Service: serviceName, Instance: quorateInstance(instance)})
	return ignoreCode(err, codes.AlreadyExists)
}

func (c quorateClient) deregister(ctx context.Context, instance int) error {
	_, err := c.registry.Deregister(ctx, &pb.DeregisterRequest{Service: serviceName, InstanceId: instanceID(instance)})
	return ignoreCode(err, codes.NotFound)
}

func (c quorateClient) write(ctx context.Context) error {
	_, err := c.znodes.Set(ctx, &pb.SetRequest{Path: "/bystander", Data: []byte("value")})
	return err
}

func (c quorateClient) openSession(ctx context.Context) (func() error, error) {
	response, err := c.registry.Register(ctx, &pb.RegisterRequest{
		Service: "bystander", Instance: quorateInstance(c.memberID), TtlMs: uint32(sessionTTL.Milliseconds()),
	})
	return func() error {
		_, err := c.registry.Heartbeat(ctx, &pb.HeartbeatRequest{Lease: response.Lease})
		if status.Code(err) == codes.FailedPrecondition {
			return errExpired
		}
		return err
	}, err
}

func ignoreCode(err error, code codes.Code) error {
	if status.Code(err) == code {
		return nil
	}
	return err
}

// followRouting has only the library's stream of routing tables, as followEtcd has only a watch.
func followRouting(ctx context.Context, f *follower) error {
	// As in the library, the windows are static, so that gRPC sends no PING after each update.
	const window = 8 << 20
	conn, err := dialGRPC(ctx, f.member, grpc.WithContextDialer(f.dial),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(2*window))
	if err != nil {
		return err
	}
	request := &pb.WatchRoutingRequest{Service: f.service}
	if f.version != 0 {
		request.KnownVersion = &f.version
		request.KnownDigest = &f.digest
	}
	encoded, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	return receiveAll(ctx, conn, pb.Routing_Watch_FullMethodName, encoded, func(response message) {
		f.version = response.uint(1)
		f.digest, _ = protowire.ConsumeFixed64(response.seek(6))
		f.record(response)
	})
}

func followWatch(ctx context.Context, f *follower) error {
	conn, err := dialGRPC(ctx, f.member, grpc.WithContextDialer(f.dial))
	if err != nil {
		return err
	}
	request := &pb.WatchServiceRequest{Service: f.service}
	if f.version != 0 {
		request.SinceVersion = &f.version
	}
	encoded, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	return receiveAll(ctx, conn, pb.Registry_WatchService_FullMethodName, encoded, func(response message) {
		f.version = response.uint(6)
		f.record(response)
	})
}
