package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"os"
	"regexp"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
)

const tokenReloadInterval = 500 * time.Millisecond

// tokenSyntax matches Quorate's tokens and JWTs. Members ignore other text, and would treat the client as anonymous.
var tokenSyntax = regexp.MustCompile(`^(qt_[!-~]+|e[wy][\w-]+\.[\w-]+\.[\w-]*)$`)

// loadTransport reads the TLS files, if there are any.
func loadTransport(config Options) (credentials.TransportCredentials, error) {
	if !config.UsesTLS {
		return insecure.NewCredentials(), nil
	}
	if config.TLS != nil {
		if config.CAFile != "" || config.CertFile != "" || config.KeyFile != "" {
			return nil, failure.BadArguments("set either TLS or the TLS files")
		}
		return credentials.NewTLS(config.TLS), nil
	}
	settings := &tls.Config{}
	if config.CAFile != "" {
		pem, err := ReadPEM(config.CAFile)
		if err != nil {
			return nil, failure.BadArguments("CAFile: %v", err)
		}
		settings.RootCAs = x509.NewCertPool()
		if !settings.RootCAs.AppendCertsFromPEM(pem) {
			return nil, failure.BadArguments("CAFile: %s has no certificate", config.CAFile)
		}
	}
	if config.CertFile != "" || config.KeyFile != "" {
		certificate, err := LoadKeyPair(config.CertFile, config.KeyFile)
		if err != nil {
			return nil, failure.BadArguments("CertFile and KeyFile: %v", err)
		}
		settings.Certificates = []tls.Certificate{certificate}
	}
	return credentials.NewTLS(settings), nil
}

// login adds the authorization header, if there is one, to each call.
type login struct {
	file string

	mu     sync.Mutex
	header string
	readAt time.Time
}

func newLogin(config Options) (*login, error) {
	var err error
	l := &login{}
	switch {
	case config.Token != "" && config.TokenFile != "":
		err = failure.BadArguments("set either Token or TokenFile")
	case config.Token != "":
		l.header, err = authorization(config.Token)
	case config.TokenFile != "":
		l.header, err = readAuthorization(config.TokenFile)
		// A pipe can be read only once.
		if info, err := os.Stat(config.TokenFile); err == nil && info.Mode().IsRegular() {
			l.file = config.TokenFile
		}
	}
	return l, err
}

func (l *login) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if header := l.current(); header != "" {
		return map[string]string{"authorization": header}, nil
	}
	return nil, nil
}

func (l *login) current() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file != "" && time.Since(l.readAt) >= tokenReloadInterval {
		l.readAt = time.Now()
		// The file can be missing or empty while it is rewritten.
		if header, err := readAuthorization(l.file); err == nil {
			l.header = header
		}
	}
	return l.header
}

// WatchCredential returns a function that waits until the token file has another credential than it has now. That
// function returns false if ctx ends first, or at once if there is no such file.
func (c *Connection) WatchCredential() (awaitChange func(ctx context.Context) bool) {
	known := c.login.current()
	return func(ctx context.Context) bool {
		for c.login.file != "" && async.Sleep(ctx, tokenReloadInterval) {
			if c.login.current() != known {
				return true
			}
		}
		return false
	}
}

// RequireTransportSecurity leaves that decision to the cluster's access policy.
func (l *login) RequireTransportSecurity() bool { return false }

func readAuthorization(file string) (string, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return "", failure.BadArguments("TokenFile: %v", err)
	}
	return authorization(string(content))
}

func authorization(credential string) (string, error) {
	credential = strings.TrimLeft(credential, "\ufeff \t\r\n")
	if password, ok := strings.CutPrefix(credential, "user:"); ok {
		// A password may end with a space, but not with a line break.
		return "Password " + base64.StdEncoding.EncodeToString([]byte(strings.TrimRight(password, "\r\n"))), nil
	}
	token := strings.TrimSpace(strings.TrimPrefix(credential, "token:"))
	if !tokenSyntax.MatchString(token) {
		return "", failure.BadArguments("the credential is not a token, a JWT or user:NAME:PASSWORD")
	}
	return "Bearer " + token, nil
}
