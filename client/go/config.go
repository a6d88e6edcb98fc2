package quorate

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/failure"
)

const labelBytesMax = 256

// Config configures a [Client]. Only Endpoints is required.
type Config struct {
	// Endpoints lists members as HOST:PORT. An entry may be a comma-separated list. The prefix https:// turns TLS on.
	// As in ZooKeeper, the last endpoint may end with a chroot: "a:7400,b:7400/apps/shop".
	Endpoints []string
	// Chroot is prefixed to the paths of nodes and locks, and removed from results. It does not affect services.
	Chroot string
	// Namespace applies to services that are not named as NAMESPACE/SERVICE. A team sets its name. It defaults to
	// "default".
	Namespace string
	// Label names the client to operators, in at most 256 bytes. It defaults to PROGRAM@HOST:PID.
	Label string

	// CAFile, CertFile and KeyFile are PEM files with the members' CA, and the client's certificate and key. Any of
	// them turns TLS on. They are read again whenever the client replaces its connection.
	CAFile, CertFile, KeyFile string
	// TLS turns TLS on with these settings, instead of the files.
	TLS *tls.Config
	// Token is a token, a JWT, or "user:NAME:PASSWORD".
	Token string
	// TokenFile holds the same as Token. The client uses its new content within a second.
	TokenFile string

	// TTL is how long locks, ephemeral nodes and registrations outlast their client. It defaults to 10 s, and the
	// cluster clamps it to its range of session timeouts.
	TTL time.Duration
	// HealthTimeout is how late an acknowledgement may be before the client also tries other members, if that is less
	// than a fifth of the TTL. It defaults to 2 s. Keep it above five round trips.
	HealthTimeout time.Duration
	// DisableWriteRetries sends each Create, Set, Delete and Txn once. A write then fails if it is throttled, and with
	// [ErrOutcomeUnknown] if its connection breaks.
	DisableWriteRetries bool
	// Logger gets a warning for each fault that the client is waiting out. It defaults to [slog.Default].
	Logger *slog.Logger
	// DialOptions apply to the connections to members, and can add interceptors or OpenTelemetry's stats handler.
	// They see the requests about nodes as one long stream.
	DialOptions []grpc.DialOption
	// Trace is called before each request about nodes and each wait for a lock, with the caller's context, a name such
	// as "get" or "lock", and the path including the chroot. The function that it returns gets the result.
	Trace func(ctx context.Context, operation, path string) (end func(error))
}

// endpoints is the parsed form of Config.Endpoints.
type endpoints struct {
	addresses []string
	root      chroot
	usesTLS   bool
}

func parseEndpoints(config Config) (endpoints, error) {
	parsed := endpoints{usesTLS: config.TLS != nil || config.hasTLSFiles()}
	root := config.Chroot
	wantsPlaintext := false
	for entry := range strings.SplitSeq(strings.Join(config.Endpoints, ","), ",") {
		address, isHTTPS := strings.CutPrefix(strings.TrimSpace(entry), "https://")
		address, isHTTP := strings.CutPrefix(address, "http://")
		parsed.usesTLS = parsed.usesTLS || isHTTPS
		wantsPlaintext = wantsPlaintext || isHTTP

		address, suffix, _ := strings.Cut(address, "/")
		if !isHostPort(address) {
			return parsed, failure.BadArguments("endpoint %q is not HOST:PORT", entry)
		}
		parsed.addresses = append(parsed.addresses, address)
		if suffix == "" {
			continue
		}
		if root != "" && root != "/"+suffix {
			return parsed, failure.BadArguments("both %s and /%s are given as the chroot", root, suffix)
		}
		root = "/" + suffix
	}
	if parsed.usesTLS && wantsPlaintext {
		return parsed, failure.BadArguments("an endpoint starts with http://, but TLS is turned on")
	}
	// A trailing slash often comes from an unset variable, and would select the parent of the intended subtree.
	if root != "" && (!path.IsAbs(root) || path.Clean(root) != root) {
		return parsed, failure.BadArguments("chroot %q must be an absolute path without empty or relative parts", root)
	}
	parsed.root = chroot(strings.TrimSuffix(root, "/"))
	return parsed, nil
}

func (c Config) label() (string, error) {
	if len(c.Label) > labelBytesMax || !utf8.ValidString(c.Label) {
		return "", failure.BadArguments("Label must be at most %d bytes of UTF-8", labelBytesMax)
	}
	if c.Label != "" {
		return c.Label, nil
	}
	// Without the host's name, the rest still helps.
	host, _ := os.Hostname()
	label := fmt.Sprintf("%s@%s:%d", filepath.Base(os.Args[0]), host, os.Getpid())
	// This also drops a character that the cut has split.
	return strings.ToValidUTF8(label[:min(len(label), labelBytesMax)], ""), nil
}

func (c Config) hasTLSFiles() bool {
	return c.CAFile != "" || c.CertFile != "" || c.KeyFile != ""
}

func isHostPort(address string) bool {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return false
	}
	_, err = strconv.ParseUint(port, 10, 16)
	return err == nil
}

// chroot is the prefix of a client's paths, or empty.
type chroot string

func (root chroot) toServer(path string) string {
	if path == "/" && root != "" {
		return string(root)
	}
	// A relative path stays relative, so that the member rejects it.
	if !strings.HasPrefix(path, "/") {
		return path
	}
	return string(root) + path
}

func (root chroot) toClient(path string) string {
	if path == string(root) {
		return "/"
	}
	return strings.TrimPrefix(path, string(root))
}
