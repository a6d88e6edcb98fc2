package quorate_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratetest"
)

// joinTeam makes the fixture's client a member of a new team with the given limits.
func (f *fixture) joinTeam(limits ...string) quorate.Config {
	config := secureConfig()
	config.Chroot = "/apps/" + f.name
	config.Token = string(f.administer("", "token", "create", f.name))
	f.administer("", append([]string{"team", "create", f.name, "token:" + f.name}, limits...)...)
	f.client = f.connect(config)
	return config
}

// relay returns the address of a proxy for one member, which passes responses on with the given function.
func (f *fixture) relay(respond func(client io.Writer, member io.Reader)) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	f.Cleanup(func() { listener.Close() })
	address, _, _ := strings.Cut(setting("TEST_MEMBERS"), ",")
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			member := must(net.Dial("tcp", address))
			go func() {
				io.Copy(member, client)
				member.Close()
			}()
			go func() {
				respond(client, member)
				client.Close()
			}()
		}
	}()
	return listener.Addr().String()
}

func TestWatchFromAMissingNodeSeesItsCreation(t *testing.T) {
	f := setUp(t)
	missing, err := f.client.Get(f.ctx, "/a")
	f.is(err, quorate.ErrNoNode)
	_, listedAt, err := f.client.Children(f.ctx, "/a")
	f.is(err, quorate.ErrNoNode)
	must(f.client.Create(f.ctx, "/a", nil))
	for _, zxid := range []uint64{missing.Zxid, listedAt} {
		f.equal(zxid > 0, true)
		f.equal(must(pull(f, f.client.Watch(f.ctx, "/a", zxid))()).Kind, quorate.NodeCreated)
	}
}

func TestEventHasALargeValue(t *testing.T) {
	f := setUp(t)
	next := pull(f, f.client.Watch(f.ctx, "/", must(f.client.Get(f.ctx, "/")).Zxid))
	for _, size := range []int{1025, 100_000} {
		must(f.client.Set(f.ctx, "/", make([]byte, size), quorate.AnyVersion))
		f.equal(len(must(next()).Data), size)
	}
}

func TestSlowConnectionIsNotAbandoned(t *testing.T) {
	f := setUp(t)
	address := f.relay(func(client io.Writer, member io.Reader) {
		time.Sleep(3 * time.Second) // longer than HealthTimeout
		io.Copy(client, member)
	})
	client, err := quorate.New(f.ctx, quorate.Config{Endpoints: []string{address}})
	f.is(err, nil)
	defer client.Close()
	f.is(errorOf(client.Get(f.ctx, "/")), nil)
}

func TestClientHasMoreWatchesThanAConnectionHasStreams(t *testing.T) {
	f := setUpAlone(t)
	const count = 4200
	// Each watch scans the end of the change log, which is short in a new cluster.
	f.client = f.connect(quoratetest.Start(t).Config())
	before := must(f.client.Get(f.ctx, "/")).Zxid
	must(f.client.Set(f.ctx, "/", nil, 0))
	results := make(chan error, 3*count)
	for range count {
		go func() {
			for _, err := range f.client.Watch(f.ctx, "/", before) {
				results <- err
			}
		}()
	}
	for range count {
		f.is(receive(f, results), nil)
	}
	f.is(errorOf(f.client.Set(f.ctx, "/", nil, 1)), nil)
	for range count {
		f.is(receive(f, results), nil)
	}
}

func TestWritesTakeEffectOnceWhileConnectionsBreak(t *testing.T) {
	f := setUpAlone(t)
	address := f.relay(func(client io.Writer, member io.Reader) { io.CopyN(client, member, 4000) })
	client := f.connect(quorate.Config{Endpoints: []string{address + "/" + f.name}, TTL: 40 * time.Second})
	versions := make([]int, 400)
	var writers sync.WaitGroup
	for range 20 {
		writers.Go(func() {
			for range 20 {
				versions[must(client.Set(f.ctx, "/", nil, quorate.AnyVersion)).Version-1]++
			}
		})
	}
	writers.Wait()
	for _, count := range versions {
		f.equal(count, 1)
	}
}

func TestOversizedRequestCostsOnlyItself(t *testing.T) {
	f := setUp(t)
	lock := must(f.client.Lock(f.ctx, "/lock"))
	f.is(errorOf(f.client.Set(f.ctx, "/", make([]byte, 6<<20), 0)), quorate.ErrTooLarge)
	f.is(errorOf(f.client.Lock(f.ctx, "/lock/")), quorate.ErrBadArguments)
	f.is(errorOf(f.client.Lock(f.ctx, "/a\x01/b")), quorate.ErrBadArguments)
	f.is(errorOf(f.client.Txn(f.ctx, lock.Guard())), nil)
}

func TestLockIsSharedWithLeasesAndOtherRecipes(t *testing.T) {
	f := setUp(t)
	locks := pb.NewLocksClient(f.admin.Conn())
	request := &pb.AcquireRequest{Path: "/" + f.name + "/a/b/lock", TtlMs: 40_000, WaitMs: new(uint32(0))}
	own := must(f.client.Lock(f.ctx, "/a/b/lock"))
	f.equal(errorOf(locks.Acquire(f.ctx, request)) != nil, true)
	f.is(own.Close(), nil)
	f.awaitChildren("/a/b/lock", 0)

	lease := must(locks.Acquire(f.ctx, request)).Lease
	kazoo := must(f.client.Ephemeral(f.ctx, "/a/b/lock/z1__lock__", nil, quorate.Sequential()))
	f.equal(must(f.client.Leader(f.ctx, "/a/b/lock")).Token, lease.Token)
	must(locks.Release(f.ctx, &pb.ReleaseRequest{Lease: lease}))
	f.is(errorOf(f.client.TryLock(f.ctx, "/a/b/lock")), quorate.ErrLocked)
	f.is(kazoo.Close(), nil)
	f.is(errorOf(f.client.TryLock(f.ctx, "/a/b/lock")), nil)
}

func TestLocksTakeNoWatchFromTheApplication(t *testing.T) {
	f := setUp(t)
	f.joinTeam("--watches", "1")
	first := must(f.client.Lock(f.ctx, "/lock"))
	must(pull(f, f.client.WatchTree(f.ctx, "/", first.Token()-1))())
	f.is(errorOf(pull(f, f.client.Watch(f.ctx, "/", 0))()), quorate.ErrQuotaExceeded)
	second := inBackground(func() error { return errorOf(f.client.Lock(f.ctx, "/lock")) })
	f.awaitChildren("/lock", 2)
	f.is(first.Close(), nil)
	f.is(receive(f, second), nil)
}

func TestOnlyHandlesNeedABudgetOfSessions(t *testing.T) {
	f := setUp(t)
	config := f.joinTeam("--sessions", "1")
	reader := f.client
	next := pull(f, reader.Watch(f.ctx, "/a", must(reader.Get(f.ctx, "/")).Zxid))
	must(reader.Create(f.ctx, "/a", nil))
	must(next())

	// The reader gives the team's only session up, first for a lock and then for a registration.
	holder := f.connect(config)
	f.is(must(holder.Lock(f.ctx, "/lock")).Close(), nil)
	f.register(holder, "a")
	for version, client := range []*quorate.Client{reader, holder} {
		must(client.Set(f.ctx, "/a", []byte("x"), int32(version)))
		f.equal(must(next()).Stat.Version, int32(version+1))
		f.equal(must(client.Get(f.ctx, "/a")).Data, []byte("x"))
	}
}

func TestThrottledWritesWaitAndNameTheirLimit(t *testing.T) {
	f := setUp(t)
	config := f.joinTeam("--writes", "5")
	lock := must(f.client.Lock(f.ctx, "/lock"))
	var writers sync.WaitGroup
	for range 20 {
		writers.Go(func() { must(f.client.Set(f.ctx, "/", nil, quorate.AnyVersion)) })
	}
	writers.Wait()
	f.equal(must(f.client.Get(f.ctx, "/")).Stat.Version, int32(20))

	f.administer("", "team", "set", f.name, "--writes", "0")
	f.is(lock.Close(), nil)
	overloaded := &quorate.Error{Kind: pb.ErrorKind_ERROR_KIND_OVERLOADED}
	f.eventually("a timeout names the limit", func() bool {
		ctx, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		_, err := f.client.Lock(ctx, "/lock")
		return errors.Is(err, context.DeadlineExceeded) && errors.Is(err, overloaded)
	})
	config.DisableWriteRetries = true
	f.is(errorOf(f.connect(config).Set(f.ctx, "/", nil, quorate.AnyVersion)), overloaded)
}

func TestShardsOutlastAFullBudgetOfWatches(t *testing.T) {
	f := setUp(t)
	f.joinTeam()
	shards := &ledger{f: f}
	registration := shards.join(f.client, "a", doNothing)
	shards.await("a", 8)
	f.administer("", "team", "set", f.name, "--watches", "0")
	left, renewals := registration.ValidFor(), 0
	f.eventually("the lease is renewed", func() bool {
		previous := left
		if left = registration.ValidFor(); left > previous {
			renewals++
		}
		return renewals > 4 || left == 0
	})
	f.equal(shards.shards[0].Valid(), true)
	f.is(registration.Close(), nil)
}

func TestNodesAreReleasedWithoutRights(t *testing.T) {
	f := setUp(t)
	createOnly := quorate.WithACL(&pb.AclEntry{Permissions: 4, Scheme: "world", Id: "anyone"})
	must(f.client.Create(f.ctx, "/closed", nil, createOnly))
	undeletable := must(f.client.Ephemeral(f.ctx, "/closed/a", nil))
	f.is(must(f.client.Ephemeral(f.ctx, "/unreadable", nil, createOnly)).Close(), nil)
	f.equal(f.children("/"), []string{"closed"})
	f.equal(undeletable.Valid(), true)
	f.is(undeletable.Close(), nil)
	f.is(errorOf(f.client.Get(f.ctx, "/closed/a")), quorate.ErrNoNode)
}

func TestSessionTakesTheRightsOfANewToken(t *testing.T) {
	f := setUp(t)
	config := f.joinTeam()
	config.TokenFile = filepath.Join(t.TempDir(), "token")
	f.is(os.WriteFile(config.TokenFile, []byte(config.Token), 0o600), nil)
	config.Token = ""
	client := f.connect(config)
	node := must(client.Ephemeral(f.ctx, "/a", nil))
	f.is(os.WriteFile(config.TokenFile, f.administer("", "token", "create", f.name+"-other"), 0o600), nil)
	f.eventually("the old rights end", func() bool {
		return errors.Is(errorOf(client.Get(f.ctx, "/a")), quorate.ErrPermissionDenied)
	})
	f.equal(node.Valid(), true)
}

func TestKeysMayBeSavedByWindowsOrFollowTheirCertificate(t *testing.T) {
	f := setUp(t)
	certificate := must(os.ReadFile(setting("TEST_PKI") + "/shop.pem"))
	key := must(os.ReadFile(setting("TEST_PKI") + "/shop-key.pem"))
	for _, content := range [][]byte{
		fmt.Appendf(nil, "\ufeff%s", key),
		bytes.ReplaceAll(key, []byte("\n"), []byte("\r\n")),
		append(certificate, key...),
		fmt.Appendf(nil, "\xff\xfe%s\x00", bytes.Join(bytes.Split(key, nil), []byte{0})),
	} {
		config := secureConfig()
		config.CertFile = setting("TEST_PKI") + "/shop.pem"
		config.KeyFile = filepath.Join(t.TempDir(), "key")
		f.is(os.WriteFile(config.KeyFile, content, 0o600), nil)
		client, err := quorate.New(f.ctx, config)
		f.is(err, nil)
		f.is(errorOf(client.Get(f.ctx, "/apps/shop")), nil)
		client.Close()
	}
}

func TestErrorForAnIndentedKeyNamesTheFileAndTheCause(t *testing.T) {
	f := setUp(t)
	key := must(os.ReadFile(setting("TEST_PKI") + "/shop-key.pem"))
	config := secureConfig()
	config.CertFile = setting("TEST_PKI") + "/shop.pem"
	config.KeyFile = filepath.Join(t.TempDir(), "key")
	f.is(os.WriteFile(config.KeyFile, bytes.ReplaceAll(key, []byte("\n"), []byte("\n  ")), 0o600), nil)
	message := fmt.Sprint(errorOf(quorate.New(f.ctx, config)))
	f.equal(strings.Contains(message, config.KeyFile) && strings.Contains(message, "indentation"), true)
}

func TestInstanceRegistersAgainAfterAClose(t *testing.T) {
	f := setUp(t)
	instance := quorate.NewInstance("a", "127.0.0.1", 9000)
	for _, instance.Generation = range []uint64{7, 7, 0, 0} {
		registration, err := f.client.Register(f.ctx, "web", instance, quorate.WithShards(1, doNothing))
		f.is(err, nil)
		f.is(registration.Close(), nil)
	}
}

func TestPanicCostsOnlyItsShard(t *testing.T) {
	f := setUp(t)
	healthy := make(chan *quorate.Shard, 100)
	failed := make(chan bool, 100)
	f.register(f.client, "a", quorate.WithShards(2, func(shard *quorate.Shard) {
		if shard.Number() == 0 {
			failed <- true
			panic("bad data")
		}
		shard.Confirm()
		healthy <- shard
		<-shard.Revoked()
	}))
	receive(f, failed)
	receive(f, failed)
	f.equal(receive(f, healthy).Valid(), true)
	f.equal(strings.Contains(f.log.String(), "bad data"), true)
}

func TestOneOfManyLocksIsLostAlone(t *testing.T) {
	f := setUpAlone(t)
	locks := make([]*quorate.Lock, 200)
	var takers sync.WaitGroup
	for number := range locks {
		takers.Go(func() { locks[number] = must(f.client.Lock(f.ctx, fmt.Sprint("/", number))) })
	}
	takers.Wait()
	for _, path := range []string{"/0", "/1"} {
		must(f.client.Txn(f.ctx, quorate.OpDelete(path+"/lock-0000000000", 0), quorate.OpDelete(path, 0)))
	}
	// This contender has the name of the deleted one.
	successor := must(f.client.Lock(f.ctx, "/1"))
	for _, lock := range locks[:2] {
		f.endsWith(lock.Context(), quorate.ErrLost)
		f.is(lock.Close(), nil)
	}
	f.is(errorOf(f.client.Txn(f.ctx, successor.Guard(), locks[2].Guard())), nil)
	f.equal(successor.Valid() && locks[2].Valid(), true)
}

func TestLockPassesOnWithoutTheRightToDelete(t *testing.T) {
	f := setUp(t)
	readAndCreate := quorate.WithACL(&pb.AclEntry{Permissions: 5, Scheme: "world", Id: "anyone"})
	must(f.client.Create(f.ctx, "/lock", nil, readAndCreate))
	first := must(f.client.Lock(f.ctx, "/lock"))
	second := inBackground(func() error { return errorOf(f.client.Lock(f.ctx, "/lock")) })
	f.awaitChildren("/lock", 2)
	f.is(first.Close(), nil)
	f.is(receive(f, second), nil)
}
