// Package testhook gives package quoratetest access to a client's session, which is not part of the API.
package testhook

import "context"

// Expire ends the session of a *quorate.Client in the cluster, and waits until the client has noticed that.
var Expire func(ctx context.Context, client any) error
