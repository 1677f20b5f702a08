package proxy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// authority signs certificates for 127.0.0.1.
type authority struct {
	t    *testing.T
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// sign writes NAME.pem and NAME-key.pem. The first certificate is the authority's own.
func (a *authority) sign(name string) (cert, key string) {
	a.t.Helper()
	own, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		a.t.Fatal(err)
	}
	c := &x509.Certificate{
		SerialNumber:          big.NewInt(time.Now().UnixNano()),
		Subject:               pkix.Name{CommonName: name},
		NotAfter:              time.Now().Add(time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:                  a.cert == nil,
		BasicConstraintsValid: true,
	}
	if a.cert == nil {
		a.cert, a.key = c, own
	}

	der, err := x509.CreateCertificate(rand.Reader, c, a.cert, own.Public(), a.key)
	if err != nil {
		a.t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(own)
	if err != nil {
		a.t.Fatal(err)
	}

	write := func(path, kind string, der []byte) string {
		path = filepath.Join(a.dir, path)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			a.t.Fatal(err)
		}
		return path
	}
	return write(name+".pem", "CERTIFICATE", der), write(name+"-key.pem", "PRIVATE KEY", keyDER)
}

// Access to the Docker API is equivalent to root on its host.
func TestClientsNeedACertificate(t *testing.T) {
	ours, theirs := &authority{t: t, dir: t.TempDir()}, &authority{t: t, dir: t.TempDir()}
	ca, caKey := ours.sign("ca")
	cert, key := ours.sign("server")
	conf, err := TLSConfig(TLSFiles{CA: ca, Cert: cert, Key: key})
	if err != nil {
		t.Fatal(err)
	}

	l, err := tls.Listen("tcp", "127.0.0.1:0", conf)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			// The write performs the TLS handshake first.
			_, _ = io.WriteString(c, "welcome")
			c.Close()
		}
	}()
	theirs.sign("ca")
	pool := x509.NewCertPool()
	if text, err := os.ReadFile(ca); err != nil || !pool.AppendCertsFromPEM(text) {
		t.Fatal(err)
	}

	for who, a := range map[string]*authority{"one of ours": ours, "a stranger": theirs, "nobody": nil} {
		client := &tls.Config{RootCAs: pool}
		if a != nil {
			pair, err := tls.LoadX509KeyPair(a.sign("client"))
			if err != nil {
				t.Fatal(err)
			}
			client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
		}
		c, err := tls.Dial("tcp", l.Addr().String(), client)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(c)
		c.Close()
		if let := string(got) == "welcome" && err == nil; let != (a == ours) {
			t.Errorf("%s: read %q, %v; want admitted = %v", who, got, err, a == ours)
		}
	}

	for want, f := range map[string]TLSFiles{
		"read the certificate":                {CA: ca, Cert: cert, Key: caKey},
		"CA certificates":                     {CA: "/nonexistent", Cert: cert, Key: key},
		"key.pem contains no PEM certificate": {CA: key, Cert: cert, Key: key},
	} {
		if _, err := TLSConfig(f); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", f, err, want)
		}
	}
}
