// Command driver exposes the Go library to the fault tests. ../README.md describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
)

const (
	commandTimeout = 30 * time.Second
	pollInterval   = 50 * time.Millisecond
	lineBytesMax   = 2 << 20
)

type driver struct {
	client *quorate.Client
	id     string
	port   int

	unlocks       map[string]func() error
	registrations map[string]*quorate.Registration
	channels      map[string]*grpc.ClientConn
	caches        map[string]*quorate.Cache
	stopCallers   func()
	// guards has the quorate.Op of the latest holding of each name.
	guards sync.Map
	// mode has the argument of the latest command `callbacks`.
	mode atomic.Value
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: driver ENDPOINTS ID TTL_MS [TOKEN_FILE]")
	}
	config := quorate.Config{Endpoints: os.Args[1:2], TTL: time.Duration(number(os.Args[3])) * time.Millisecond}
	if len(os.Args) > 4 {
		config.TokenFile = os.Args[4]
	}
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	client, err := quorate.New(ctx, config)
	cancel()
	reply(nil, err)
	if err != nil {
		os.Exit(1)
	}
	defer client.Close()

	d := &driver{
		client:        client,
		id:            os.Args[2],
		port:          serveIdentify(os.Args[2]),
		unlocks:       map[string]func() error{},
		registrations: map[string]*quorate.Registration{},
		channels:      map[string]*grpc.ClientConn{},
		caches:        map[string]*quorate.Cache{},
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, lineBytesMax)
	for lines.Scan() {
		words := strings.Split(lines.Text(), " ")
		reply(d.run(words[0], words[1], words[2:]))
	}
}

func (d *driver) run(command, name string, args []string) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	switch command {
	case "set":
		stat, err := d.client.Set(ctx, name, []byte(args[0]), quorate.AnyVersion)
		return stat.GetVersion(), err
	case "watch":
		node, err := d.client.Get(ctx, name)
		if err == nil {
			go d.watch(name, node.Zxid)
		}
		return nil, err
	case "cache", "mirror":
		cache, err := d.client.Cache(ctx, name)
		d.caches[name] = cache
		if err == nil && command == "mirror" {
			go d.mirror(name, cache)
		}
		return nil, err
	case "stale":
		return d.caches[name].Stale(), nil
	case "config":
		go d.followConfig(name)
		return nil, nil
	case "write":
		go d.write(name, time.Duration(number(args[0]))*time.Millisecond)
		return nil, nil
	case "queue":
		go d.takeTurn(name)
		return nil, nil
	case "lead":
		go d.lead(name)
		return nil, nil
	case "keep":
		_, err := d.client.KeepEphemeral(ctx, name, nil)
		return nil, err
	case "callbacks":
		d.mode.Store(name)
		return nil, nil
	case "close":
		d.client.Close()
		return nil, nil
	case "connected":
		return d.client.State().Connected, nil
	case "report":
		health := map[string]quorate.Health{"passing": quorate.Passing, "critical": quorate.Critical}[args[0]]
		return nil, d.registrations[name].ReportHealth(ctx, health, "")
	case "load":
		return nil, d.registrations[name].ReportLoad(ctx, number(args[0]))
	case "cached":
		return describe(d.caches[name]), nil
	case "callers":
		d.stopCallers = d.startCallers(name, number(args[0]), args[1:])
		return nil, nil
	case "stop":
		d.stopCallers()
		return nil, nil
	case "observe":
		go d.observe(name)
		return nil, nil
	case "ephemeral":
		node, err := d.client.Ephemeral(ctx, name, nil)
		if err == nil {
			go d.track(name, 0, node, node.Context().Done())
		}
		return nil, err
	case "lock":
		d.startHolder(name, func(ctx context.Context) error { return d.lock(ctx, name, args) })
		return nil, nil
	case "put":
		return nil, d.client.Queue(name).Put(ctx, []byte(args[0]))
	case "receive":
		d.startHolder(name, func(ctx context.Context) error { return d.receive(ctx, name, args[0]) })
		return nil, nil
	case "revise":
		go d.revise(name)
		return nil, nil
	case "unlock":
		return nil, d.unlocks[name]()
	case "register":
		return nil, d.register(ctx, name, number(args[0]))
	case "leave":
		return nil, d.registrations[name].Close()
	case "fenced":
		guard, _ := d.guards.Load(name)
		_, err := d.client.Txn(ctx, guard.(quorate.Op), quorate.OpSet(args[0], []byte(args[1]), quorate.AnyVersion))
		return nil, err
	case "owner":
		owner, err := d.client.Owner(ctx, name, args[0])
		return owner.ID, err
	case "call":
		if len(args) > 0 {
			ctx = quorate.WithKey(ctx, args[0])
		}
		return d.callIdentify(ctx, name)
	default:
		return nil, fmt.Errorf("unknown command %q", command)
	}
}

func (d *driver) watch(path string, afterZxid uint64) {
	for event, err := range d.client.Watch(context.Background(), path, afterZxid) {
		switch {
		case err == nil:
			fmt.Println("changed", path, event.Stat.Version)
			d.waitWhile("block")
		case errors.Is(err, quorate.ErrWatchGap):
			fmt.Println("gap", path)
		default:
			log.Print("watch: ", err)
		}
	}
}

func describe(cache *quorate.Cache) string {
	words := []string{"current"}
	if cache.Stale() {
		words[0] = "stale"
	}
	for path, node := range cache.Snapshot() {
		words = append(words, fmt.Sprintf("%s:%d:%d", path, node.Version, crc32.ChecksumIEEE(node.Data)))
	}
	return strings.Join(words, " ")
}

func (d *driver) observe(path string) {
	for leader, err := range d.client.WatchLeader(context.Background(), path) {
		if err != nil {
			log.Print("observe: ", err)
		} else if leader.Token != 0 {
			fmt.Println("saw", string(leader.Value))
		} else {
			fmt.Println("saw nobody")
		}
	}
}

// startHolder runs hold with a context that the command `unlock` ends.
func (d *driver) startHolder(path string, hold func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	closed := make(chan error, 1)
	d.unlocks[path] = func() error {
		cancel()
		return <-closed
	}
	go func() { closed <- hold(ctx) }()
}

func (d *driver) lock(ctx context.Context, path string, mode []string) (err error) {
	var lock interface {
		holding
		Token() uint64
		Context() context.Context
		Close() error
	}
	switch {
	case len(mode) == 0:
		lock, err = d.client.Lock(ctx, path)
	case mode[0] == "read":
		lock, err = d.client.ReadLock(ctx, path)
	default:
		lock, err = d.client.AcquirePermit(ctx, path, number(mode[0]))
	}
	if err != nil {
		log.Print("lock: ", err)
		return nil
	}
	d.track(path, lock.Token(), lock, either(ctx, lock.Context()))
	return lock.Close()
}

func either(first, second context.Context) <-chan struct{} {
	ctx, cancel := context.WithCancel(first)
	context.AfterFunc(second, cancel)
	return ctx.Done()
}

func (d *driver) register(ctx context.Context, service string, shards int) (err error) {
	var options []quorate.RegisterOption
	if shards > 0 {
		options = append(options, quorate.WithShards(shards, func(shard *quorate.Shard) {
			d.waitWhile("block")
			if d.mode.Load() == "throw" {
				panic("the application has a bug")
			}
			shard.Confirm()
			d.track(fmt.Sprintf("%s/%d", service, shard.Number()), shard.Token(), shard, shard.Revoked())
		}))
	}
	instance := quorate.NewInstance(d.id, "127.0.0.1", d.port)
	d.registrations[service], err = d.client.Register(ctx, service, instance, options...)
	return err
}

type holding interface {
	Valid() bool
	Guard() quorate.Op
}

// track prints when a holding begins, and the last time at which it was valid.
func (d *driver) track(name string, token uint64, held holding, ended <-chan struct{}) {
	d.guards.Store(name, held.Guard())
	validAt := time.Now()
	fmt.Println("began", name, token, validAt.UnixMicro())
	for hasEnded := false; !hasEnded; {
		select {
		case <-ended:
			hasEnded = true
		case <-time.After(pollInterval):
		}
		// The clock comes first, so that a pause between the two cannot extend the holding.
		if now := time.Now(); held.Valid() {
			validAt = now
		}
	}
	fmt.Println("ended", name, token, validAt.UnixMicro())
}

func reply(value any, err error) {
	switch {
	case err != nil:
		log.Print(err)
		fmt.Println("error", kindOf(err))
	case value != nil:
		fmt.Println("ok", value)
	default:
		fmt.Println("ok")
	}
}

func kindOf(err error) string {
	if failure, ok := errors.AsType[*quorate.Error](err); ok {
		return strings.TrimPrefix(failure.Kind.String(), "ERROR_KIND_")
	}
	return "OTHER"
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return value
}
