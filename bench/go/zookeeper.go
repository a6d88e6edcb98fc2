package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/go-zookeeper/zk"
)

// servicePath has a child for each instance. The child's name holds the address, so followers need not read its data.
const servicePath = "/" + serviceName

// zookeeperProduct runs ZooKeeper with the timing of its sample configuration, and the heap of its start script.
type zookeeperProduct struct{}

func (zookeeperProduct) command(m member, all []member) ([]string, error) {
	settings := []string{
		"tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false",
		"dataDir=" + m.dir, "clientPortAddress=127.0.0.1", fmt.Sprint("clientPort=", m.zookeeper),
	}
	for _, other := range all {
		settings = append(settings, fmt.Sprintf("server.%d=%s:%d", other.id, other.peer.address(), other.extra))
	}
	file := filepath.Join(m.dir, "zoo.cfg")
	err := errors.Join(
		os.WriteFile(file, []byte(strings.Join(settings, "\n")), 0o600),
		os.WriteFile(filepath.Join(m.dir, "myid"), fmt.Append(nil, m.id), 0o600),
	)
	return []string{
		"java", "-Xmx1000m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", filepath.Join(os.Getenv("PEERS"), "zookeeper", "*"),
		"org.apache.zookeeper.server.quorum.QuorumPeerMain", file,
	}, err
}

func (zookeeperProduct) connect(ctx context.Context, m member, _ string) (client, error) {
	conn, _, err := zk.Connect([]string{m.zookeeper.address()}, sessionTTL, zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, conn.Close)
	c := zookeeperClient{conn}
	return c, errors.Join(c.create(servicePath), c.create("/bystander"))
}

func (zookeeperProduct) term(ctx context.Context, m member) (uint64, error) {
	conn, err := net.Dial("tcp", m.zookeeper.address())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return 0, err
	}
	status, err := io.ReadAll(conn)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "Zxid:")
	var zxid uint64
	if _, err := fmt.Sscan(rest, &zxid); err != nil {
		return 0, fmt.Errorf("no zxid in %q", status)
	}
	// The epoch is the upper half of a zxid.
	return zxid >> 32, nil
}

type zookeeperClient struct{ conn *zk.Conn }

func (c zookeeperClient) register(_ context.Context, instance int) error {
	return c.create(servicePath + "/" + instanceEndpoint(instance))
}

func (c zookeeperClient) deregister(_ context.Context, instance int) error {
	if err := c.conn.Delete(servicePath+"/"+instanceEndpoint(instance), -1); !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	return nil
}

func (c zookeeperClient) write(context.Context) error {
	_, err := c.conn.Set("/bystander", []byte("value"), -1)
	return err
}

func (c zookeeperClient) openSession(context.Context) (func() error, error) {
	// The library renews the connection's session, and replaces it after an expiry.
	id := c.conn.SessionID()
	return func() error {
		_, _, err := c.conn.Exists("/bystander")
		if c.conn.SessionID() != id {
			return errExpired
		}
		return err
	}, nil
}

func (c zookeeperClient) create(path string) error {
	if _, err := c.conn.Create(path, nil, 0, zk.WorldACL(zk.PermAll)); !errors.Is(err, zk.ErrNodeExists) {
		return err
	}
	return nil
}
