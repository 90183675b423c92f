package server

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
)

// TestCertificateReload verifies that the files are read again after the reload interval, and that a failed reload keeps
// the previous certificate.
func TestCertificateReload(t *testing.T) {
	dir := t.TempDir()
	c := config.HTTP{CertFile: filepath.Join(dir, "tls.crt"), KeyFile: filepath.Join(dir, "tls.key")}
	if _, err := newCertificateProvider(c, "n1", zap.NewNop()); err == nil || !strings.Contains(err.Error(), "http.certFile") {
		t.Errorf("missing files: got error %v, want one that names http.certFile", err)
	}
	writeCertificate := func() []byte {
		pair, err := generateSelfSigned("n1")
		if err != nil {
			t.Fatal(err)
		}
		key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		for file, block := range map[string]*pem.Block{
			c.CertFile: {Type: "CERTIFICATE", Bytes: pair.Certificate[0]},
			c.KeyFile:  {Type: "PRIVATE KEY", Bytes: key},
		} {
			if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return pair.Certificate[0]
	}
	expect := func(description string, cert *certificateProvider, want []byte) {
		t.Helper()
		if got, err := cert.getCertificate(nil); err != nil || !bytes.Equal(got.Certificate[0], want) {
			t.Errorf("%s: got the wrong certificate (error: %v)", description, err)
		}
	}
	first := writeCertificate()
	cert, err := newCertificateProvider(c, "n1", zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	second := writeCertificate()
	expect("before the reload interval", cert, first)
	cert.loadedAt = time.Now().Add(-certificateReloadInterval)
	expect("after the reload interval", cert, second)
	if err := os.WriteFile(c.KeyFile, []byte("broken"), 0o600); err != nil {
		t.Fatal(err)
	}
	cert.loadedAt = time.Now().Add(-certificateReloadInterval)
	expect("after a failed reload", cert, second)
}
