package npm

import (
	"crypto/sha256"
	"fmt"
	"hash/fnv"
	"math/big"
	"strings"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// setMember identifies an ipset entry independently of its IP.
type setMember struct {
	set  string
	port string // such as "tcp:80"; empty in sets of plain IPs
}

// membershipCache memoizes the sets of each pod. The zero value is ready to use. It is not safe for concurrent use.
type membershipCache struct {
	Sets    map[string]bool // if not nil, the only sets that will be queried; bounds memory for pods with many labels
	members map[*podip.Identity]map[setMember]bool
}

func newMembershipCache(tombstones []Tombstone) *membershipCache {
	c := &membershipCache{Sets: map[string]bool{}}
	for _, t := range tombstones {
		c.Sets[t.Set] = true
	}
	return c
}

// belongs reports whether Azure NPM adds a pod with this identity to the set of e. For a set of IPs and ports, the port must
// match too.
func (c *membershipCache) belongs(identity *podip.Identity, e *dataplane.Entry) bool {
	if identity == nil {
		return false
	}
	members, ok := c.members[identity]
	if !ok {
		members = map[setMember]bool{}
		visitMembers(identity, func(m setMember) {
			if c.Sets == nil || c.Sets[m.set] {
				members[m] = true
			}
		})
		if c.members == nil {
			c.members = map[*podip.Identity]map[setMember]bool{}
		}
		c.members[identity] = members
	}
	_, port, _ := strings.Cut(e.Text, ",") // the text is "10.0.0.1" or "10.0.0.1,tcp:80"
	return members[setMember{set: e.Table, port: port}]
}

// visitMembers calls visit for each set that Azure NPM adds the pod to: one for its namespace, two for each label
// and one for each named port. It follows the v2 pod controller of Azure/azure-container-networking at commit cbd7560c.
func visitMembers(pod *podip.Identity, visit func(setMember)) {
	add := func(name, port string) {
		for _, set := range SetNames(name) {
			visit(setMember{set: set, port: port})
		}
	}

	add("ns-"+pod.Namespace, "")
	for key, value := range pod.Labels {
		add("podlabel-"+key, "")
		add("podlabel-"+key+":"+value, "")
	}
	for _, p := range pod.NamedPorts {
		add("namedport:"+p.Name, fmt.Sprintf("%s:%d", strings.ToLower(p.Protocol), p.Port))
	}
}

// SetNames returns the current and the legacy kernel name of a set. NPM switched from FNV-1a to SHA-256 in commit
// b1f7cacae. The two forms differ in length, so they cannot collide.
func SetNames(name string) [2]string {
	digest := sha256.Sum256([]byte(name))
	base36Digest := new(big.Int).SetBytes(digest[:]).Text(36)
	currentName := fmt.Sprintf("azure-npm-%.20s", base36Digest) // the first 20 digits

	legacyHash := fnv.New32a()
	legacyHash.Write([]byte(name))
	legacyName := fmt.Sprintf("azure-npm-%d", legacyHash.Sum32())

	return [2]string{currentName, legacyName}
}
