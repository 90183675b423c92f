package config

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// A configuration may be validated on another OS, so both Linux and Windows paths are accepted.
var windowsAbsolutePath = regexp.MustCompile(`^[A-Za-z]:[\\/]`)

// validateKernel checks everything except the names of targets, which validateTargets checks.
func validateKernel(kernel *Kernel, fldPath *field.Path) field.ErrorList {
	allErrs := status.ValidateGracePeriod(kernel.GracePeriod.Duration, fldPath.Child("gracePeriod"))
	if kernel.HNS.Enabled && kernel.HNS.ACLPrefix == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("hns", "aclPrefix"), "an empty prefix would match every ACL"))
	}
	isAbsolute := path.IsAbs(kernel.StateDir) || windowsAbsolutePath.MatchString(kernel.StateDir)
	if !isAbsolute || path.Clean(kernel.StateDir) == "/" {
		const detail = "must be an absolute path other than /"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("stateDir"), kernel.StateDir, detail))
	}
	endpoint := kernel.RuntimeEndpoint
	if endpoint != "" && !path.IsAbs(strings.TrimPrefix(endpoint, "unix://")) {
		const detail = "must be a Unix socket, such as unix:///run/containerd/containerd.sock"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("runtimeEndpoint"), endpoint, detail))
	}
	if endpoint == "" && len(kernel.HostLocalNetworks) > 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("runtimeEndpoint"), "hostLocalNetworks needs the list of sandboxes"))
	}

	for i, dir := range kernel.HostLocalNetworks {
		dirPath := fldPath.Child("hostLocalNetworks").Index(i)
		if !path.IsAbs(dir) || dir != path.Clean(dir) || dir == "/" {
			const detail = "must be the absolute path of a network's directory without a trailing slash, such as /var/lib/cni/networks/cbr0"
			allErrs = append(allErrs, field.Invalid(dirPath, dir, detail))
		} else if slices.Index(kernel.HostLocalNetworks, dir) < i {
			allErrs = append(allErrs, field.Duplicate(dirPath, dir))
		}
	}
	for i, key := range kernel.PodIPAnnotations {
		allErrs = append(allErrs, validateName(key, content.IsLabelKey, fldPath.Child("podIPAnnotations").Index(i))...)
	}
	for i, set := range kernel.IPSets {
		setPath := fldPath.Child("ipsets").Index(i)
		allErrs = slices.Concat(allErrs,
			set.Validate(setPath),
			validateKernelTarget(set.KernelTarget, setPath, PerSandbox, AzureNPM),
		)
	}
	for i, m := range kernel.BPFMaps {
		mapPath := fldPath.Child("bpfMaps").Index(i)
		allErrs = slices.Concat(allErrs, m.Validate(mapPath), validateKernelTarget(m.KernelTarget, mapPath, PerSandbox))
	}
	return allErrs
}

func validateKernelTarget(t KernelTarget, fldPath *field.Path, writers ...Writer) field.ErrorList {
	return slices.Concat(
		validateEnum(t.Writer, fldPath.Child("writer"), writers...),
		validateEnum(t.Scope, fldPath.Child("scope"), scrub.ScopeNode, scrub.ScopeCluster),
	)
}
