package server

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
)

// writeCertificate writes a new certificate and its key to the configured files. It returns the certificate in DER form.
func writeCertificate(t *testing.T, cfg config.HTTP) []byte {
	t.Helper()
	pair, err := generateSelfSigned("n1")
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}

	for file, block := range map[string]*pem.Block{
		cfg.CertFile: {Type: "CERTIFICATE", Bytes: pair.Certificate[0]},
		cfg.KeyFile:  {Type: "PRIVATE KEY", Bytes: key},
	} {
		if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return pair.Certificate[0]
}

// TestCertificateReload verifies that the files must exist at startup, that they are read again after the reload
// interval, and that a failed reload keeps the previous certificate.
func TestCertificateReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		cfg := config.HTTP{CertFile: filepath.Join(dir, "tls.crt"), KeyFile: filepath.Join(dir, "tls.key")}
		_, err := newCertificateProvider(cfg, "n1", zap.NewNop())
		if err == nil || !strings.Contains(err.Error(), "http.certFile") {
			t.Errorf("missing files: got error %v, want one that names http.certFile", err)
		}

		first := writeCertificate(t, cfg)
		provider, err := newCertificateProvider(cfg, "n1", zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		assertCertificate := func(description string, want []byte) {
			t.Helper()
			got, err := provider.getCertificate(nil)
			if err != nil || !bytes.Equal(got.Certificate[0], want) {
				t.Errorf("%s: got the wrong certificate (error: %v)", description, err)
			}
		}

		// A renewed certificate is served only once the interval has passed.
		second := writeCertificate(t, cfg)
		assertCertificate("before the reload interval", first)
		time.Sleep(certificateReloadInterval)
		assertCertificate("after the reload interval", second)

		// A corrupt key file does not replace it.
		if err := os.WriteFile(cfg.KeyFile, []byte("broken"), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(certificateReloadInterval)
		assertCertificate("after a failed reload", second)
	})
}
