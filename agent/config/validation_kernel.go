package config

import (
	"fmt"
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
)

// supportedIPSetTypes lists the set types from which the agent can remove the entries of individual pods.
var supportedIPSetTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

var windowsAbsolutePath = regexp.MustCompile(`^[A-Za-z]:[\\/]`)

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
		allErrs = append(allErrs, field.Invalid(fldPath.Child("stateDir"), kernel.StateDir, "must be an absolute path other than /"))
	}
	if endpoint := kernel.RuntimeEndpoint; endpoint != "" && !strings.HasPrefix(endpoint, "unix:///") && !path.IsAbs(endpoint) {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("runtimeEndpoint"), endpoint, "must be a Unix socket, such as unix:///run/containerd/containerd.sock"))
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
		validateOptionalEnum(writer.Contents, fldPath.Child("contents"), scrub.ContentsPods, scrub.ContentsAllowedPods, scrub.ContentsCIDRs),
		validateOptionalEnum(writer.Membership, fldPath.Child("membership"), scrub.AzureNPM),
	)
	if writer.Membership != "" && writer.Behavior == scrub.PerSandbox {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("membership"), "must not be set with writer PerSandbox, whose entries are never restored"))
	}
	return allErrs
}

// validateTableMode validates the optional mode of a table. It rejects Enforce if reportOnlyReason is set.
func validateTableMode(mode status.Mode, reportOnlyReason string, fldPath *field.Path) field.ErrorList {
	if mode == status.Enforce && reportOnlyReason != "" {
		return field.ErrorList{field.Invalid(fldPath, mode, fmt.Sprintf("the table is report-only: %s; see docs/concepts/kernel-tables.md", reportOnlyReason))}
	}
	return validateOptionalEnum(mode, fldPath, status.Enforce, status.Report)
}

func validateBPFMap(m *BPFMap, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if _, err := path.Match(m.PinPath, ""); err != nil {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("pinPath"), m.PinPath, err.Error()))
	} else if !path.IsAbs(m.PinPath) {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("pinPath"), m.PinPath, "must be an absolute path, such as /sys/fs/bpf/tc/globals/cilium_lxc"))
	}
	allErrs = append(allErrs, validateMapProperties(m.Expect, fldPath.Child("expect"))...)
	if len(m.IPFields) == 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("ipFields"), "must have at least one item, such as {offset: 0, size: 16}"))
	}
	for i, ipField := range m.IPFields {
		allErrs = append(allErrs, validateIPField(ipField, m.Expect.KeySize, fldPath.Child("ipFields").Index(i))...)
	}
	allErrs = append(allErrs, validatePrefixLength(m, fldPath.Child("prefixLength"))...)
	for i, keep := range m.KeepIf {
		allErrs = append(allErrs, validateKeepBits(keep, m.Expect, fldPath.Child("keepIf").Index(i))...)
	}
	if m.OwnerInterface != nil {
		allErrs = append(allErrs, validateOffset(m.OwnerInterface.Offset, interfaceIndexSize, m.Expect.ValueSize, fldPath.Child("ownerInterface", "offset"))...)
	}
	return slices.Concat(
		allErrs,
		validateWriter(m.writer(), fldPath),
		validateEnum(m.Scope, fldPath.Child("scope"), scrub.ScopeNode, scrub.ScopeCluster),
		validateEnum(m.OnSandboxLoss, fldPath.Child("onSandboxLoss"), SandboxLossReport, SandboxLossScrub),
		validateTableMode(m.Mode, m.ReportOnlyReason(), fldPath.Child("mode")),
	)
}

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

// validateOffset checks that size bytes at offset fit in a map key or value of totalSize bytes. If totalSize is 0, it
// is unknown, and only a negative offset is rejected.
func validateOffset(offset, size, totalSize int, fldPath *field.Path) field.ErrorList {
	if totalSize > 0 && offset > totalSize-size {
		return field.ErrorList{field.Invalid(fldPath, offset, fmt.Sprintf("the %d-byte field at this offset does not fit in %d bytes", size, totalSize))}
	}
	return validateNonNegative(offset, fldPath)
}

func validateIPField(ip IPField, keySize int, fldPath *field.Path) field.ErrorList {
	allErrs := validateEnum(ip.Role, fldPath.Child("role"), bpfmap.RoleOwner, bpfmap.RoleSource, bpfmap.RoleDestination)
	if ip.Size != 4 && ip.Size != 16 {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("size"), ip.Size, "must be 4 or 16"))
	} else {
		allErrs = append(allErrs, validateOffset(ip.Offset, ip.Size, keySize, fldPath.Child("offset"))...)
	}
	family, familyPath := ip.Family, fldPath.Child("family")
	if family == nil {
		return allErrs
	}
	if ip.Size == 4 {
		allErrs = append(allErrs, field.Forbidden(familyPath, "must not be set with size 4, which is always IPv4"))
	}
	allErrs = append(allErrs, validateOffset(family.Offset, 1, keySize, familyPath.Child("offset"))...)
	if family.Offset >= ip.Offset && family.Offset-ip.Offset < ip.Size {
		allErrs = append(allErrs, field.Invalid(familyPath.Child("offset"), family.Offset, "must not overlap the IP"))
	}
	if family.IPv4 == family.IPv6 {
		allErrs = append(allErrs, field.Invalid(familyPath.Child("ipv6"), family.IPv6, "must differ from ipv4"))
	}
	return allErrs
}

// validatePrefixLength checks that m.PrefixLength is set only for an LPM trie, and is consistent with its key layout.
func validatePrefixLength(m *BPFMap, fldPath *field.Path) field.ErrorList {
	prefix, isTrie := m.PrefixLength, m.Expect.Type == bpfmap.MapLPMTrie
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
		allErrs = append(allErrs, field.Invalid(fldPath.Child("offset"), prefix.Offset, "must be 0, because the key of an LPM trie starts with the prefix length"))
	}
	if prefix.BaseBits < 0 || prefix.BaseBits%8 != 0 {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("baseBits"), prefix.BaseBits, "must be a non-negative multiple of 8"))
	}
	if len(m.IPFields) > 1 {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must not be set with more than one item in ipFields"))
	}
	if len(m.IPFields) == 1 && m.Expect.KeySize > 0 {
		keyBits := 8 * (m.Expect.KeySize - prefixLengthSize)
		if hostBits := prefix.BaseBits + 8*m.IPFields[0].Size; hostBits > keyBits {
			allErrs = append(allErrs, field.Invalid(fldPath.Child("baseBits"), prefix.BaseBits, fmt.Sprintf("the prefix of a single IP would have %d bits, but the key has only %d", hostBits, keyBits)))
		}
	}
	return allErrs
}

func validateKeepBits(keep KeepBits, props MapProperties, fldPath *field.Path) field.ErrorList {
	allErrs := validateEnum(keep.In, fldPath.Child("in"), bpfmap.InKey, bpfmap.InValue)
	if !slices.Contains([]int{1, 2, 4, 8}, keep.Size) {
		return append(allErrs, field.Invalid(fldPath.Child("size"), keep.Size, "must be 1, 2, 4 or 8"))
	}
	totalSize := props.ValueSize
	if keep.In == bpfmap.InKey {
		totalSize = props.KeySize
	}
	allErrs = append(allErrs, validateOffset(keep.Offset, keep.Size, totalSize, fldPath.Child("offset"))...)
	switch mask := keep.effectiveMask(); {
	case mask == 0:
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mask"), mask, "must not be 0; omit it to compare all bits"))
	case mask > maxUint(8*keep.Size):
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mask"), fmt.Sprintf("%#x", mask), fmt.Sprintf("must fit in %d bytes", keep.Size)))
	case keep.Equals&^mask != 0:
		allErrs = append(allErrs, field.Invalid(fldPath.Child("equals"), fmt.Sprintf("%#x", keep.Equals), fmt.Sprintf("must have no bits outside the mask %#x", mask)))
	}
	return allErrs
}
