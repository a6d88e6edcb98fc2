// Command instance registers, holds a lock and shards, and routes a key, with generated stubs only.
//
//	instance ID PORT MEMBER...
//
// On a secure cluster, set QUORATE_TLS_CA, QUORATE_TLS_CERT, QUORATE_TLS_KEY and TEAM.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	pb "quorate/v1"
)

var (
	members   []grpc.ClientConnInterface
	namespace = "default"
	lockPath  = "/locks/orders"
)

// transport selects mutual TLS if QUORATE_TLS_CA is set, and otherwise plaintext.
func transport() grpc.DialOption {
	if os.Getenv("QUORATE_TLS_CA") == "" {
		return grpc.WithInsecure()
	}
	authorities, err := os.ReadFile(os.Getenv("QUORATE_TLS_CA"))
	if err != nil {
		log.Fatal("QUORATE_TLS_CA: ", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authorities) {
		log.Fatal("QUORATE_TLS_CA: the file has no certificate")
	}
	own, err := tls.LoadX509KeyPair(os.Getenv("QUORATE_TLS_CERT"), os.Getenv("QUORATE_TLS_KEY"))
	if err != nil {
		log.Fatal("QUORATE_TLS_CERT and QUORATE_TLS_KEY: ", err)
	}
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}
	return grpc.WithTransportCredentials(credentials.NewTLS(config))
}

// call sends a request to one member after another. It returns the response, or nil if the lease or the
// instance is gone, and when the last attempt was sent.
func call[C, Q, R any](stub func(grpc.ClientConnInterface) C,
	method func(C, context.Context, Q, ...grpc.CallOption) (*R, error), request Q) (*R, time.Time) {
	for {
		sent := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		response, err := method(stub(members[0]), ctx, request)
		cancel()
		switch status.Code(err) {
		case codes.OK, codes.FailedPrecondition, codes.NotFound:
			return response, sent
		case codes.InvalidArgument, codes.PermissionDenied, codes.Unauthenticated:
			log.Fatal(err) // every member would reject the request
		}
		log.Print(err)
		members = append(members[1:], members[0])
		time.Sleep(100 * time.Millisecond)
	}
}

// serve runs until the lease ends, and returns true if an operator has removed the instance.
func serve(instance *pb.Instance) bool {
	registered, _ := call(pb.NewRegistryClient, pb.RegistryClient.Register,
		&pb.RegisterRequest{Namespace: namespace, Service: "orders", Instance: instance, TtlMs: 10000, Resume: true})
	lease := registered.GetLease()
	if lease == nil {
		return true
	}
	call(pb.NewLocksClient, pb.LocksClient.Enqueue, &pb.EnqueueRequest{Lease: lease, Path: lockPath})
	request := &pb.RenewRequest{Lease: lease, ShardCount: 64, WaitMs: 1000}
	for {
		held, sent := call(pb.NewShardsClient, pb.ShardsClient.Renew, request)
		if held == nil {
			return false
		}
		// Request handlers may use the lock and the confirmed shards until this time.
		validUntil := sent.Add(time.Duration(held.ValidMs) * time.Millisecond)
		request.KnownDigest, request.Confirmed, request.Released = held.Digest, nil, nil
		for _, grant := range held.Shards {
			if grant.Revoked {
				request.Released = append(request.Released, grant) // once its requests have finished
			} else {
				request.Confirmed = append(request.Confirmed, grant) // once its state is loaded
			}
		}
		if !held.Registered && len(held.Shards) == 0 {
			call(pb.NewLocksClient, pb.LocksClient.Release, &pb.ReleaseRequest{Lease: lease})
			return true
		}
		located, _ := call(pb.NewRingClient, pb.RingClient.Locate,
			&pb.LocateRequest{Namespace: namespace, Service: "orders", Key: []byte("customer-42")})
		fmt.Printf("lock=%d shards=%d valid_ms=%d customer-42=%s\n", held.Locks[lockPath],
			len(request.Confirmed), time.Until(validUntil).Milliseconds(), located.GetHolder().GetId())
	}
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: instance ID PORT MEMBER...")
	}
	port, err := strconv.ParseUint(os.Args[2], 10, 16)
	if err != nil {
		log.Fatal(err)
	}
	if team := os.Getenv("TEAM"); team != "" {
		namespace, lockPath = team, "/apps/"+team+lockPath
	}
	for _, address := range os.Args[3:] {
		member, err := grpc.Dial(address, transport(), grpc.WithBackoffMaxDelay(time.Second))
		if err != nil {
			log.Fatal(err)
		}
		members = append(members, member)
	}
	instance := &pb.Instance{Id: os.Args[1], Address: "127.0.0.1", Ports: map[string]uint32{"main": uint32(port)}}
	instance.Generation = uint64(time.Now().UnixMilli())
	for !serve(instance) {
		log.Print("the lease has ended; registering again")
	}
}
