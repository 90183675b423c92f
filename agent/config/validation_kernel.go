package config

import (
	"fmt"
	"net"
	"path"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

const (
	// maxKernelRemovals bounds the duration of a sweep, which may send one API request per IP.
	maxKernelRemovals = 4096
	// maxMapNameLength is BPF_OBJ_NAME_LEN (linux/bpf.h) minus the terminating NUL.
	maxMapNameLength = 15
	// prefixLengthSize is the size in bytes of bpf_lpm_trie_key.prefixlen (linux/bpf.h).
	prefixLengthSize = 4
	// interfaceIndexSize is the size in bytes of an ifindex.
	interfaceIndexSize = 4
	// familySize is the size in bytes of the field that tells IPv4 and IPv6 apart.
	familySize = 1
)

// supportedIPSetTypes lists the set types from which the agent can remove the entries of individual pods.
var supportedIPSetTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

var windowsAbsolutePath = regexp.MustCompile(`^[A-Za-z]:[\\/]`)

// validateKernel checks the settings of the kernel section, its built-in tables, and each ipset and BPF map target.
func validateKernel(kernel *Kernel, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateEnum(kernel.Mode, fldPath.Child("mode"), status.Enforce, status.Report),
		validateGracePeriod(&kernel.GracePeriod, fldPath.Child("gracePeriod")),
		validateRange(kernel.MaxRemovals, 1, maxKernelRemovals, fldPath.Child("maxRemovals")),
		validateOptionalEnum(kernel.Conntrack.Mode, fldPath.Child("conntrack", "mode"), status.Enforce, status.Report),
		validateOptionalEnum(kernel.Neighbors.Mode, fldPath.Child("neighbors", "mode"), status.Enforce, status.Report),
		validateOptionalEnum(kernel.HNS.Mode, fldPath.Child("hns", "mode"), status.Enforce, status.Report),
	)
	if kernel.HNS.Enabled && kernel.HNS.ACLPrefix == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("hns", "aclPrefix"), "an empty prefix would match every ACL"))
	}
	if !isAbsolutePath(kernel.StateDir) || path.Clean(kernel.StateDir) == "/" {
		const detail = "must be an absolute path other than /"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("stateDir"), kernel.StateDir, detail))
	}
	endpoint := kernel.RuntimeEndpoint
	isUnixSocket := strings.HasPrefix(endpoint, "unix:///") || path.IsAbs(endpoint)
	if endpoint != "" && !isUnixSocket {
		const detail = "must be a Unix socket, such as unix:///run/containerd/containerd.sock"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("runtimeEndpoint"), endpoint, detail))
	}

	for i, key := range kernel.PodIPAnnotations {
		allErrs = append(allErrs, validateName(key, validation.IsQualifiedName, fldPath.Child("podIPAnnotations").Index(i))...)
	}
	for i := range kernel.IPSets {
		allErrs = append(allErrs, validateIPSet(&kernel.IPSets[i], fldPath.Child("ipsets").Index(i))...)
	}
	for i := range kernel.BPFMaps {
		allErrs = append(allErrs, validateBPFMap(&kernel.BPFMaps[i], fldPath.Child("bpfMaps").Index(i))...)
	}
	return allErrs
}

// isAbsolutePath accepts both Linux and Windows paths, because a configuration may be validated on a different OS.
func isAbsolutePath(file string) bool {
	return path.IsAbs(file) || windowsAbsolutePath.MatchString(file)
}

// validateIPSet checks all fields of an ipset target except its name, which validateTargets checks.
func validateIPSet(set *IPSet, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if set.NamePattern == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("namePattern"), ""))
	} else if _, err := regexp.Compile(set.NamePattern); err != nil {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("namePattern"), set.NamePattern, err.Error()))
	}

	if len(set.Types) == 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("types"), "must have at least one item, such as hash:ip"))
	}
	for i, setType := range set.Types {
		allErrs = append(allErrs, validateEnum(setType, fldPath.Child("types").Index(i), supportedIPSetTypes...)...)
	}
	return slices.Concat(
		allErrs,
		validateWriter(set.writer(), fldPath),
		validateEnum(set.Scope, fldPath.Child("scope"), scrub.ScopeNode, scrub.ScopeCluster),
		validateEnum(set.OnSandboxLoss, fldPath.Child("onSandboxLoss"), SandboxLossReport, SandboxLossScrub),
		validateTableMode(set.Mode, set.ReportOnlyReason(), fldPath.Child("mode")),
	)
}

// validateWriter validates the writer, contents and membership fields of the table at fldPath.
func validateWriter(writer scrub.Writer, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateOptionalEnum(writer.Behavior, fldPath.Child("writer"), scrub.PerSandbox, scrub.Resyncing, scrub.Caching),
		validateOptionalEnum(writer.Contents, fldPath.Child("contents"),
			scrub.ContentsPods, scrub.ContentsAllowedPods, scrub.ContentsCIDRs),
		validateOptionalEnum(writer.Membership, fldPath.Child("membership"), scrub.AzureNPM),
	)
	if writer.Membership != "" && writer.Behavior == scrub.PerSandbox {
		const detail = "must not be set with writer PerSandbox, whose entries are never restored"
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("membership"), detail))
	}
	return allErrs
}

// validateTableMode validates the optional mode of a table. It rejects an explicit Enforce for a table that cannot be
// scrubbed safely. reportOnlyReason is the explanation for that error, or "" for a table that is safe to scrub.
func validateTableMode(mode status.Mode, reportOnlyReason string, fldPath *field.Path) field.ErrorList {
	if mode == status.Enforce && reportOnlyReason != "" {
		detail := fmt.Sprintf("the table is report-only: %s; see docs/concepts/kernel-tables.md", reportOnlyReason)
		return field.ErrorList{field.Invalid(fldPath, mode, detail)}
	}
	return validateOptionalEnum(mode, fldPath, status.Enforce, status.Report)
}

// validateBPFMap checks all fields of a BPF map target except its name, which validateTargets checks.
func validateBPFMap(bpfMap *BPFMap, fldPath *field.Path) field.ErrorList {
	return slices.Concat(
		validatePinPath(bpfMap.PinPath, fldPath.Child("pinPath")),
		validateMapProperties(bpfMap.Expect, fldPath.Child("expect")),
		validateMapLayout(bpfMap, fldPath),
		validateWriter(bpfMap.writer(), fldPath),
		validateEnum(bpfMap.Scope, fldPath.Child("scope"), scrub.ScopeNode, scrub.ScopeCluster),
		validateEnum(bpfMap.OnSandboxLoss, fldPath.Child("onSandboxLoss"), SandboxLossReport, SandboxLossScrub),
		validateTableMode(bpfMap.Mode, bpfMap.ReportOnlyReason(), fldPath.Child("mode")),
	)
}

// validatePinPath checks that pinPath is an absolute path and a well-formed glob pattern.
func validatePinPath(pinPath string, fldPath *field.Path) field.ErrorList {
	// Match reports a malformed pattern even if the name does not match.
	if _, err := path.Match(pinPath, ""); err != nil {
		return field.ErrorList{field.Invalid(fldPath, pinPath, err.Error())}
	}
	if !path.IsAbs(pinPath) {
		const detail = "must be an absolute path, such as /sys/fs/bpf/tc/globals/cilium_lxc"
		return field.ErrorList{field.Invalid(fldPath, pinPath, detail)}
	}
	return nil
}

// validateMapLayout checks the fields that locate data in the keys and values of the BPF map target at fldPath.
func validateMapLayout(bpfMap *BPFMap, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if len(bpfMap.IPFields) == 0 {
		const detail = "must have at least one item, such as {offset: 0, size: 16}"
		allErrs = append(allErrs, field.Required(fldPath.Child("ipFields"), detail))
	}
	for i, ipField := range bpfMap.IPFields {
		allErrs = append(allErrs, validateIPField(ipField, bpfMap.Expect.KeySize, fldPath.Child("ipFields").Index(i))...)
	}
	allErrs = append(allErrs, validatePrefixLength(bpfMap, fldPath.Child("prefixLength"))...)

	for i, keep := range bpfMap.KeepIf {
		allErrs = append(allErrs, validateKeepBits(keep, bpfMap.Expect, fldPath.Child("keepIf").Index(i))...)
	}
	if owner := bpfMap.OwnerInterface; owner != nil {
		offsetPath := fldPath.Child("ownerInterface", "offset")
		allErrs = append(allErrs, validateOffset(owner.Offset, interfaceIndexSize, bpfMap.Expect.ValueSize, offsetPath)...)
	}
	return allErrs
}

// validateMapProperties checks the type, sizes and name that a BPF map is expected to have. Each of them is optional.
func validateMapProperties(props MapProperties, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateOptionalEnum(props.Type, fldPath.Child("type"), bpfmap.MapHash, bpfmap.MapLRUHash, bpfmap.MapLPMTrie),
		validateNonNegative(props.KeySize, fldPath.Child("keySize")),
		validateNonNegative(props.ValueSize, fldPath.Child("valueSize")),
	)
	if len(props.Name) > maxMapNameLength {
		allErrs = append(allErrs, field.TooLong(fldPath.Child("name"), props.Name, maxMapNameLength))
	}
	return allErrs
}

// validateOffset checks that a field with the given offset and size fits in a map key or value of totalSize bytes. A
// totalSize of 0 means that the size is unknown. validateOffset then rejects only a negative offset.
func validateOffset(offset, size, totalSize int, fldPath *field.Path) field.ErrorList {
	if totalSize > 0 && offset > totalSize-size {
		detail := fmt.Sprintf("the %d-byte field at this offset does not fit in %d bytes", size, totalSize)
		return field.ErrorList{field.Invalid(fldPath, offset, detail)}
	}
	return validateNonNegative(offset, fldPath)
}

// validateIPField checks the role and the size of an IP in a map key. The IP must fit in a key of keySize bytes. A
// keySize of 0 means that the size is unknown.
func validateIPField(ip IPField, keySize int, fldPath *field.Path) field.ErrorList {
	allErrs := validateEnum(ip.Role, fldPath.Child("role"), bpfmap.RoleOwner, bpfmap.RoleSource, bpfmap.RoleDestination)
	if ip.Size != net.IPv4len && ip.Size != net.IPv6len {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("size"), ip.Size, "must be 4 or 16"))
	} else {
		allErrs = append(allErrs, validateOffset(ip.Offset, ip.Size, keySize, fldPath.Child("offset"))...)
	}
	if ip.Family != nil {
		allErrs = append(allErrs, validateIPFamily(ip, keySize, fldPath.Child("family"))...)
	}
	return allErrs
}

// validateIPFamily checks ip.Family. That field locates the family byte, which tells IPv4 and IPv6 apart. The byte must
// be within the key but outside the IP, and must have a different value for each family.
func validateIPFamily(ip IPField, keySize int, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	family := ip.Family
	if ip.Size == net.IPv4len {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must not be set with size 4, which is always IPv4"))
	}
	allErrs = append(allErrs, validateOffset(family.Offset, familySize, keySize, fldPath.Child("offset"))...)

	overlapsIP := family.Offset >= ip.Offset && family.Offset-ip.Offset < ip.Size
	if overlapsIP {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("offset"), family.Offset, "must not overlap the IP"))
	}
	if family.IPv4 == family.IPv6 {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("ipv6"), family.IPv6, "must differ from ipv4"))
	}
	return allErrs
}

// validatePrefixLength checks that m.PrefixLength is set if and only if the map is an LPM trie, and that it is
// consistent with the layout of the key.
func validatePrefixLength(m *BPFMap, fldPath *field.Path) field.ErrorList {
	prefix := m.PrefixLength
	isTrie := m.Expect.Type == bpfmap.MapLPMTrie
	switch {
	case prefix == nil && isTrie:
		return field.ErrorList{field.Required(fldPath, "an LPMTrie needs it to distinguish single IPs from CIDRs")}
	case prefix == nil:
		return nil
	case !isTrie:
		return field.ErrorList{field.Forbidden(fldPath, "requires expect.type LPMTrie")}
	}

	var allErrs field.ErrorList
	if prefix.Offset != 0 {
		const detail = "must be 0, because the key of an LPM trie starts with the prefix length"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("offset"), prefix.Offset, detail))
	}
	if prefix.BaseBits < 0 || prefix.BaseBits%8 != 0 {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("baseBits"), prefix.BaseBits, "must be a non-negative multiple of 8"))
	}
	if len(m.IPFields) > 1 {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must not be set with more than one item in ipFields"))
	}

	// The key starts with the prefix length. If the key size is known, the rest of the key must be large enough for the
	// prefix of a single IP.
	if len(m.IPFields) == 1 && m.Expect.KeySize > 0 {
		keyBits := 8 * (m.Expect.KeySize - prefixLengthSize)
		singleIPBits := prefix.BaseBits + 8*m.IPFields[0].Size
		if singleIPBits > keyBits {
			detail := fmt.Sprintf("the prefix of a single IP would have %d bits, but the key has only %d", singleIPBits, keyBits)
			allErrs = append(allErrs, field.Invalid(fldPath.Child("baseBits"), prefix.BaseBits, detail))
		}
	}
	return allErrs
}

// validateKeepBits checks a keepIf rule. Such a rule reads an integer from each entry, and protects the entry if the
// masked integer has a given value. The requirements are:
//   - The integer fits in the map's key or value.
//   - The mask is not 0, and fits in the integer.
//   - keep.Equals has no bits outside the mask, because the rule could then never match.
func validateKeepBits(keep KeepBits, props MapProperties, fldPath *field.Path) field.ErrorList {
	allErrs := validateEnum(keep.In, fldPath.Child("in"), bpfmap.InKey, bpfmap.InValue)
	if !slices.Contains([]int{1, 2, 4, 8}, keep.Size) {
		// The remaining checks depend on the size.
		return append(allErrs, field.Invalid(fldPath.Child("size"), keep.Size, "must be 1, 2, 4 or 8"))
	}

	totalSize := props.ValueSize
	if keep.In == bpfmap.InKey {
		totalSize = props.KeySize
	}
	allErrs = append(allErrs, validateOffset(keep.Offset, keep.Size, totalSize, fldPath.Child("offset"))...)

	mask := keep.effectiveMask()
	switch {
	case mask == 0:
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mask"), mask, "must not be 0; omit it to compare all bits"))
	case mask > maxUint(8*keep.Size):
		detail := fmt.Sprintf("must fit in %d bytes", keep.Size)
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mask"), fmt.Sprintf("%#x", mask), detail))
	case keep.Equals&^mask != 0:
		detail := fmt.Sprintf("must have no bits outside the mask %#x", mask)
		allErrs = append(allErrs, field.Invalid(fldPath.Child("equals"), fmt.Sprintf("%#x", keep.Equals), detail))
	}
	return allErrs
}
