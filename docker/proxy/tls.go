package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
)

// TLSFiles names the PEM files of a TLS listener, as dockerd takes them.
type TLSFiles struct {
	CA   string `json:"CA"`   // CA certificates for verifying clients
	Cert string `json:"Cert"` // the server's certificate
	Key  string `json:"Key"`  // the server's key
}

// TLSConfig loads the files. It requires client certificates, because Docker API access is equivalent to root.
func TLSConfig(f TLSFiles) (*tls.Config, error) {
	cert, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, fmt.Errorf("read the certificate %s with its key %s: %w", f.Cert, f.Key, err)
	}

	text, err := os.ReadFile(f.CA)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificates for verifying clients: %w", err)
	}
	clients := x509.NewCertPool()
	if !clients.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no PEM certificate", f.CA)
	}

	return &tls.Config{
		Certificates: []tls.Certificate{cert},
		ClientCAs:    clients,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		MinVersion:   tls.VersionTLS12,
	}, nil
}
