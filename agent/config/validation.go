package config

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/status"
)

const maxPort = 65535

// validateConfig validates a configuration after defaults are applied, and before presets are added.
func validateConfig(cfg *Config) field.ErrorList {
	var allErrs field.ErrorList
	if interval := cfg.SweepInterval; interval.Duration < time.Second || interval.Duration > 24*time.Hour {
		allErrs = append(allErrs, field.Invalid(field.NewPath("sweepInterval"), interval, "must be between 1s and 24h"))
	}
	allErrs = slices.Concat(allErrs,
		status.ValidateGracePeriod(cfg.GracePeriod.Duration, field.NewPath("gracePeriod")),
		validateRange(cfg.MaxStale, 1, 100, field.NewPath("maxStale")),
		validateRange(cfg.MaxRemovals, 1, status.MaxRemovalsLimit, field.NewPath("maxRemovals")),
		status.ValidateSyntax(cfg.Report.Name, validation.IsDNS1123Subdomain, field.NewPath("report", "name")),
		validateGossip(&cfg.Gossip, field.NewPath("gossip")),
		validateHTTP(&cfg.HTTP, field.NewPath("http")),
		validateTargets(cfg),
	)
	if limit := content.LabelValueMaxLength; len(cfg.Report.Name) > limit { // it labels the history
		allErrs = append(allErrs, field.TooLong(field.NewPath("report", "name"), cfg.Report.Name, limit))
	}
	if cfg.Kernel != nil {
		allErrs = append(allErrs, validateKernel(cfg.Kernel, field.NewPath("kernel"))...)
	}
	if cfg.NodeRecovery != nil {
		allErrs = append(allErrs, validateNodeRecovery(cfg.NodeRecovery, field.NewPath("nodeRecovery"))...)
		if cfg.Report.Name == "" {
			const detail = "nodeRecovery stores its state in the SweepReport"
			allErrs = append(allErrs, field.Required(field.NewPath("report", "name"), detail))
		}
	}
	return allErrs
}

func validateGossip(gossip *Gossip, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateOptionalIP(gossip.BindAddress, fldPath.Child("bindAddress")),
		validateOptionalIP(gossip.AdvertiseAddress, fldPath.Child("advertiseAddress")),
		validateRange(gossip.Port, 1, maxPort, fldPath.Child("port")),
	)
	advertiseIP, err := netip.ParseAddr(gossip.AdvertiseAddress)
	if err == nil && advertiseIP.IsUnspecified() {
		const detail = "must not be a wildcard address; omit it to use the node's IP"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("advertiseAddress"), gossip.AdvertiseAddress, detail))
	}
	if gossip.Insecure && gossip.KeyFile != "" {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("insecure"), "must not be true when keyFile is set"))
	}
	for i, peer := range gossip.Peers {
		peerPath := fldPath.Child("peers").Index(i)
		allErrs = append(allErrs, validateHostPort(peer, 1, gossip.Port, peerPath)...)
		if strings.HasPrefix(peer, ":") {
			allErrs = append(allErrs, field.Invalid(peerPath, peer, "must include a host"))
		}
	}
	if service := gossip.Service; service != nil {
		servicePath := fldPath.Child("service")
		allErrs = append(allErrs, validateName(service.Namespace, validation.IsDNS1123Label, servicePath.Child("namespace"))...)
		allErrs = append(allErrs, validateName(service.Name, validation.IsDNS1123Label, servicePath.Child("name"))...)
		if len(gossip.Peers) > 0 {
			allErrs = append(allErrs, field.Forbidden(servicePath, "must not be set together with peers"))
		}
	}
	return allErrs
}

func validateHTTP(http *HTTP, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if http.DebugAddress != "" {
		allErrs = append(allErrs, validateHostPort(http.DebugAddress, 0, defaultDebugPort, fldPath.Child("debugAddress"))...)
	}

	if http.MetricsAddress != "" {
		allErrs = append(allErrs, validateHostPort(http.MetricsAddress, 0, defaultMetricsPort, fldPath.Child("metricsAddress"))...)
		// With port 0, each listener gets its own free port.
		if http.MetricsAddress == http.DebugAddress && !strings.HasSuffix(http.MetricsAddress, ":0") {
			const detail = "must differ from debugAddress"
			allErrs = append(allErrs, field.Invalid(fldPath.Child("metricsAddress"), http.MetricsAddress, detail))
		}
	} else if http.SecureMetrics {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("secureMetrics"), "requires metricsAddress"))
	}

	switch {
	case http.CertFile == "" && http.KeyFile != "":
		allErrs = append(allErrs, field.Required(fldPath.Child("certFile"), "must be set together with keyFile"))
	case http.CertFile != "" && http.KeyFile == "":
		allErrs = append(allErrs, field.Required(fldPath.Child("keyFile"), "must be set together with certFile"))
	}
	return allErrs
}

// validateHostPort checks that address has the form host:port, with a port of at least minPort. The host may be an IP,
// a DNS name, or empty.
func validateHostPort(address string, minPort uint64, examplePort int, fldPath *field.Path) field.ErrorList {
	host, portText, splitErr := net.SplitHostPort(address)
	port, portErr := strconv.ParseUint(portText, 10, 32) // unlike Atoi, ParseUint rejects a sign
	_, ipErr := netip.ParseAddr(host)
	switch {
	case splitErr != nil || portErr != nil:
		detail := fmt.Sprintf(`must be host:port, such as "192.0.2.1:%d" or "[2001:db8::1]:%[1]d"`, examplePort)
		return field.ErrorList{field.Invalid(fldPath, address, detail)}
	case port < minPort || port > maxPort:
		return field.ErrorList{field.Invalid(fldPath, address, fmt.Sprintf("port must be between %d and %d", minPort, maxPort))}
	case host != "" && ipErr != nil && len(validation.IsDNS1123Subdomain(strings.ToLower(host))) > 0:
		return field.ErrorList{field.Invalid(fldPath, address, "host must be an IP address or a DNS name")}
	}
	return nil
}

func validateOptionalIP(ip string, fldPath *field.Path) field.ErrorList {
	if ip == "" {
		return nil
	}
	if _, err := netip.ParseAddr(ip); err != nil {
		return field.ErrorList{field.Invalid(fldPath, ip, "must be an IP address")}
	}
	return nil
}

func validateRange[T ~int](value, minValue, maxValue T, fldPath *field.Path) field.ErrorList {
	if value < minValue || value > maxValue {
		return field.ErrorList{field.Invalid(fldPath, value, fmt.Sprintf("must be between %v and %v", minValue, maxValue))}
	}
	return nil
}

func validateEnum[T ~string](value T, fldPath *field.Path, supported ...T) field.ErrorList {
	if slices.Contains(supported, value) {
		return nil
	}
	err := field.NotSupported(fldPath, value, supported)
	if value == "" {
		err = field.Required(fldPath, err.Detail) // the detail lists the supported values
	}
	return field.ErrorList{err}
}

func validateName(name string, check func(string) []string, fldPath *field.Path) field.ErrorList {
	if name == "" {
		return field.ErrorList{field.Required(fldPath, "")}
	}
	return status.ValidateSyntax(name, check, fldPath)
}
