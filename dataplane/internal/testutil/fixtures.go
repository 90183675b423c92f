// Package testutil provides fixtures and helpers for the dataplane tests.
package testutil

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/podip"
)

// IP parses an IP and panics if it is invalid.
func IP(text string) netip.Addr { return netip.MustParseAddr(text) }

// NoError fails the test immediately if err is non-nil.
func NoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// IPFilter returns a filter for the given IPs and panics if one is invalid.
func IPFilter(texts ...string) *dataplane.IPFilter {
	s := dataplane.NewIPFilter()
	for _, text := range texts {
		s.Add(netip.MustParseAddr(text))
	}
	return s
}

// Must returns v, or panics if err is non-nil.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Epoch is an arbitrary fixed base time for fixtures.
var Epoch = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

// ParsePod builds a pod from flags ("run"), key=value pairs ("grace=5s") and IPs. Times are offsets from Epoch. It
// panics on invalid input.
func ParsePod(uid string, tokens []string) podip.Pod {
	labels := map[string]string{}
	p := podip.Pod{PodRef: podip.PodRef{Namespace: "ns", Name: strings.ToLower(uid), UID: uid},
		GracePeriod: 30 * time.Second,
		Created:     Epoch}
	for _, w := range tokens {
		key, value, _ := strings.Cut(w, "=")
		switch key {
		case "pending":
			p.Phase = podip.PodPending
		case "run":
			p.Phase = podip.PodRunning
		case "succeeded":
			p.Phase = podip.PodSucceeded
		case "failed":
			p.Phase = podip.PodFailed
		case "unknown":
			p.Phase = "Unknown"
		case "host":
			p.HostNetwork = true
		case "terminating":
			p.Terminating = true
		case "sandboxlost":
			p.SandboxLost = true
		case "stopped":
			p.Stopped = true
		case "name":
			p.Name = value
		case "namespace":
			p.Namespace = value
		case "label": // label=KEY:VALUE
			name, value, _ := strings.Cut(value, ":")
			labels[name] = value
		case "grace":
			p.GracePeriod = Must(time.ParseDuration(value))
		case "created":
			p.Created = Epoch.Add(Must(time.ParseDuration(value)))
		case "started":
			p.Started = Epoch.Add(Must(time.ParseDuration(value)))
		case "note":
			p.AnnotatedIPs = append(p.AnnotatedIPs, IP(value))
		default:
			p.IPs = append(p.IPs, IP(w))
		}
	}
	p.Identity = &podip.Identity{Namespace: p.Namespace, Labels: labels}
	return p
}

// Attr encodes a netlink attribute.
func Attr(kind uint16, value ...byte) []byte { return nfnetlink.AppendAttr(nil, kind, value) }
