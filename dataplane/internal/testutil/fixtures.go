// Package testutil provides pod fixtures and helpers for the dataplane tests. With the kernel build tag, it also
// provides helpers for tests that modify real kernel tables.
package testutil

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/podip"
)

// IP parses an IP and panics if it is invalid.
func IP(text string) netip.Addr { return netip.MustParseAddr(text) }

// HeldIPs returns the IPs of a podip.PodRecord, all held until Epoch.
func HeldIPs(ips ...netip.Addr) map[netip.Addr]time.Time {
	held := map[netip.Addr]time.Time{}
	for _, ip := range ips {
		held[ip] = Epoch
	}
	return held
}

// NoError fails the test immediately if err is non-nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// IPFilter returns a filter for the given IPs and panics if one is invalid.
func IPFilter(texts ...string) *dataplane.IPFilter {
	filter := dataplane.NewIPFilter()
	for _, text := range texts {
		filter.Add(netip.MustParseAddr(text))
	}
	return filter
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

// ParsePod builds a pod from the tokens of a spec such as "run 10.0.0.1 grace=5s". It panics on invalid input.
//
//	pending, run, succeeded, failed, unknown  the phase
//	host                                      hostNetwork
//	mirror                                    the mirror of a static pod
//	terminating                               deletionTimestamp is set
//	sandboxready, sandboxlost                 PodReadyToStartContainers is True or False
//	stopped                                   all containers have terminated
//	name=NAME, namespace=NAME                 default to the lowercase UID and "ns"
//	label=KEY:VALUE                           a label
//	grace=DURATION                            the termination grace period; defaults to 30s
//	created=DURATION, started=DURATION        offsets from Epoch
//	annotated=IP                              an IP in an annotation
//	IP                                        an IP in the status
func ParsePod(uid string, tokens []string) podip.Pod {
	labels := map[string]string{}
	p := podip.Pod{
		PodRef:      podip.PodRef{Namespace: "ns", Name: strings.ToLower(uid), UID: uid},
		GracePeriod: 30 * time.Second,
		Created:     Epoch,
	}
	for _, token := range tokens {
		key, value, _ := strings.Cut(token, "=")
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
		case "mirror":
			p.Mirror = true
		case "terminating":
			p.Terminating = true
		case "sandboxready":
			p.SandboxReady = true
		case "sandboxlost":
			p.SandboxLost = true
		case "stopped":
			p.Stopped = true
		case "name":
			p.Name = value
		case "namespace":
			p.Namespace = value
		case "label":
			labelKey, labelValue, _ := strings.Cut(value, ":")
			labels[labelKey] = labelValue
		case "grace":
			p.GracePeriod = Must(time.ParseDuration(value))
		case "created":
			p.Created = Epoch.Add(Must(time.ParseDuration(value)))
		case "started":
			p.Started = Epoch.Add(Must(time.ParseDuration(value)))
		case "annotated":
			p.AnnotatedIPs = append(p.AnnotatedIPs, IP(value))
		default:
			p.IPs = append(p.IPs, IP(token))
		}
	}
	p.Identity = &podip.Identity{Namespace: p.Namespace, Labels: labels}
	return p
}

// Attr encodes a netlink attribute.
func Attr(kind uint16, value ...byte) []byte { return nfnetlink.AppendAttr(nil, kind, value) }

// NestedAttr encodes a netlink attribute that contains the given encoded attributes.
func NestedAttr(kind uint16, children ...[]byte) []byte {
	return nfnetlink.AppendAttr(nil, kind|nfnetlink.AttrNested, slices.Concat(children...))
}
