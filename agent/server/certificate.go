package server

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
)

// certificateReloadInterval is the minimum time between reads of the certificate files.
const certificateReloadInterval = time.Minute

// certificateProvider holds the serving certificate, which is either reloaded from files or self-signed. It is safe for
// concurrent use.
type certificateProvider struct {
	certFile, keyFile string
	log               *zap.Logger

	mu       sync.Mutex
	current  *tls.Certificate
	loadedAt time.Time // time of the last attempt to load the files
	lastErr  string    // last error logged
}

func newCertificateProvider(cfg config.HTTP, node string, log *zap.Logger) (*certificateProvider, error) {
	p := &certificateProvider{certFile: cfg.CertFile, keyFile: cfg.KeyFile, log: log, loadedAt: time.Now()}

	var err error
	if cfg.CertFile == "" {
		p.current, err = generateSelfSigned(node)
		return p, err
	}

	p.current, err = p.load()
	if err != nil {
		return nil, fmt.Errorf("http.certFile, http.keyFile: %w", err)
	}
	return p, nil
}

func (p *certificateProvider) load() (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(p.certFile, p.keyFile)
	if err != nil {
		return nil, fmt.Errorf("load TLS certificate: %w", err)
	}
	return &pair, nil
}

// getCertificate implements tls.Config.GetCertificate.
func (p *certificateProvider) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.certFile == "" || time.Since(p.loadedAt) < certificateReloadInterval {
		return p.current, nil
	}

	p.loadedAt = time.Now()
	renewed, err := p.load()
	switch {
	case err == nil:
		p.current = renewed
		p.lastErr = ""
	case err.Error() != p.lastErr:
		p.lastErr = err.Error()
		p.log.Error("failed to reload the certificate; keeping the previous one", zap.Error(err))
	}
	return p.current, nil
}

// generateSelfSigned returns a certificate that encrypts connections but does not authenticate the agent.
func generateSelfSigned(node string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate TLS key: %w", err)
	}
	now := time.Now()
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "unstale"},
		DNSNames:    []string{node},
		NotBefore:   now.Add(-time.Hour),   // allow for clock skew
		NotAfter:    now.AddDate(10, 0, 0), // clients cannot verify the certificate, so rotation would not help
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create TLS certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: key}, nil
}
