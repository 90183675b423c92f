package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"
)

const auditPolicy = `apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
`

// request holds the fields of an audit.k8s.io/v1 Event that the benchmarks use.
type request struct {
	AuditID                  string
	Verb                     string
	RequestURI               string
	UserAgent                string
	RequestReceivedTimestamp time.Time
	StageTimestamp           time.Time // of the response
	ObjectRef                struct{ Resource, APIGroup, Subresource, Name string }
	ResponseStatus           struct{ Code int }
}

func (r request) path() string {
	path, _, _ := strings.Cut(r.RequestURI, "?")
	return path
}

func (r request) succeeded() bool { return r.ResponseStatus.Code/100 == 2 }

// rejected reports whether the request certainly had no effect. A write that timed out may still have been applied.
func (r request) rejected() bool { return r.ResponseStatus.Code/100 == 4 }

// class returns the verb and resource, such as "PATCH nodes/status" or "GET leases.coordination.k8s.io". A request that
// is not for a resource has its path instead, as in "GET /version".
func (r request) class() string {
	verb := strings.ToUpper(r.Verb)
	if r.ObjectRef.Resource == "" {
		return verb + " " + r.path()
	}
	class := verb + " " + r.ObjectRef.Resource
	if r.ObjectRef.APIGroup != "" {
		class += "." + r.ObjectRef.APIGroup
	}
	if r.ObjectRef.Subresource != "" {
		class += "/" + r.ObjectRef.Subresource
	}
	return class
}

// forgetRequests makes readRequests skip the requests so far, which takes less CPU time from what is being measured.
func (c *cluster) forgetRequests() error {
	info, err := os.Stat(c.auditLog)
	if err == nil {
		c.auditOffset = info.Size()
	}
	return err
}

// readRequests returns the requests that the server received from one client in the interval [start, end), in the order
// of their responses. client is the product name in the User-Agent header, such as "unstale".
func (c *cluster) readRequests(client string, start, end time.Time) ([]request, error) {
	file, err := os.Open(c.auditLog)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	var requests []request
	seen := map[string]bool{} // both the start and the end of a watch are logged
	decoder := json.NewDecoder(io.NewSectionReader(file, c.auditOffset, math.MaxInt64))
	for {
		var r request
		err := decoder.Decode(&r)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) { // the server may be writing the last line
			return requests, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read the audit log: %w", err)
		}
		inInterval := !r.RequestReceivedTimestamp.Before(start) && r.RequestReceivedTimestamp.Before(end)
		if strings.HasPrefix(r.UserAgent, client+"/") && inInterval && !seen[r.AuditID] {
			seen[r.AuditID] = true
			requests = append(requests, r)
		}
	}
}

func countByClass(requests []request) map[string]int {
	counts := map[string]int{}
	for _, r := range requests {
		counts[r.class()]++
	}
	return counts
}
