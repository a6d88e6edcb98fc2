package quorate_test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

func secureConfig() quorate.Config {
	return quorate.Config{
		Endpoints: []string{setting("TEST_SECURE_MEMBER")},
		CAFile:    setting("TEST_PKI") + "/ca.pem",
	}
}

// administer runs the command-line tool as the secure cluster's superuser.
func (f *fixture) administer(input string, args ...string) []byte {
	f.Helper()
	options := []string{"--endpoints", setting("TEST_ADMIN"), "--timeout", "60s"}
	command := exec.Command(setting("QUORATE"), append(options, args...)...)
	command.Stdin = strings.NewReader(input)
	command.Stderr = &f.log
	output, err := command.Output()
	f.is(err, nil)
	return output
}

func TestWrongCredentialFailsAtOnce(t *testing.T) {
	f := setUp(t)
	secure := secureConfig()
	for _, config := range []quorate.Config{
		{CAFile: secure.CAFile, Token: "qt_wrong"},
		{CAFile: secure.CAFile, Token: "user:unknown:wrong"},
		{TLS: &tls.Config{RootCAs: x509.NewCertPool()}},
	} {
		config.Endpoints = secure.Endpoints
		f.is(errorOf(quorate.New(f.ctx, config)), quorate.ErrAuthFailed)
		f.is(f.ctx.Err(), nil)
	}
	plaintext := quorate.Config{Endpoints: secure.Endpoints}
	f.is(errorOf(quorate.New(f.ctx, plaintext)), quorate.ErrBadArguments)
}

func TestPasswordGivesATeamsRights(t *testing.T) {
	f := setUp(t)
	f.administer("a long pass:word\n", "user", "add", f.name)
	f.administer("", "team", "create", f.name, "user:"+f.name)
	config := secureConfig()
	config.Token = "user:" + f.name + ":a long pass:word"
	client := f.connect(config)
	f.is(errorOf(client.Lock(f.ctx, "/apps/"+f.name+"/lock")), nil)
	f.is(errorOf(client.Lock(f.ctx, "/apps/shop/lock")), quorate.ErrPermissionDenied)
	f.is(errorOf(client.Owner(f.ctx, "shop/web", "key")), quorate.ErrPermissionDenied)
}

func TestLongLivedObjectsOutlastADenial(t *testing.T) {
	// Each fault is named by the error that it causes, and returns its repair.
	for kind, cause := range map[string]func(f *fixture, file string) func(){
		"AUTH_FAILED": func(f *fixture, file string) func() {
			f.administer("", "token", "revoke", f.name)
			return func() { f.is(os.WriteFile(file, f.administer("", "token", "create", f.name), 0o600), nil) }
		},
		"NO_AUTH": func(f *fixture, _ string) func() {
			f.administer("", "role", "revoke", f.name, "token:"+f.name)
			return func() { f.administer("", "role", "grant", f.name, "token:"+f.name) }
		},
	} {
		t.Run(kind, func(t *testing.T) {
			f := setUp(t)
			config := secureConfig()
			config.Chroot = "/apps/" + f.name
			config.TTL = 30 * time.Second
			config.TokenFile = filepath.Join(t.TempDir(), "token")
			f.is(os.WriteFile(config.TokenFile, f.administer("", "token", "create", f.name), 0o600), nil)
			f.administer("", "team", "create", f.name, "token:"+f.name)
			f.client = f.connect(config)

			lock := must(f.client.Lock(f.ctx, "/lock"))
			shards := &ledger{f: f}
			registration := shards.join(f.client, "a", doNothing)
			shards.await("a", 8)
			f.equal(must(f.client.Owner(f.ctx, "web", "key")).ID, "a")
			next := pull(f, f.client.Watch(f.ctx, "/", must(f.client.Get(f.ctx, "/")).Zxid))
			must(f.client.Set(f.ctx, "/", nil, quorate.AnyVersion))
			must(next())
			event := inBackground(func() quorate.Event { return must(next()) })

			repair := cause(f, config.TokenFile)
			f.eventually("the fault is logged", func() bool { return strings.Contains(f.log.String(), kind) })
			repair()

			must(f.client.Txn(f.ctx, lock.Guard(), quorate.OpSet("/", []byte("after"), quorate.AnyVersion)))
			f.equal(receive(f, event).Data, []byte("after"))
			shards.join(f.client, "b", doNothing)
			shards.await("b", 4)
			f.equal(lock.Valid() && registration.Valid(), true)
			f.is(registration.Close(), nil)
			f.eventually("the copy is current", func() bool {
				owner, _ := f.client.Owner(f.ctx, "web", "key")
				return owner.ID == "b" && !owner.Stale
			})
		})
	}
}
