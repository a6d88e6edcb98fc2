package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
)

const memberCount = 3

// product starts and calls one kind of server.
type product interface {
	// command writes a member's configuration, and returns its command line.
	command(m member, all []member) ([]string, error)
	// connect returns a client for the workload, whose connection lasts until ctx ends.
	connect(ctx context.Context, m member, workload string) (client, error)
	// term returns the member's term or epoch. It fails while the member knows no leader.
	term(ctx context.Context, m member) (uint64, error)
}

// client writes through one member. Its methods must be safe to retry, and to call concurrently.
type client interface {
	register(ctx context.Context, instance int) error
	deregister(ctx context.Context, instance int) error
	// write sets a key that has no followers.
	write(ctx context.Context) error
	// openSession returns a function that renews a new session, and fails with errExpired once that has ended.
	openSession(ctx context.Context) (renew func() error, err error)
}

// member holds the directory and ports of one server.
type member struct {
	id  int
	dir string
	// The extra port serves Quorate's metrics, Consul's gossip or ZooKeeper's elections.
	grpc, consul, zookeeper, dns, peer, extra port
}

func (m member) logFile() string { return m.dir + ".log" }

type port int

func (p port) address() string { return fmt.Sprintf("127.0.0.1:%d", p) }

// cluster owns the members' processes.
type cluster struct {
	dir string
	// fail is called when a member exits, unless it was killed on purpose.
	fail   func(error)
	killed sync.Map

	members []member
	pids    []int
	exited  sync.WaitGroup
}

// add starts further members, which run until ctx ends.
func (c *cluster) add(ctx context.Context, product product, count int) error {
	if err := c.assignPorts(count); err != nil {
		return err
	}
	for _, m := range c.members[len(c.pids):] {
		if err := os.Mkdir(m.dir, 0o700); err != nil {
			return err
		}
		arguments, err := product.command(m, c.members)
		if err != nil {
			return err
		}
		output, err := os.Create(m.logFile())
		if err != nil {
			return err
		}
		defer output.Close()
		command := exec.CommandContext(ctx, arguments[0], arguments[1:]...)
		command.Stdout = output
		command.Stderr = output
		// The members must not outlive a crash of the benchmark.
		command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := command.Start(); err != nil {
			return err
		}
		c.pids = append(c.pids, command.Process.Pid)
		c.exited.Go(func() {
			err := command.Wait()
			if _, isKilled := c.killed.Load(m.id); !isKilled {
				c.fail(fmt.Errorf("member %d exited: %v", m.id, err))
			}
		})
	}
	return nil
}

// kill ends a member as a crash would, and forgets it.
func (c *cluster) kill(m member) error {
	index := slices.Index(c.members, m)
	pid := c.pids[index]
	c.killed.Store(m.id, true)
	c.members = slices.Delete(c.members, index, index+1)
	c.pids = slices.Delete(c.pids, index, index+1)
	return syscall.Kill(pid, syscall.SIGKILL)
}

func (c *cluster) assignPorts(count int) error {
	for range count {
		id := len(c.members) + 1
		m := member{id: id, dir: filepath.Join(c.dir, fmt.Sprint("member-", id))}
		for _, field := range []*port{&m.grpc, &m.consul, &m.zookeeper, &m.dns, &m.peer, &m.extra} {
			listener, err := listenOnFreePort()
			if err != nil {
				return err
			}
			// All listeners stay open until the end, so that the ports differ.
			defer listener.Close()
			*field = port(listener.Addr().(*net.TCPAddr).Port)
		}
		c.members = append(c.members, m)
	}
	return nil
}

// listenOnFreePort stays below Linux's ephemeral ports, which a connection could take before the member starts. It also
// stays below the ports that the tests reserve.
func listenOnFreePort() (listener net.Listener, err error) {
	for range 100 {
		if listener, err = net.Listen("tcp", port(10_000+rand.N(1000)).address()); err == nil {
			break
		}
	}
	return listener, err
}

// checkLogs fails if a member has run out of descriptors, which its clients may notice only as a delay.
func (c *cluster) checkLogs() error {
	for _, m := range c.members[:len(c.pids)] {
		text, err := os.ReadFile(m.logFile())
		if err != nil {
			return err
		}
		if mentionsDescriptors(text) {
			return fmt.Errorf("member %d: %w", m.id, errDescriptors)
		}
	}
	return nil
}

// mentionsDescriptors recognises EMFILE and ENFILE by their text, which is all that logs and gRPC errors keep.
func mentionsDescriptors(text []byte) bool {
	return bytes.Contains(bytes.ToLower(text), []byte(syscall.EMFILE.Error()))
}
