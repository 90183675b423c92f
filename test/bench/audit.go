package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// auditPolicy logs the metadata of every request.
const auditPolicy = `apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
`

// auditLog is the path of an API server's audit log. It is used to count requests without a proxy in their path.
type auditLog string

// startAuditedCluster is like startCluster, but enables the audit log.
func (r *runner) startAuditedCluster(ctx context.Context) (*cluster, auditLog, error) {
	dir, err := os.MkdirTemp(r.tempDir, "audit-")
	if err != nil {
		return nil, "", err
	}
	policyFile := filepath.Join(dir, "policy.yaml")
	logFile := filepath.Join(dir, "audit.log")
	if err := os.WriteFile(policyFile, []byte(auditPolicy), 0o600); err != nil {
		return nil, "", err
	}
	c, err := r.startCluster(ctx, "--audit-policy-file="+policyFile, "--audit-log-path="+logFile, "--audit-log-mode=blocking")
	return c, auditLog(logFile), err
}

// auditEvent holds the fields of an audit.k8s.io/v1 Event that the benchmarks use.
type auditEvent struct {
	AuditID                  string
	Verb                     string
	RequestURI               string
	UserAgent                string
	RequestReceivedTimestamp time.Time
	StageTimestamp           time.Time
	ObjectRef                *struct{ Resource, APIGroup, Subresource, Name string }
	ResponseStatus           *struct{ Code int }
}

// class returns the verb and resource of the request in the format of apiserver.Class, such as "PATCH nodes/status" or
// "GET leases.coordination.k8s.io". A request that is not for a resource has its path instead, as in "GET /version".
func (e *auditEvent) class() string {
	verb := strings.ToUpper(e.Verb)
	if e.ObjectRef == nil {
		path, _, _ := strings.Cut(e.RequestURI, "?")
		return verb + " " + path
	}
	class := verb + " " + e.ObjectRef.Resource
	if e.ObjectRef.APIGroup != "" {
		class += "." + e.ObjectRef.APIGroup
	}
	if e.ObjectRef.Subresource != "" {
		class += "/" + e.ObjectRef.Subresource
	}
	return class
}

// failed reports whether the request got no response, or one with a status other than success.
func (e *auditEvent) failed() bool { return e.ResponseStatus == nil || e.ResponseStatus.Code >= 300 }

// countRequests counts the requests that the server received in the interval [start, end) from one client. The client
// is identified by the product name in its User-Agent header, such as "unstale".
func (a auditLog) countRequests(client string, start, end time.Time) (requestCounts, error) {
	return a.countMatching(client, start, end, func(*auditEvent) bool { return true })
}

// countMatching is like countRequests, but counts only the events for which match returns true.
func (a auditLog) countMatching(client string, start, end time.Time, match func(*auditEvent) bool) (requestCounts, error) {
	file, err := os.Open(string(a))
	if err != nil {
		return nil, fmt.Errorf("open the audit log: %w", err)
	}
	defer file.Close()
	return countEvents(file, func(e *auditEvent) bool {
		received := e.RequestReceivedTimestamp
		fromClient := strings.HasPrefix(e.UserAgent, client+"/")
		inInterval := !received.Before(start) && received.Before(end)
		return fromClient && inInterval && match(e)
	})
}

// countEvents counts the matching requests in an audit log. A watch counts once, although both its start and its end
// are logged. An incomplete last line is ignored, because the server may still be writing it.
func countEvents(log io.Reader, match func(*auditEvent) bool) (requestCounts, error) {
	counts := requestCounts{}
	seen := map[string]bool{}
	reader := bufio.NewReader(log)
	for {
		line, err := reader.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return counts, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read the audit log: %w", err)
		}
		var e auditEvent
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, fmt.Errorf("decode audit event %.200s: %w", line, err)
		}
		if match(&e) && !seen[e.AuditID] {
			seen[e.AuditID] = true
			counts[e.class()]++
		}
	}
}
