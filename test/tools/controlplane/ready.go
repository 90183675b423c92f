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

// waitReady polls /readyz until it returns 200. If ctx is done first, the error includes the last response.
func waitReady(ctx context.Context, address string, creds credentials) error {
	last := "no response"
	for {
		detail, ok := probeReadyz(ctx, address, creds)
		if ok {
			return nil
		}
		if detail != "" {
			last = detail
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s/readyz: %w; last: %s", address, ctx.Err(), last)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// probeReadyz requests /readyz once. It returns the response body, or the error text if the request fails.
func probeReadyz(ctx context.Context, address string, creds credentials) (detail string, ready bool) {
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
	body, _ := io.ReadAll(resp.Body) // the body is only used in error messages
	return string(body), resp.StatusCode == http.StatusOK
}
