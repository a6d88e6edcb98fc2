// Package testhook gives package quoratetest and the benchmarks access to what is not part of a client's API.
package testhook

import "context"

// Expire ends the session of a *quorate.Client in the cluster, and waits until the client has noticed that.
var Expire func(ctx context.Context, client any) error

// FollowTables reports the version of each table of a service that a *quorate.Client would pass to a balancer. It
// returns when ctx ends or the client is closed.
var FollowTables func(ctx context.Context, client any, service string, report func(version uint64))
