// Command caller exposes the Go library to the routing suite, whose README.md describes the protocol.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate.invalid/quorate"
)

func main() {
	client := must(quorate.New(context.Background(), quorate.Config{Endpoints: os.Args[1:2]}))
	defer client.Close()
	files := quorate.InstanceTLS{CAFile: os.Args[3], CertFile: os.Args[4], KeyFile: os.Args[5]}
	var channel *grpc.ClientConn
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if words[0] == "call" {
			results := callAll(channel, words[1], words[2], must(strconv.Atoi(words[3])), words[4:])
			fmt.Println("ok", strings.Join(results, " "))
			continue
		}
		if channel != nil {
			channel.Close()
		}
		options := []grpc.DialOption{quorate.WithZone(os.Args[2]), quorate.WithInstanceTLS(files)}
		if slices.Contains(words[2:], "idempotent") {
			options = append(options, quorate.WithIdempotentCalls())
		}
		channel = must(client.Dial("quorate:///"+words[1], options...))
		fmt.Println("ok")
	}
}

func callAll(channel *grpc.ClientConn, method, header string, concurrency int, keys []string) []string {
	ctx := context.Background()
	if name, value, ok := strings.Cut(header, ":"); ok {
		ctx = metadata.AppendToOutgoingContext(ctx, name, value)
	}
	results := make([]string, len(keys))
	slots := make(chan struct{}, concurrency)
	var calls sync.WaitGroup
	for index, key := range keys {
		slots <- struct{}{}
		calls.Go(func() {
			results[index] = key + "=" + call(ctx, channel, method, key)
			<-slots
		})
	}
	calls.Wait()
	return results
}

func call(ctx context.Context, channel *grpc.ClientConn, method, key string) string {
	if key != "-" {
		ctx = quorate.WithKey(ctx, key)
	}
	var instance wrapperspb.StringValue
	if err := channel.Invoke(ctx, method, wrapperspb.String("go"), &instance); err != nil {
		log.Print(err)
		return strconv.Itoa(int(status.Code(err)))
	}
	return instance.Value
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
