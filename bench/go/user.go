package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
	"google.golang.org/grpc"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// longTTL lets leases wait without renewals, which would hide the cost of a request.
	longTTL        = time.Hour
	longTTLMillis  = uint32(longTTL / time.Millisecond)
	sessionTTL     = 10 * time.Second
	requestTimeout = time.Minute
	// steadyInstances is the size of a user's service.
	steadyInstances = 5
)

var (
	smallValue = []byte("12345678")
	lastNumber atomic.Int64
)

// request is a kind of request, or a few that together leave the cluster's data as it was.
type request struct {
	name string
	// The streams that send opens end when it returns.
	send func(context.Context, *user) error
}

var allRequests = slices.Concat(nodeRequests, leaseRequests, registryRequests, subscriberRequests(), otherRequests)

// member holds the addresses of a member's frontends.
type member struct{ grpc, zookeeper, consul, dns, http string }

// user is an application that uses all frontends of one member.
type user struct {
	stubs
	dialer
	member    member
	library   *quorate.Client
	zookeeper *zk.Conn
	http      *http.Client

	// path and service exist throughout.
	path, service string
	// queue has the contenders for the lock at queuePath, oldest first.
	queue     []*keptLease
	queuePath string
	// registered is the lease of an instance, which has as many siblings as the queue has contenders.
	registered *keptLease
	// followed has a service with one subscriber for each protocol.
	followed map[string]*followedService
	// loaded is the service whose instances report their load, in turn.
	loaded      *followedService
	loadReports int
	restarts    atomic.Int64
}

// addUser takes QUEUE_LENGTH and the addresses GRPC ZOOKEEPER CONSUL DNS HTTP. It connects to that member, and creates
// what the requests need.
func (p *program) addUser(ctx context.Context, a arguments) (figures, error) {
	name := newName()
	u := &user{
		dialer: dialer{new(atomic.Int64)}, member: member{grpc: a[1], zookeeper: a[2], consul: a[3], dns: a[4], http: a[5]},
		path: "/" + name, service: name, queuePath: "/" + name + "-queue",
	}
	p.users = append(p.users, u)
	if err := u.connect(ctx); err != nil {
		return nil, err
	}
	return nil, errors.Join(u.createData(ctx), u.createLeases(ctx, a.number(0)), u.createSubscribers(ctx))
}

func (u *user) connect(ctx context.Context) error {
	conn, err := dialGRPC(ctx, u.member.grpc, grpc.WithContextDialer(u.dial))
	if err != nil {
		return err
	}
	u.stubs = newStubs(conn)
	u.http = &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return u.dial(ctx, address) },
		// Compression would hide by how much a response is larger.
		DisableCompression: true,
	}}
	if u.library, err = u.openLibrary(ctx); err != nil {
		return err
	}
	u.zookeeper, err = u.openZooKeeper()
	return err
}

func (u *user) openLibrary(ctx context.Context) (*quorate.Client, error) {
	return quorate.New(ctx, libraryConfig(u.member.grpc, grpc.WithContextDialer(u.dial)))
}

func (u *user) openZooKeeper() (*zk.Conn, error) {
	dial := func(_, address string, _ time.Duration) (net.Conn, error) {
		return u.dial(context.Background(), address)
	}
	quiet := zk.WithLogger(log.New(io.Discard, "", 0))
	conn, _, err := zk.Connect([]string{u.member.zookeeper}, sessionTTL, zk.WithDialer(dial), quiet)
	return conn, err
}

func (u *user) createData(ctx context.Context) error {
	return errors.Join(
		errorOf(u.library.CreateWithParents(ctx, u.path+"/child", smallValue)),
		u.consul(ctx, "PUT", "kv"+u.path+"/key", "value"),
		concurrently(ctx, steadyInstances, func(n int) error {
			instance := quorateInstance(n)
			instance.Checks = ttlCheck()
			return u.register(ctx, u.service, instance)
		}),
	)
}

func (u *user) send(ctx context.Context, r request) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := r.send(ctx, u); err != nil {
		return fmt.Errorf("%s: %w", r.name, err)
	}
	return nil
}

func (u *user) newPath() string { return u.path + "/" + newName() }

// newName returns a name that has never been used. All have the same length.
func newName() string { return fmt.Sprintf("n%09d", lastNumber.Add(1)) }

// newInstance returns an instance with a new id and, like a pod, a new address.
func newInstance() *pb.Instance {
	n := lastNumber.Add(1)
	return quorate.NewInstance(newName(), net.IPv4(127, byte(n>>16), byte(n>>8), byte(n)).String(), servicePort)
}
