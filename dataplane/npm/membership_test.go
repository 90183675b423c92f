package npm

import (
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// TestAzureNPMMembership verifies that the membership rule recognizes a pod's sets under both of Azure NPM's naming schemes.
// The set names were read from the kernel under Azure NPM at cbd7560c (SHA-256) and c8d43f767 (FNV-1a).
func TestAzureNPMMembership(t *testing.T) {
	pod := &podip.Identity{
		Namespace:  "row-1",
		Labels:     map[string]string{"app": "web"},
		NamedPorts: []podip.NamedPort{{Name: "http", Protocol: "TCP", Port: 80}},
	}
	for _, tc := range []struct {
		name       string
		shaName    string // the set name after "azure-npm-"
		fnvName    string // likewise, in the legacy scheme
		port       string // follows the IP in the entry
		wantMember bool
	}{
		{name: "namespace", shaName: "3ekbnvvm268bhprx4t6f", fnvName: "743643445", wantMember: true},
		{name: "label key", shaName: "26imkjirbx3x5k9h8jli", fnvName: "3717707100", wantMember: true},
		{name: "label", shaName: "59kyrqgp6q7laa0ahopm", fnvName: "504389988", wantMember: true},
		{name: "other label", shaName: "y4j5fg7eq64r848vd9dw", fnvName: "1675891296", wantMember: false},
		{name: "named port", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",tcp:80", wantMember: true},
		{name: "other port number", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",tcp:81", wantMember: false},
		{name: "other protocol", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",udp:80", wantMember: false},
	} {
		for _, hash := range []string{tc.shaName, tc.fnvName} {
			e := dataplane.Entry{Table: "azure-npm-" + hash, Text: "10.0.0.1" + tc.port}
			var cache membershipCache
			got := cache.belongs(pod, &e)
			if got != tc.wantMember {
				t.Errorf("%s: belongs in %s = %v, want %v", tc.name, e.Table, got, tc.wantMember)
			}
		}
	}
}
