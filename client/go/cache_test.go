package quorate_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

func (f *fixture) awaitCurrent(cache *quorate.Cache, path string) {
	f.Helper()
	tree := must(f.client.Tree(f.ctx, path))
	isSame := func(a quorate.CachedNode, b quorate.Node) bool {
		return a.Mzxid == b.Stat.Mzxid && bytes.Equal(a.Data, b.Data)
	}
	f.eventually("the cache equals the tree", func() bool {
		return !cache.Stale() && maps.EqualFunc(cache.Snapshot(), tree, isSame)
	})
}

func TestCacheShowsOnlyWholeTransactions(t *testing.T) {
	withAndWithoutSession(t, func(f *fixture) {
		for _, path := range []string{"/tls/small", "/tls/large", "/other"} {
			must(f.client.Put(f.ctx, path, []byte{0}))
		}
		const last = 60
		written := inBackground(func() error {
			for number := byte(1); number <= last; number++ {
				must(f.client.Txn(f.ctx,
					quorate.OpSet("/tls/small", []byte{number}, quorate.AnyVersion),
					quorate.OpCreate("/tls/probe", make([]byte, 2000)),
					quorate.OpSet("/tls/large", bytes.Repeat([]byte{number}, 2000), quorate.AnyVersion),
					quorate.OpDelete("/tls/probe", 0),
					quorate.OpSet("/other", nil, quorate.AnyVersion)))
			}
			return nil
		})
		cache := must(f.client.Cache(f.ctx, "/tls"))
		values := map[string][]byte{}
		for changes, err := range cache.Changes(f.ctx) {
			f.is(err, nil)
			for _, change := range changes {
				values[change.Path] = change.New.Data
			}
			f.equal([]any{len(values), values["/tls/large"][0]}, []any{3, values["/tls/small"][0]})
			if values["/tls/small"][0] == last {
				break
			}
		}
		receive(f, written)
	})
}

func TestCacheFollowsARootThatComesAndGoes(t *testing.T) {
	f := setUp(t)
	cache := must(f.client.Cache(f.ctx, "/a"))
	next := pull(f, cache.Changes(f.ctx))
	f.equal(len(must(next())), 0)
	must(f.client.Put(f.ctx, "/a/b", nil))
	f.equal(len(must(next())), 2)
	f.equal(cache.Children("/a"), []string{"b"})
	must(f.client.DeleteTree(f.ctx, "/a"))
	f.equal(must(next())[1].New == nil, true)
	f.equal(len(cache.Snapshot())+len(cache.Children("/a")), 0)
	cache.Close()
	f.is(errorOf(next()), quorate.ErrClosed)
	f.is(cache.Err(), quorate.ErrClosed)
}

func TestCacheOutlastsADenial(t *testing.T) {
	f := setUp(t)
	config := f.joinTeam()
	cache := must(f.client.Cache(f.ctx, "/"))
	f.administer("", "role", "revoke", f.name, "token:"+f.name)
	f.eventually("the cache is stale", func() bool { return errors.Is(cache.Err(), quorate.ErrPermissionDenied) })
	f.is(errorOf(f.client.Cache(f.ctx, "/")), quorate.ErrPermissionDenied)
	f.administer("", "create", config.Chroot+"/a", "missed")
	f.administer("", "role", "grant", f.name, "token:"+f.name)
	f.awaitCurrent(cache, "/")
}

// switchedConn fails while its switch is off.
type switchedConn struct {
	net.Conn
	isOff *atomic.Bool
}

func (c switchedConn) Write(data []byte) (int, error) {
	if c.isOff.Load() {
		c.Close()
	}
	return c.Conn.Write(data)
}

func TestCacheAndConfigValueCatchUpAfterAGap(t *testing.T) {
	f := setUpAlone(t)
	// The gap would hit the other tests' watches in a shared cluster.
	server := quoratetest.Start(t)
	f.client = server.Client()
	var isOff atomic.Bool
	config := server.Config()
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(_ context.Context, to string) (net.Conn, error) {
		conn, err := net.Dial("tcp", to)
		return switchedConn{conn, &isOff}, err
	})}
	client := f.connect(config)

	// These nodes need two pages.
	ops := []quorate.Op{quorate.OpCreate("/a", nil)}
	for number := range 1500 {
		ops = append(ops, quorate.OpCreate(fmt.Sprint("/a/", number), make([]byte, 1000)))
	}
	must(f.client.Txn(f.ctx, ops...))
	cache := must(client.Cache(f.ctx, "/a"))
	nextChanges := pull(f, cache.Changes(f.ctx))
	f.equal(len(must(nextChanges())), 1501)
	nextValue := pull(f, client.WatchConfigValue(f.ctx, "limits"))
	must(nextValue())

	isOff.Store(true)
	f.eventually("the cache is stale", cache.Stale)
	must(f.client.Txn(f.ctx, quorate.OpDelete("/a/1", 0), quorate.OpSet("/a/2", nil, 0)))
	must(f.client.SetConfigValue(f.ctx, "limits", nil))
	// The change log retains 32 MiB.
	filler := must(f.client.Create(f.ctx, "/"+strings.Repeat("n", 3000), nil))
	for index := range ops {
		ops[index] = quorate.OpSet(filler, make([]byte, 1024), quorate.AnyVersion)
	}
	for range 45 {
		must(f.client.Txn(f.ctx, ops[:200]...))
	}
	isOff.Store(false)

	f.equal(len(must(nextChanges())), 2)
	f.awaitCurrent(cache, "/a")
	f.equal(must(nextValue()).Revision, 1)
	f.equal(strings.Contains(f.log.String(), "loading a cache again"), true)
}
