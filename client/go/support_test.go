package quorate_test

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

// fixture gives a test its own chroot and namespace in the cluster that test.sh has started.
type fixture struct {
	*testing.T
	ctx  context.Context
	name string
	// admin has no chroot.
	admin, client *quorate.Client
	log           logBuffer
}

func setUp(t *testing.T) *fixture {
	t.Parallel()
	return setUpAlone(t)
}

// setUpAlone is for a test that needs so much CPU time that the leases of concurrent tests could expire.
func setUpAlone(t *testing.T) *fixture {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	t.Cleanup(cancel)
	f := &fixture{T: t, ctx: ctx, name: "t" + strings.ToLower(rand.Text()[:10])}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.log.String())
		}
	})
	f.admin = f.connect(quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}})
	must(f.admin.Create(ctx, "/"+f.name, nil))
	f.client = f.connectTo(setting("TEST_MEMBERS"))
	return f
}

func setting(name string) string {
	if os.Getenv(name) == "" {
		panic(name + " is not set: run the tests with test.sh")
	}
	return os.Getenv(name)
}

func (f *fixture) connect(config quorate.Config) *quorate.Client {
	config.Namespace = f.name
	config.Logger = slog.New(slog.NewTextHandler(&f.log, nil))
	client := must(quorate.New(f.ctx, config))
	f.Cleanup(client.Close)
	return client
}

func (f *fixture) connectTo(endpoints string) *quorate.Client {
	return f.connect(quorate.Config{Endpoints: []string{endpoints + "/" + f.name}})
}

func (f *fixture) equal(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Fatalf("got %v, want %v", got, want)
	}
}

func (f *fixture) is(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Fatalf("got the error %v, want %v", err, want)
	}
}

func (f *fixture) eventually(what string, condition func() bool) {
	f.Helper()
	for !condition() {
		time.Sleep(50 * time.Millisecond)
		if f.ctx.Err() != nil {
			f.Fatal("timed out waiting until", what)
		}
	}
}

func (f *fixture) endsWith(ctx context.Context, cause error) {
	f.Helper()
	receive(f, ctx.Done())
	f.is(context.Cause(ctx), cause)
}

func (f *fixture) children(path string) []string {
	f.Helper()
	names, _, err := f.client.Children(f.ctx, path)
	if !errors.Is(err, quorate.ErrNoNode) {
		f.is(err, nil)
	}
	return names
}

func (f *fixture) awaitChildren(path string, count int) {
	f.Helper()
	f.eventually(path+" has the expected children", func() bool { return len(f.children(path)) == count })
}

func receive[T any](f *fixture, channel <-chan T) (value T) {
	f.Helper()
	select {
	case value = <-channel:
	case <-f.ctx.Done():
		f.Fatal("timed out waiting for a channel")
	}
	return value
}

func inBackground[T any](run func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- run() }()
	return result
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
