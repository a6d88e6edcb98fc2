package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"time"
)

// These constants and the structs below follow ZooKeeper's wire format. A library would decode every child's name.
const (
	opGetChildren   = 8
	opPing          = 11
	xidNotification = -1
	xidPing         = -2
	passwordLength  = 16
)

const followerSessionTimeout = 30 * time.Second

type zookeeperSession struct {
	ID             int64
	PasswordLength int32
	Password       [passwordLength]byte
}

type connectRequest struct {
	ProtocolVersion int32
	LastZxid        uint64
	TimeoutMillis   int32
	Session         zookeeperSession
	ReadOnly        bool
}

type connectResponse struct {
	ProtocolVersion, TimeoutMillis int32
	Session                        zookeeperSession
}

type requestHeader struct{ Xid, Op int32 }

type replyHeader struct {
	Xid  int32
	Zxid uint64
	Err  int32
}

type childrenRequest struct {
	Header     requestHeader
	PathLength int32
	Path       [len(servicePath)]byte
	Watch      bool
}

// followZooKeeper lists the children with a watch, and does so again whenever the watch fires.
func followZooKeeper(ctx context.Context, f *follower) error {
	conn, err := f.dial(ctx, f.member.zookeeper.address())
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	frames := &frameConn{writer: conn, reader: bufio.NewReader(conn)}
	if err := resumeSession(frames, f); err != nil {
		return err
	}
	go func() {
		for sleep(ctx, followerSessionTimeout/3) {
			if frames.send(requestHeader{xidPing, opPing}) != nil {
				conn.Close()
			}
		}
	}()

	request := childrenRequest{Header: requestHeader{Op: opGetChildren}, Watch: true}
	request.PathLength = int32(copy(request.Path[:], servicePath))
	for {
		request.Header.Xid++
		if err := frames.send(request); err != nil {
			return err
		}
		var reply replyHeader
		for reply.Xid != xidNotification {
			if err := frames.receive(&reply); err != nil {
				return err
			}
			if reply.Err != 0 {
				return fmt.Errorf("listing %s: error code %d", servicePath, reply.Err)
			}
			if reply.Xid > 0 {
				f.version = reply.Zxid
				f.record(frames.last)
			}
		}
	}
}

// resumeSession continues the follower's session, or opens one if it has none.
func resumeSession(frames *frameConn, f *follower) error {
	f.session.PasswordLength = passwordLength
	timeout := int32(followerSessionTimeout.Milliseconds())
	if err := frames.send(connectRequest{LastZxid: f.version, TimeoutMillis: timeout, Session: f.session}); err != nil {
		return err
	}
	var response connectResponse
	if err := frames.receive(&response); err != nil {
		return err
	}
	if response.TimeoutMillis <= 0 {
		f.session = zookeeperSession{}
		return errExpired
	}
	f.session = response.Session
	return nil
}

// frameConn exchanges frames that start with their length.
type frameConn struct {
	writer io.Writer
	reader io.Reader
	last   []byte
}

// send writes a frame in one call, so that a concurrent ping cannot split it.
func (c *frameConn) send(request any) error {
	length := binary.BigEndian.AppendUint32(nil, uint32(binary.Size(request)))
	frame, err := binary.Append(length, binary.BigEndian, request)
	if err == nil {
		_, err = c.writer.Write(frame)
	}
	return err
}

// receive reads a frame into c.last, and decodes its start into header.
func (c *frameConn) receive(header any) error {
	var length uint32
	if err := binary.Read(c.reader, binary.BigEndian, &length); err != nil {
		return err
	}
	c.last = slices.Grow(c.last[:0], int(length))[:length]
	if _, err := io.ReadFull(c.reader, c.last); err != nil {
		return err
	}
	_, err := binary.Decode(c.last, binary.BigEndian, header)
	return err
}
