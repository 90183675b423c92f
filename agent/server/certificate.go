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
	// certificateCheck is how long a certificate is used before its files are read again.
	certificateCheck = time.Minute
	// ownCertificateTime is how long a self-made certificate is valid. Nobody can check it, so there is nothing to gain
	// by renewing it.
	ownCertificateTime = 10 * 365 * 24 * time.Hour
)

// A certificate is what HTTPS is served with: that of two files, read again when it may have been renewed, or one made
// by the agent itself.
type certificate struct {
	certFile, keyFile string
	log               *zap.Logger

	mu      sync.Mutex
	present *tls.Certificate // guarded by mu
	read    time.Time        // when the files were read last; guarded by mu
	said    string           // why they could not be; guarded by mu
}

// newCertificate reads the files, or makes a certificate for the node where none are named.
func newCertificate(c config.HTTP, node string, log *zap.Logger) (*certificate, error) {
	own := &certificate{certFile: c.CertFile, keyFile: c.KeyFile, log: log, read: time.Now()}
	var err error
	if c.CertFile == "" {
		own.present, err = selfMade(node)
		return own, err
	}
	if own.present, err = own.load(); err != nil {
		return nil, fmt.Errorf("http.certFile, http.keyFile: %w", err)
	}
	return own, nil
}

func (c *certificate) load() (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return nil, fmt.Errorf("read the certificate for HTTPS: %w", err)
	}
	return &pair, nil
}

// get is tls.Config's GetCertificate. A renewed certificate that cannot be read leaves the earlier one in use.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.certFile == "" || time.Since(c.read) < certificateCheck {
		return c.present, nil
	}
	c.read = time.Now()
	switch renewed, err := c.load(); {
	case err == nil:
		c.present, c.said = renewed, ""
	case err.Error() != c.said:
		c.said = err.Error()
		c.log.Error("the earlier certificate stays in use", zap.Error(err))
	}
	return c.present, nil
}

// selfMade makes a certificate that nobody has signed. It keeps who listens from reading; a client cannot tell by it
// whom it talks to.
func selfMade(node string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make a key for HTTPS: %w", err)
	}
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: big.NewInt(now.UnixNano()), Subject: pkix.Name{CommonName: "unstale"}, DNSNames: []string{node},
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(ownCertificateTime), // clocks differ
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("make a certificate for HTTPS: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: key}, nil
}
