package quorate

import (
	"context"
	"errors"
	"net"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"quorate.invalid/quorate/internal/routing"
)

// credentialsFor returns the credentials of a gRPC connection, or nil if those of the channel apply unchanged. A bundle
// is the only way to add to credentials that the application has passed as an option.
func (c *caller) credentialsFor(address routing.Address, channel balancer.BuildOptions) credentials.Bundle {
	bundle := instanceBundle{transport: channel.DialCreds}
	if own := channel.CredsBundle; own != nil {
		bundle = instanceBundle{own.TransportCredentials(), own.PerRPCCredentials()}
	}
	switch {
	case c.tls != nil && address.UsesTLS:
		bundle.transport = reloadingCredentials{credentials.NewTLS(nil), c, address}
	case c.tls != nil:
		bundle.transport = insecure.NewCredentials()
	case address.UsesTLS && bundle.transport.Info().SecurityProtocol != "tls":
		// This is no error, because a sidecar may secure the connection.
		c.client.warnOnce(c.name.host() + " asks for TLS, which the channel's credentials lack; use WithInstanceTLS")
		return nil
	case address.Identity != nil:
		bundle.transport = identityCredentials{bundle.transport, c, address.Identity.Names}
	default:
		return nil
	}
	return bundle
}

type instanceBundle struct {
	transport credentials.TransportCredentials
	perCall   credentials.PerRPCCredentials
}

func (b instanceBundle) TransportCredentials() credentials.TransportCredentials { return b.transport }

func (b instanceBundle) PerRPCCredentials() credentials.PerRPCCredentials { return b.perCall }

func (instanceBundle) NewWithMode(string) (credentials.Bundle, error) {
	return nil, errors.ErrUnsupported
}

// reloadingCredentials uses the current content of the files of [WithInstanceTLS].
type reloadingCredentials struct {
	credentials.TransportCredentials
	caller  *caller
	address routing.Address
}

func (c reloadingCredentials) ClientHandshake(
	ctx context.Context, _ string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	config := c.caller.tlsConfig(c.address)
	return credentials.NewTLS(config).ClientHandshake(ctx, config.ServerName, raw)
}

// identityCredentials checks the service's identity after the application's own verification.
type identityCredentials struct {
	credentials.TransportCredentials
	caller *caller
	names  []string
}

func (c identityCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	// Some libraries' credentials return only their own AuthInfo, and so hide the certificate.
	secured, ok := info.(credentials.TLSInfo)
	if !ok || len(secured.State.PeerCertificates) == 0 {
		c.caller.client.warnOnce("the channel's credentials prevent a check of the identity of " + c.caller.name.host())
		return conn, info, nil
	}
	if err := verifyNames(secured.State.PeerCertificates[0], c.names); err != nil {
		conn.Close()
		return nil, nil, err
	}
	return conn, info, nil
}
