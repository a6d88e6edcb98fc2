// The path is below the library's, so that the benchmark may import its internal test hooks.
module quorate.invalid/quorate/bench/go

go 1.26.0

replace quorate.invalid/quorate => ../../client/go

require (
	google.golang.org/grpc v1.85.0
	quorate.invalid/quorate v0.0.0
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/go-zookeeper/zk v1.0.4
	golang.org/x/net v0.60.0
	golang.org/x/sys v0.48.0
	golang.org/x/text v0.42.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260817212433-ac3dfec99bb1 // indirect
	google.golang.org/protobuf v1.36.12
)
