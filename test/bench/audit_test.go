package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// testAuditLog is counted for the client "unstale" from 12:00:10 to 12:00:20. By audit ID, it contains:
//   - 1 to 4: requests that count. 3 is a watch, which is logged twice.
//   - 5 and 6: requests from other clients whose user agent contains "unstale".
//   - 7 and 8: requests just outside the interval.
//   - 9: an incomplete last line.
const testAuditLog = `{"kind":"Event","auditID":"1","stage":"ResponseComplete","requestURI":"/apis/config.nri/v1alpha1/namespaces/bench/topologyawarepolicies/a","verb":"get","userAgent":"unstale/v1 (linux/amd64)","objectRef":{"resource":"topologyawarepolicies","namespace":"bench","name":"a","apiGroup":"config.nri","apiVersion":"v1alpha1"},"responseStatus":{"code":200},"requestReceivedTimestamp":"2026-07-01T12:00:10.000000Z"}
{"auditID":"2","stage":"ResponseComplete","requestURI":"/x","verb":"patch","userAgent":"unstale/v1 (linux/amd64)","objectRef":{"resource":"topologyawarepolicies","apiGroup":"config.nri","subresource":"status"},"requestReceivedTimestamp":"2026-07-01T12:00:15.000000Z"}
{"auditID":"3","stage":"ResponseStarted","requestURI":"/api/v1/nodes?watch=1","verb":"watch","userAgent":"unstale/v1","objectRef":{"resource":"nodes"},"requestReceivedTimestamp":"2026-07-01T12:00:19.999999Z"}
{"auditID":"3","stage":"ResponseComplete","requestURI":"/api/v1/nodes?watch=1","verb":"watch","userAgent":"unstale/v1","objectRef":{"resource":"nodes"},"requestReceivedTimestamp":"2026-07-01T12:00:19.999999Z"}
{"auditID":"4","stage":"ResponseComplete","requestURI":"/version?timeout=1s","verb":"get","userAgent":"unstale/v1","requestReceivedTimestamp":"2026-07-01T12:00:12Z"}
{"auditID":"5","stage":"ResponseComplete","requestURI":"/version","verb":"get","userAgent":"unstale-other/v1","requestReceivedTimestamp":"2026-07-01T12:00:12Z"}
{"auditID":"6","stage":"ResponseComplete","requestURI":"/version","verb":"get","userAgent":"kube-apiserver/v1 unstale/v1","requestReceivedTimestamp":"2026-07-01T12:00:12Z"}
{"auditID":"7","stage":"ResponseComplete","requestURI":"/early","verb":"get","userAgent":"unstale/v1","requestReceivedTimestamp":"2026-07-01T12:00:09.999999Z"}
{"auditID":"8","stage":"ResponseComplete","requestURI":"/late","verb":"get","userAgent":"unstale/v1","requestReceivedTimestamp":"2026-07-01T12:00:20.000000Z"}
{"auditID":"9","stage":"ResponseComplete","requestURI":"/cut","verb":"get","userAgent":"unst`

// TestCountRequests verifies that each request of the client within the interval is counted once, under its class. In
// testAuditLog, requests 1 to 4 count; the watch (3) is logged twice. The rest must be ignored: 5 and 6 come from other
// clients, 7 and 8 lie just outside the interval, and the line of 9 is incomplete.
func TestCountRequests(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	if err := os.WriteFile(path, []byte(testAuditLog), 0o600); err != nil {
		t.Fatal(err)
	}

	from := time.Date(2026, 7, 1, 12, 0, 10, 0, time.UTC)
	got, err := auditLog(path).countRequests("unstale", from, from.Add(10*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	want := requestCounts{
		"GET topologyawarepolicies.config.nri":          1,
		"PATCH topologyawarepolicies.config.nri/status": 1,
		"WATCH nodes":  1,
		"GET /version": 1,
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestCountRequestsErrors verifies that an unreadable audit log is an error, and not a count of zero.
func TestCountRequestsErrors(t *testing.T) {
	t.Run("missing log", func(t *testing.T) {
		missing := auditLog(filepath.Join(t.TempDir(), "absent"))
		if _, err := missing.countRequests("unstale", time.Time{}, time.Now()); err == nil {
			t.Error("got no error for a missing log")
		}
	})
	t.Run("invalid line", func(t *testing.T) {
		_, err := countEvents(strings.NewReader("{}\nnonsense\n"), func(*auditEvent) bool { return true })
		if err == nil || !strings.Contains(err.Error(), "nonsense") {
			t.Errorf("got error %v, want one that quotes the invalid line", err)
		}
	})
}
