package transport

import (
	"crypto/tls"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

var (
	pemComment = regexp.MustCompile(`(^|[\r\n])[ \t]*#[^\r\n]*`)
	pemSection = regexp.MustCompile(`(?s)-----BEGIN ([^-]+)-----(.*?)-----END [^-]+-----`)
)

// ReadPEM returns a file's sections in the strict form that package pem needs. Like the command-line tool, it accepts
// indentation, a byte-order mark, UTF-16, and files that were joined without a line break.
func ReadPEM(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	// Sections are ASCII, so this also decodes UTF-16.
	content = slices.DeleteFunc(content, func(b byte) bool { return b == 0 || b >= 0x80 })
	var strict []byte
	for _, section := range pemSection.FindAllStringSubmatch(pemComment.ReplaceAllString(string(content), "\n"), -1) {
		label := section[1]
		body := strings.Join(strings.Fields(section[2]), "\n")
		strict = fmt.Appendf(strict, "-----BEGIN %s-----\n%s\n-----END %s-----\n", label, body, label)
	}
	return strict, nil
}

// LoadKeyPair reads a certificate, and its key in PKCS #8, PKCS #1 or SEC 1.
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	certificate, err := ReadPEM(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	if strings.Contains(string(key), "ENCRYPTED") {
		return tls.Certificate{}, fmt.Errorf("%s is encrypted; decrypt it with `openssl pkey`", keyFile)
	}
	return tls.X509KeyPair(certificate, key)
}
