package quorate_test

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"quorate.invalid/quorate"
)

// newServiceCA returns the files of a new CA and its certificate for web, and settings for mutual TLS with them.
func (f *fixture) newServiceCA() (quorate.InstanceTLS, *tls.Config) {
	dir := f.TempDir()
	cli := filepath.Join(filepath.Dir(setting("QUORATED")), "quorate")
	must(exec.Command(cli, "tls", "create-ca", "--dir", dir).Output())
	must(exec.Command(cli, "tls", "create-cert", "--dir", dir, "service", f.name+"/web").Output())
	own := dir + "/web." + f.name
	files := quorate.InstanceTLS{CAFile: dir + "/ca.pem", CertFile: own + ".pem", KeyFile: own + "-key.pem"}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(files.CAFile)))
	return files, &tls.Config{
		Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(files.CertFile, files.KeyFile))},
		RootCAs:      roots, ClientCAs: roots, ClientAuth: tls.RequireAndVerifyClientCert,
	}
}

// awaitResult calls until the response or the error contains a text.
func (f *fixture) awaitResult(conn *grpc.ClientConn, text string) {
	f.Helper()
	f.eventually("a call returns "+text, func() bool {
		id, err := identify(f.ctx, conn, "")
		return id == text || err != nil && strings.Contains(err.Error(), text)
	})
}

func TestIdentityIsRequiredOnceThePolicyHasOne(t *testing.T) {
	f := setUp(t)
	files, config := f.newServiceCA()
	serveCalls(t, f.listenAs("a", `protocol: "grpcs"`), respondWith("<secure>"), grpc.Creds(credentials.NewTLS(config)))
	serveCalls(t, f.listenAs("b", `protocol: "grpc"`), respondWith("<plain>"))
	conn := f.dialWeb(quorate.WithInstanceTLS(files))
	own := f.dialWeb(grpc.WithTransportCredentials(credentials.NewTLS(config)))
	f.awaitResult(conn, "<secure>")
	f.awaitResult(conn, "<plain>")
	f.awaitResult(own, "<secure>")

	f.setPolicy(`identity {names: "spiffe://quorate.internal/another"}`)
	f.awaitResult(conn, "the service requires one of")
	f.awaitResult(own, "the service requires one of")
	f.awaitResult(f.dialWeb(plaintextCalls), "<plain>")

	f.setPolicy(`identity {names: "spiffe://quorate.internal/service/` + f.name + `/web"}`)
	f.awaitResult(conn, "<secure>")
	f.awaitResult(own, "<secure>")
}

func TestInstanceFilesAreVerifiedAndReloaded(t *testing.T) {
	f := setUp(t)
	missing := quorate.WithInstanceTLS(quorate.InstanceTLS{CAFile: t.TempDir() + "/missing"})
	f.is(errorOf(f.client.Dial("quorate:///web", missing)), quorate.ErrBadArguments)
	files, _ := f.newServiceCA()
	renewed, config := f.newServiceCA()
	serveCalls(t, f.listenAs("a", `protocol: "grpcs"`), respondWith("<secure>"), grpc.Creds(credentials.NewTLS(config)))
	conn := f.dialWeb(quorate.WithInstanceTLS(files))
	f.awaitResult(conn, "unknown authority")
	f.is(os.Rename(renewed.CAFile, files.CAFile), nil)
	f.is(os.Rename(renewed.CertFile, files.CertFile), nil)
	f.is(os.Rename(renewed.KeyFile, files.KeyFile), nil)
	f.awaitResult(conn, "<secure>")
	files.ServerName = "another.example"
	f.awaitResult(f.dialWeb(quorate.WithInstanceTLS(files)), "the service requires one of")
}

func TestTransportSpeaksEachInstancesProtocol(t *testing.T) {
	f := setUp(t)
	files, config := f.newServiceCA()
	config.NextProtos = []string{"h2", "http/1.1"}
	for protocol, usesTLS := range map[string]bool{"http": false, "h2c": false, "https": true, "h2": true} {
		listener := f.listenAs(protocol, `protocol: "`+protocol+`"`)
		if usesTLS {
			listener = tls.NewListener(listener, config)
		}
		f.serveHTTP(listener, func(w http.ResponseWriter, r *http.Request) {
			w.Write([]byte(protocol + " " + r.Proto))
		})
	}
	web := f.httpClient(quorate.WithInstanceTLS(files))
	reached := map[string]bool{}
	f.eventually("all instances respond", func() bool {
		reached[bodyOf(web.Get("http://web/"))] = true
		return len(reached) == 4
	})
	f.equal(reached,
		map[string]bool{"http HTTP/1.1": true, "h2c HTTP/2.0": true, "https HTTP/1.1": true, "h2 HTTP/2.0": true})
}
