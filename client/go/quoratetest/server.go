// Package quoratetest runs a real Quorate cluster for a test.
package quoratetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/internal/testhook"
)

const (
	timeout = time.Minute
	// Another program can take a port between the search and the start.
	startAttempts = 3
	// The ports lie below those that operating systems give to outgoing connections.
	portMin, portBlocks, portsPerBlock = 10_000, 220, 100
)

// portOffsets are those of a member's client, peer, HTTP and console ports.
var portOffsets = []int{0, 1, 80, 85}

// Server is an empty cluster of one member. It stops, and its data is deleted, when its test ends.
type Server struct {
	t        testing.TB
	endpoint string
}

// Start runs `quorated dev` on free ports, and waits until it serves. The program is the one that the environment
// variable QUORATED names, or else the one on the PATH. If there is none, the test fails.
func Start(t testing.TB) *Server {
	t.Helper()
	program, err := exec.LookPath(cmp.Or(os.Getenv("QUORATED"), "quorated"))
	if err != nil {
		t.Fatalf("quoratetest needs the program quorated: put it on the PATH, or set QUORATED to its path (%v)", err)
	}
	server := &Server{t: t}
	for range startAttempts {
		if err = server.start(program); err == nil {
			return server
		}
	}
	t.Fatalf("quoratetest cannot start %s: %v", program, err)
	return nil
}

// Endpoint returns the member's HOST:PORT.
func (s *Server) Endpoint() string { return s.endpoint }

// Config returns the configuration for a client of this cluster.
func (s *Server) Config() quorate.Config { return quorate.Config{Endpoints: []string{s.endpoint}} }

// Client returns a new client, which is closed when the test ends.
func (s *Server) Client() *quorate.Client {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	client, err := quorate.New(ctx, s.Config())
	if err != nil {
		s.t.Fatalf("quoratetest cannot connect: %v", err)
	}
	s.t.Cleanup(client.Close)
	return client
}

// Expire ends a client's leases, as a long outage would. When it returns, the client's locks, ephemeral nodes and
// shards are lost, and the client has begun to recover.
func (s *Server) Expire(client *quorate.Client) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := testhook.Expire(ctx, client); err != nil {
		s.t.Fatalf("quoratetest cannot expire the leases: %v", err)
	}
}

func (s *Server) start(program string) error {
	port, err := s.reservePorts()
	if err != nil {
		return err
	}
	s.endpoint = address(port)
	directory := s.t.TempDir()
	log, err := os.Create(filepath.Join(directory, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	command := exec.Command(program, "dev", "--members", "1", "--listen", "127.0.0.1", "--port", strconv.Itoa(port),
		"--consul-port", "0", "--data-dir", filepath.Join(directory, "data"))
	command.Stdout = log
	command.Stderr = log
	running, err := startProcess(command)
	if err != nil {
		return err
	}
	s.t.Cleanup(func() {
		_ = command.Process.Kill() // fails if it has already exited
		<-running.Done()
	})
	if err := s.awaitServing(running); err != nil {
		output, _ := os.ReadFile(log.Name())
		return fmt.Errorf("%w\n%s", err, output)
	}
	return nil
}

func (s *Server) awaitServing(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	config := s.Config()
	config.Logger = slog.New(slog.DiscardHandler)
	client, err := quorate.New(ctx, config)
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(ctx, "/")
	return err
}

// reservePorts returns the first port of a free block. It listens on the block's last port until the test ends, which
// keeps tests in other processes from choosing the same block.
func (s *Server) reservePorts() (int, error) {
	for _, block := range rand.Perm(portBlocks) {
		port := portMin + block*portsPerBlock
		reservation, err := net.Listen("tcp", address(port+portsPerBlock-1))
		if err != nil {
			continue
		}
		if areFree(port) {
			s.t.Cleanup(func() { reservation.Close() })
			return port, nil
		}
		reservation.Close()
	}
	return 0, errors.New("there are no free ports on 127.0.0.1")
}

func areFree(port int) bool {
	for _, offset := range portOffsets {
		listener, err := net.Listen("tcp", address(port+offset))
		if err != nil {
			return false
		}
		listener.Close()
	}
	return true
}

func address(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
