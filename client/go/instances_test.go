package quorate_test

import (
	"iter"
	"testing"

	"quorate.invalid/quorate"
)

func TestWatchedInstancesCatchUpAfterAnOutage(t *testing.T) {
	f := setUp(t)
	ids := func(instances []*quorate.Instance, err error) (joined string) {
		for _, instance := range must(instances, err) {
			joined += instance.Id
		}
		return joined
	}
	client, proxy := f.connectThroughProxy()
	next, stop := iter.Pull2(client.WatchInstances(f.ctx, "web"))
	defer stop()
	await := func(want string) {
		f.equal(ids(f.client.Instances(f.ctx, "web")), want)
		f.eventually("the watch yields "+want, func() bool {
			instances, err, _ := next()
			return ids(instances, err) == want
		})
	}
	await("")
	b := must(f.client.Register(f.ctx, "web", quorate.NewInstance("b", "127.0.0.1", 2)))
	a := must(f.client.Register(f.ctx, "web", quorate.NewInstance("a", "127.0.0.1", 1)))
	await("ab")
	f.is(a.Close(), nil)
	await("b")
	proxy.cut()
	f.is(b.Close(), nil)
	f.listenAs("c", "")
	proxy.heal()
	await("c")
}
