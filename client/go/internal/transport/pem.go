package transport

import (
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ReadPEM returns the text of a file with at least one PEM section. It honours a byte-order mark.
func ReadPEM(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	if section, _ := pem.Decode(text); err != nil || section == nil {
		return nil, fmt.Errorf("%s has no PEM section: it must be in UTF-8, and each BEGIN and END must have a line "+
			"of its own, without indentation", file)
	}
	return text, nil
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
