package server

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
)

const (
	// certificateReloadInterval is the minimum time between reads of the certificate files.
	certificateReloadInterval = time.Minute
	// selfSignedValidity is long because clients cannot verify the certificate, so rotation would not help.
	selfSignedValidity = 10 * 365 * 24 * time.Hour
)

// certificate provides the serving certificate, which is either reloaded from files or self-signed.
type certificate struct {
	certFile, keyFile string
	log               *zap.Logger

	mu       sync.Mutex
	current  *tls.Certificate // guarded by mu
	loadedAt time.Time        // guarded by mu
	lastErr  string           // guarded by mu
}

// newCertificate loads the configured files, or generates a self-signed certificate if there are none.
func newCertificate(c config.HTTP, node string, log *zap.Logger) (*certificate, error) {
	cert := &certificate{certFile: c.CertFile, keyFile: c.KeyFile, log: log, loadedAt: time.Now()}
	var err error
	if c.CertFile == "" {
		cert.current, err = generateSelfSigned(node)
		return cert, err
	}
	if cert.current, err = cert.load(); err != nil {
		return nil, fmt.Errorf("http.certFile, http.keyFile: %w", err)
	}
	return cert, nil
}

func (c *certificate) load() (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return nil, fmt.Errorf("load TLS certificate: %w", err)
	}
	return &pair, nil
}

// get implements tls.Config.GetCertificate. It keeps the current certificate if a reload fails.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.certFile == "" || time.Since(c.loadedAt) < certificateReloadInterval {
		return c.current, nil
	}
	c.loadedAt = time.Now()
	switch renewed, err := c.load(); {
	case err == nil:
		c.current, c.lastErr = renewed, ""
	case err.Error() != c.lastErr:
		c.lastErr = err.Error()
		c.log.Error("failed to reload the certificate; keeping the previous one", zap.Error(err))
	}
	return c.current, nil
}

// generateSelfSigned returns a certificate that encrypts connections but does not authenticate the agent.
func generateSelfSigned(node string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate TLS key: %w", err)
	}
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: big.NewInt(now.UnixNano()), Subject: pkix.Name{CommonName: "unstale"}, DNSNames: []string{node},
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(selfSignedValidity), // allow for clock skew
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create TLS certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: key}, nil
}
