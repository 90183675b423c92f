//go:build unix

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// waitReady returns nil when /readyz at address answers 200. When ctx ends first, the error has the last answer.
func waitReady(ctx context.Context, address string, creds credentials) error {
	last := "no answer"
	for {
		answer, ok := probe(ctx, address, creds)
		if ok {
			return nil
		}
		if answer != "" {
			last = answer
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s/readyz: %w; last: %s", address, ctx.Err(), last)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// probe asks /readyz once, and returns the answer or the error as text.
func probe(ctx context.Context, address string, creds credentials) (answer string, ready bool) {
	ca, err := os.ReadFile(creds.caFile)
	if err != nil {
		return err.Error(), false
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: pool}, DisableKeepAlives: true,
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"/readyz?verbose", nil)
	if err != nil {
		return err.Error(), false
	}
	req.Header.Set("Authorization", "Bearer "+creds.token)
	resp, err := client.Do(req)
	if err != nil {
		return err.Error(), false
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body) // the status counts
	return string(body), resp.StatusCode == http.StatusOK
}
