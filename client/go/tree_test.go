package quorate_test

import (
	"fmt"
	"sync"
	"testing"

	"quorate.invalid/quorate"
)

// withAndWithoutSession runs a test on both paths that a request can take.
func withAndWithoutSession(t *testing.T, test func(*fixture)) {
	t.Parallel()
	for _, sessions := range []string{"100", "0"} {
		t.Run("sessions="+sessions, func(t *testing.T) {
			f := setUp(t)
			f.joinTeam("--sessions", sessions)
			test(f)
		})
	}
}

func TestSubtreeIsCreatedReadAndDeleted(t *testing.T) {
	withAndWithoutSession(t, func(f *fixture) {
		c := f.client
		var writers sync.WaitGroup
		for number := range 8 {
			writers.Go(func() { must(c.Put(f.ctx, fmt.Sprint("/a/b/", number%2), []byte("x"))) })
		}
		writers.Wait()
		f.equal(must(c.CreateWithParents(f.ctx, "/a/q/", nil, quorate.Sequential())), "/a/q/0000000000")
		f.is(errorOf(c.CreateWithParents(f.ctx, "/a/b", nil)), quorate.ErrNodeExists)
		for _, path := range []string{"", "a", "/x//y", "/x/../y", "/x/y/", "/x/.."} {
			f.is(errorOf(c.Put(f.ctx, path, nil)), quorate.ErrBadArguments)
		}
		tree := must(c.Tree(f.ctx, "/a"))
		f.equal([]any{len(tree), string(tree["/a/b/1"].Data), tree["/a/b/1"].Stat.Version}, []any{6, "x", int32(3)})
		f.is(c.Delete(f.ctx, must(c.Create(f.ctx, "/c", nil)), 0), nil)
		f.equal(f.children("/"), []string{"a"})
		f.equal(must(c.DeleteTree(f.ctx, "/a")), 6)
		missing, err := c.Get(f.ctx, "/a")
		f.is(err, quorate.ErrNoNode)
		f.equal(missing.Zxid > tree["/a"].Zxid, true)
	})
}

func TestMissingChrootIsNotCreated(t *testing.T) {
	f := setUp(t)
	client := f.connect(quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}, Chroot: "/" + f.name + "/typo"})
	f.is(errorOf(client.Put(f.ctx, "/a/b", nil)), quorate.ErrNoNode)
}

func TestACLIsReadAndReplaced(t *testing.T) {
	withAndWithoutSession(t, func(f *fixture) {
		must(f.client.Create(f.ctx, "/a", nil))
		entry := &quorate.ACLEntry{Permissions: quorate.PermitRead, Scheme: "world", Id: "anyone"}
		f.is(errorOf(f.client.SetACL(f.ctx, "/a", 1, entry)), quorate.ErrBadVersion)
		f.equal(must(f.client.SetACL(f.ctx, "/a", 0, entry)).Aversion, int32(1))
		entries, _, err := f.client.ACL(f.ctx, "/a")
		f.is(err, nil)
		f.equal(entries[0].Permissions, quorate.PermitRead)
		f.is(errorOf(f.client.Put(f.ctx, "/a", nil)), quorate.ErrPermissionDenied)
	})
}

func TestConfigValueIsSharedWithTheCommandLine(t *testing.T) {
	f := setUp(t)
	config := f.joinTeam()
	name := f.name + ".limits"
	next := pull(f, f.client.WatchConfigValue(f.ctx, name))
	f.equal(must(next()), quorate.ConfigValue{})
	var writers sync.WaitGroup
	for range 3 {
		writers.Go(func() {
			for range 11 {
				must(f.client.SetConfigValue(f.ctx, name, []byte("go")))
			}
		})
	}
	writers.Wait()
	f.equal(must(next()), quorate.ConfigValue{Data: []byte("go"), Revision: 33})
	config.Chroot = ""
	f.equal(must(f.connect(config).Get(f.ctx, "/quorate/config/"+name)).Stat.NumChildren, int32(32))
	f.administer("", "config", "set", name, "cli")
	f.equal(must(next()), quorate.ConfigValue{Data: []byte("cli"), Revision: 34})
	team := f.connect(config)
	f.is(errorOf(team.SetConfigValueIf(f.ctx, name, nil, 33)), quorate.ErrBadVersion)
	f.equal(must(team.SetConfigValueIf(f.ctx, name, nil, 34)), 35)
	f.is(errorOf(team.RollBackConfigValue(f.ctx, name, 3)), quorate.ErrNoNode)
	f.equal(must(team.RollBackConfigValue(f.ctx, name, 34)), 36)
	history := must(team.ConfigHistory(f.ctx, name))
	f.equal(history[0].Revision, 5)
	f.equal(history[31].ConfigValue, quorate.ConfigValue{Data: []byte("cli"), Revision: 36})
	f.is(f.client.DeleteConfigValue(f.ctx, name), nil)
	f.is(f.client.DeleteConfigValue(f.ctx, name), quorate.ErrNoNode)
	f.equal(len(must(team.ConfigHistory(f.ctx, name))), 0)
	f.equal(must(f.client.SetConfigValueIf(f.ctx, name, nil, 0)), 1)
	f.is(errorOf(f.client.ConfigValue(f.ctx, "a/b")), quorate.ErrBadArguments)
	f.is(errorOf(f.client.SetConfigValue(f.ctx, name, make([]byte, 65<<10))), quorate.ErrTooLarge)
}
