package quorate

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"
)

func TestEndpointsCanHaveASchemeAndAChroot(t *testing.T) {
	for text, want := range map[string]endpoints{
		"a:1/":                    {addresses: []string{"a:1"}},
		"a:1, [::1]:2/apps/shop":  {addresses: []string{"a:1", "[::1]:2"}, root: "/apps/shop"},
		"https://a:1/app,b:2/app": {addresses: []string{"a:1", "b:2"}, root: "/app", usesTLS: true},
	} {
		if got, err := parseEndpoints(Config{Endpoints: []string{text}}); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v and %v, want %v", text, got, err, want)
		}
	}
}

func TestInvalidConfigIsRejectedBeforeConnecting(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	one := []string{"a:1"}
	for _, config := range []Config{
		{},
		{Endpoints: []string{"a"}},
		{Endpoints: []string{"a:1/app/"}},
		{Endpoints: []string{"a:1/app/.."}},
		{Endpoints: []string{"a:1/one", "b:1/two"}},
		{Endpoints: []string{"a:1/one"}, Chroot: "/two"},
		{Endpoints: []string{"http://a:1"}, TLS: &tls.Config{}},
		{Endpoints: one, Chroot: "relative"},
		{Endpoints: one, TTL: 10},
		{Endpoints: one, Label: strings.Repeat("é", 129)},
		{Endpoints: one, Label: "\xff"},
		{Endpoints: one, TokenFile: os.DevNull},
		{Endpoints: one, Token: "qt_two\nlines"},
		{Endpoints: one, Token: "name:password"},
		{Endpoints: one, Token: "token", TokenFile: "file"},
		{Endpoints: one, CAFile: os.DevNull},
		{Endpoints: one, KeyFile: "key.pem"},
	} {
		if _, err := New(ended, config); !errors.Is(err, ErrBadArguments) {
			t.Errorf("%+v: got %v", config, err)
		}
	}
}

func TestWildcardDoesNotCoverANamespace(t *testing.T) {
	certificate := &x509.Certificate{DNSNames: []string{"*.default", "*.example.com", "own.default"}}
	for name, want := range map[string]bool{"web.default": false, "web.example.com": true, "own.default": true} {
		if got := verifyNames(certificate, []string{name}) == nil; got != want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
