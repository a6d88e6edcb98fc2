package quorate

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/routing"
	"quorate.invalid/quorate/internal/transport"
)

// InstanceTLS names the PEM files for connections to a service's instances. They are read for each new connection.
type InstanceTLS struct {
	// CAFile has the CAs that issue the instances' certificates. It defaults to those of the operating system.
	CAFile string
	// CertFile and KeyFile are the caller's certificate and key, for instances that require one.
	CertFile, KeyFile string
	// ServerName is the DNS name or SPIFFE id that instances must have while the service's policy has no identity. It
	// defaults to SERVICE.NAMESPACE.
	ServerName string
}

// WithInstanceTLS lets the registry decide how each connection is secured, and replaces any transport credentials. The
// caller uses TLS if the service has an identity or the instance a protocol such as grpcs, and otherwise plaintext.
func WithInstanceTLS(files InstanceTLS) CallerOption {
	return CallerOption{configure: func(c *caller) error {
		c.tls = &instanceFiles{InstanceTLS: files}
		return c.tls.reload()
	}}
}

// instanceFiles keeps the last usable content of each file.
type instanceFiles struct {
	InstanceTLS
	roots       atomic.Pointer[x509.CertPool]
	certificate atomic.Pointer[tls.Certificate]
}

func (f *instanceFiles) reload() error { return errors.Join(f.reloadRoots(), f.reloadCertificate()) }

func (f *instanceFiles) reloadRoots() error {
	if f.CAFile == "" {
		return nil
	}
	pem, err := transport.ReadPEM(f.CAFile)
	if err != nil {
		return failure.BadArguments("InstanceTLS.CAFile: %v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return failure.BadArguments("InstanceTLS.CAFile: %s has no certificate", f.CAFile)
	}
	f.roots.Store(roots)
	return nil
}

func (f *instanceFiles) reloadCertificate() error {
	if f.CertFile == "" && f.KeyFile == "" {
		return nil
	}
	certificate, err := transport.LoadKeyPair(f.CertFile, f.KeyFile)
	if err != nil {
		return failure.BadArguments("InstanceTLS.CertFile and KeyFile: %v", err)
	}
	f.certificate.Store(&certificate)
	return nil
}

// tlsConfig returns the settings for one connection to an instance.
func (c *caller) tlsConfig(address routing.Address) *tls.Config {
	files := cmp.Or(c.tls, &instanceFiles{})
	if err := files.reload(); err != nil {
		// A certificate and its key cannot be renewed at the same moment.
		c.client.faults.Report("keeping the previous TLS files for instances", err)
	}
	serverName := cmp.Or(address.ServerName, c.name.host())
	names := []string{cmp.Or(files.ServerName, serverName)}
	if address.Identity != nil {
		names = address.Identity.Names
	} else if !isSpiffeID(names[0]) {
		serverName = names[0]
	}
	config := &tls.Config{
		ServerName: serverName,
		// The built-in verification knows only one host name, so VerifyConnection replaces it.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			options := x509.VerifyOptions{Roots: files.roots.Load(), Intermediates: x509.NewCertPool()}
			for _, intermediate := range state.PeerCertificates[1:] {
				options.Intermediates.AddCert(intermediate)
			}
			if _, err := state.PeerCertificates[0].Verify(options); err != nil {
				return err
			}
			return verifyNames(state.PeerCertificates[0], names)
		},
	}
	if certificate := files.certificate.Load(); certificate != nil {
		config.Certificates = []tls.Certificate{*certificate}
	}
	return config
}

func isSpiffeID(name string) bool { return strings.HasPrefix(name, "spiffe://") }

func verifyNames(certificate *x509.Certificate, names []string) error {
	if len(names) == 0 {
		return errors.New("the service's stored identity is damaged; set it again")
	}
	var uris []string
	for _, uri := range certificate.URIs {
		uris = append(uris, uri.String())
	}
	for _, name := range names {
		if slices.Contains(uris, name) || !isSpiffeID(name) && coversHost(certificate, name) {
			return nil
		}
	}
	return fmt.Errorf("the instance's certificate names %q, but the service requires one of %q",
		append(uris, certificate.DNSNames...), names)
}

// coversHost accepts a wildcard only before two more labels, because *.default would cover a whole namespace.
func coversHost(certificate *x509.Certificate, host string) bool {
	if strings.Count(host, ".") == 1 {
		return slices.ContainsFunc(certificate.DNSNames, func(own string) bool { return strings.EqualFold(own, host) })
	}
	return certificate.VerifyHostname(host) == nil
}
