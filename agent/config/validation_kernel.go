package config

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

const (
	// maxKernelRemovals bounds the duration of a sweep, which may send one API request per IP.
	maxKernelRemovals = 4096
	// maxMapName is BPF_OBJ_NAME_LEN (linux/bpf.h) minus the terminating NUL.
	maxMapName = 15
	// prefixLengthSize is the size in bytes of bpf_lpm_trie_key.prefixlen (linux/bpf.h).
	prefixLengthSize = 4
	// interfaceIndexSize is the size in bytes of an ifindex.
	interfaceIndexSize = 4
)

// ipsetTypes lists the set types from which the agent can remove individual pod entries.
var ipsetTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

func (f *checks) kernel(fldPath location, c Kernel) {
	f.mode(fldPath.field("mode"), c.Mode)
	f.between(fldPath.field("gracePeriod"), c.GracePeriod, time.Second, time.Hour)
	if !isAbsolutePath(c.StateDir) || path.Clean(c.StateDir) == "/" {
		f.failf(fldPath.field("stateDir"), "must be the absolute path of a directory such as /var/lib/unstale, got %s",
			quote(c.StateDir))
	}
	if e := c.RuntimeEndpoint; e != "" && !strings.HasPrefix(e, "unix:///") && !path.IsAbs(e) {
		// Windows named pipes are not supported.
		f.failf(fldPath.field("runtimeEndpoint"), "must be a socket such as unix:///run/containerd/containerd.sock, got %s",
			quote(e))
	}
	for i, key := range c.PodIPAnnotations {
		f.qualifiedKey(fldPath.field("podIPAnnotations").item(i), key)
	}
	f.inRange(fldPath.field("maxRemovals"), c.MaxRemovals, 1, maxKernelRemovals)
	for i, set := range c.IPSets {
		itemPath := fldPath.field("ipsets").item(i)
		f.validateIPSet(itemPath, set)
		f.validateTableWriter(itemPath, set.writer())
		f.validateTableMode(itemPath, set.Mode, set.ReportOnlyReason())
	}
	for i, m := range c.BPFMaps {
		itemPath := fldPath.field("bpfMaps").item(i)
		f.validateBPFMap(itemPath, m)
		f.validateTableWriter(itemPath, m.writer())
		f.validateTableMode(itemPath, m.Mode, m.ReportOnlyReason())
	}
	f.validateTableMode(fldPath.field("conntrack"), c.Conntrack.Mode, "")
	f.validateTableMode(fldPath.field("neighbors"), c.Neighbors.Mode, "")
	f.validateTableMode(fldPath.field("hns"), c.HNS.Mode, "")
	if c.HNS.Enabled && c.HNS.ACLPrefix == "" {
		f.failf(fldPath.field("hns").field("aclPrefix"),
			"must not be empty, which would match every ACL; use a prefix such as azure-acl- or set enabled: false")
	}
}

// validateTableMode validates the optional mode of a table.
func (f *checks) validateTableMode(fldPath location, mode status.Mode, reportOnlyReason string) {
	switch {
	case mode == status.Enforce && reportOnlyReason != "":
		f.failf(fldPath.field("mode"), "must not be Enforce, because the table is report-only: %s; see docs/concepts/kernel-tables.md", reportOnlyReason)
	case mode != "":
		f.mode(fldPath.field("mode"), mode)
	}
}

// validateTableWriter validates the fields that describe a table's writer.
func (f *checks) validateTableWriter(fldPath location, w scrub.Writer) {
	if w.Behavior != "" {
		oneOf(f, fldPath.field("writer"), w.Behavior, scrub.PerSandbox, scrub.Resyncing, scrub.Caching)
	}
	if w.Contents != "" {
		oneOf(f, fldPath.field("contents"), w.Contents, scrub.ContentsPods, scrub.ContentsAllowedPods, scrub.ContentsCIDRs)
	}
	switch {
	case w.Membership == "":
	case w.Membership != scrub.AzureNPM:
		f.failf(fldPath.field("membership"), "must be %s, got %s", scrub.AzureNPM, quote(string(w.Membership)))
	case w.Behavior == scrub.PerSandbox:
		f.failf(fldPath.field("membership"), "must not be set with writer PerSandbox, whose entries are never restored")
	}
}

var windowsPath = regexp.MustCompile(`^[A-Za-z]:[\\/]`)

// isAbsolutePath accepts both Linux and Windows paths, because a configuration may be validated on a different OS.
func isAbsolutePath(file string) bool { return path.IsAbs(file) || windowsPath.MatchString(file) }

func (f *checks) validateIPSet(fldPath location, c IPSet) {
	match := fldPath.field("namePattern")
	if f.required(match, c.NamePattern, "^azure-npm-") {
		if _, err := regexp.Compile(c.NamePattern); err != nil {
			f.failf(match, "must be a regular expression (RE2): %v", err)
		}
	}
	if len(c.Types) == 0 {
		f.failf(fldPath.field("types"), "is required: at least one of %s", strings.Join(ipsetTypes, " "))
	}
	for i, kind := range c.Types {
		if !slices.Contains(ipsetTypes, kind) {
			f.failf(fldPath.field("types").item(i), "must be one of %s, got %s", strings.Join(ipsetTypes, " "), quote(kind))
		}
	}
	oneOf(f, fldPath.field("scope"), c.Scope, scrub.ScopeNode, scrub.ScopeCluster)
	oneOf(f, fldPath.field("onSandboxLoss"), c.OnSandboxLoss, SandboxLossReport, SandboxLossScrub)
}

func (f *checks) validateBPFMap(fldPath location, c BPFMap) {
	pin := fldPath.field("pinPath")
	if _, err := path.Match(c.PinPath, ""); err != nil {
		f.failf(pin, "must be a path or a glob: %v in %s", err, quote(c.PinPath))
	} else if !path.IsAbs(c.PinPath) {
		f.failf(pin, "must be an absolute path such as /sys/fs/bpf/tc/globals/cilium_lxc, got %s", quote(c.PinPath))
	}
	f.validateExpect(fldPath.field("expect"), c.Expect)
	if len(c.IPFields) == 0 {
		f.failf(fldPath.field("ipFields"), "is required: at least one, such as {offset: 0, size: 16}")
	}
	for i, address := range c.IPFields {
		f.validateAddress(fldPath.field("ipFields").item(i), address, c.Expect.KeySize)
	}
	f.validatePrefixLength(fldPath.field("prefixLength"), c)
	for i, condition := range c.KeepIf {
		f.validateKeepBits(fldPath.field("keepIf").item(i), condition, c.Expect)
	}
	if c.OwnerInterface != nil {
		f.validateOffset(fldPath.field("ownerInterface").field("offset"), c.OwnerInterface.Offset, interfaceIndexSize, "value",
			c.Expect.ValueSize)
	}
	oneOf(f, fldPath.field("scope"), c.Scope, scrub.ScopeNode, scrub.ScopeCluster)
	oneOf(f, fldPath.field("onSandboxLoss"), c.OnSandboxLoss, SandboxLossReport, SandboxLossScrub)
}

func (f *checks) validateExpect(fldPath location, c Expect) {
	if c.Type != "" {
		oneOf(f, fldPath.field("type"), c.Type, bpfmap.MapHash, bpfmap.MapLRUHash, bpfmap.MapLPMTrie)
	}
	if c.KeySize < 0 {
		f.failf(fldPath.field("keySize"), "must be a number of bytes, or 0 for any, got %d", c.KeySize)
	}
	if c.ValueSize < 0 {
		f.failf(fldPath.field("valueSize"), "must be a number of bytes, or 0 for any, got %d", c.ValueSize)
	}
	if len(c.Name) > maxMapName {
		f.failf(fldPath.field("name"), "must have at most %d characters (the kernel's limit), got %s",
			maxMapName, quote(c.Name))
	}
}

// validateOffset checks that size bytes at offset fit in a key or value of partSize bytes. A partSize of 0 is unknown.
func (f *checks) validateOffset(fldPath location, offset, size int, part string, partSize int) {
	switch {
	case offset < 0:
		f.failf(fldPath, "must not be negative, got %d", offset)
	case partSize > 0 && offset > partSize-size:
		f.failf(fldPath, "must keep the %d-byte field within the %d-byte %s, got %d", size, partSize, part, offset)
	}
}

func (f *checks) validateAddress(fldPath location, c IPField, keySize int) {
	if c.Size != 4 && c.Size != 16 {
		f.failf(fldPath.field("size"), "must be 4 (IPv4) or 16, got %d", c.Size)
	} else {
		f.validateOffset(fldPath.field("offset"), c.Offset, c.Size, "key", keySize)
	}
	oneOf(f, fldPath.field("role"), c.Role, bpfmap.RoleOwner, bpfmap.RoleSource, bpfmap.RoleDestination)
	if c.Family == nil {
		return
	}
	family := fldPath.field("family")
	f.validateOffset(family.field("offset"), c.Family.Offset, 1, "key", keySize)
	if c.Size == 4 {
		f.failf(family, "must not be set with size 4, which is always IPv4; remove it")
	}
	if c.Family.Offset >= c.Offset && c.Family.Offset-c.Offset < c.Size {
		f.failf(family.field("offset"), "must not overlap the address, got %d", c.Family.Offset)
	}
	if c.Family.IPv4 == c.Family.IPv6 {
		f.failf(family, "must have different values for ipv4 and ipv6, got %d for both", c.Family.IPv4)
	}
}

func (f *checks) validatePrefixLength(fldPath location, c BPFMap) {
	isTrie := c.Expect.Type == bpfmap.MapLPMTrie
	switch {
	case isTrie && c.PrefixLength == nil:
		f.failf(fldPath, "is required for an LPMTrie to distinguish hosts from CIDRs, such as {offset: 0, baseBits: 0}")
	case !isTrie && c.PrefixLength != nil:
		f.failf(fldPath, "must not be set unless expect.type is LPMTrie")
	}
	if c.PrefixLength == nil {
		return
	}
	if c.PrefixLength.Offset != 0 {
		f.failf(fldPath.field("offset"), "must be 0, because an LPM trie key starts with the prefix length, got %d", c.PrefixLength.Offset)
	}
	base := fldPath.field("baseBits")
	if c.PrefixLength.BaseBits < 0 || c.PrefixLength.BaseBits%8 != 0 {
		f.failf(base, "must be a non-negative multiple of 8, such as 0 or 32, got %d", c.PrefixLength.BaseBits)
	}
	if len(c.IPFields) > 1 {
		f.failf(fldPath, "must not be set with multiple addresses, because host entries would be ambiguous")
	}
	if len(c.IPFields) == 1 && c.Expect.KeySize > 0 {
		// A dual-stack field must have room for an IPv6 host entry.
		bits, host := 8*(c.Expect.KeySize-prefixLengthSize), c.PrefixLength.BaseBits+8*c.IPFields[0].Size
		if host > bits {
			f.failf(base, "is too large: a host entry needs %d bits, but the key has only %d", host, bits)
		}
	}
}

func (f *checks) validateKeepBits(fldPath location, c KeepBits, expect Expect) {
	oneOf(f, fldPath.field("in"), c.In, bpfmap.InKey, bpfmap.InValue)
	if !slices.Contains([]int{1, 2, 4, 8}, c.Size) {
		f.failf(fldPath.field("size"), "must be 1, 2, 4 or 8 bytes, got %d", c.Size)
		return
	}
	partSize := expect.ValueSize
	if c.In == bpfmap.InKey {
		partSize = expect.KeySize
	}
	f.validateOffset(fldPath.field("offset"), c.Offset, c.Size, string(c.In), partSize)
	all := ^uint64(0) >> (64 - 8*c.Size)
	mask := all
	if c.Mask != nil {
		mask = *c.Mask
	}
	switch {
	case mask == 0:
		f.failf(fldPath.field("mask"), "must not be 0; omit it to compare all bits")
	case mask&^all != 0:
		f.failf(fldPath.field("mask"), "must fit into %d bytes, got %#x", c.Size, mask)
	case c.Equals&^mask != 0:
		f.failf(fldPath.field("equals"), "must have no bits outside the mask %#x, got %#x", mask, c.Equals)
	}
}
