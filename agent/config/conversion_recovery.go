package config

import (
	"fmt"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status/kube"
)

// RecoveryOptions converts the nodeRecovery section. c must have been validated, and c.NodeRecovery must not be nil.
// userAgent is used for requests to other clusters.
func (c *Config) RecoveryOptions(userAgent string) noderecovery.Options {
	taint, prune := c.NodeRecovery.Taint, c.NodeRecovery.Prune
	opts := noderecovery.Options{
		Policy: noderecovery.Policy{
			TaintAfter:          ptr.Deref(taint.After, duration.Duration{}).Duration,
			ConfirmByLabel:      c.NodeRecovery.Confirm == ConfirmLabel,
			TaintSelector:       taint.NodeSelector,
			PruneAfter:          ptr.Deref(prune.After, duration.Duration{}).Duration,
			Label:               c.NodeRecovery.Label,
			MinReadyEtcdMembers: prune.MinReadyEtcdMembers,
			MaxUnhealthy:        int(c.NodeRecovery.MaxUnhealthy),
		},
		Mode:     c.Modes()[v1alpha1.RecoveryTarget],
		Report:   c.Report.Name,
		Interval: c.SweepInterval.Duration,
		Machines: newClientFactory(c.NodeRecovery.ClusterAPI.Kubeconfig, userAgent),
	}
	for _, source := range c.NodeRecovery.Infrastructure {
		opts.Infrastructure = append(opts.Infrastructure, noderecovery.InfrastructureSource{
			Resource:   schema.GroupVersionResource(source.Resource),
			Namespace:  source.Namespace,
			ProviderID: source.Match.ProviderID,
			Open:       newClientFactory(source.Kubeconfig, userAgent),
		})
	}
	return opts
}

// newClientFactory returns a function that creates a client from a kubeconfig file. The function reads the file on each
// call. If the kubeconfig path is empty, newClientFactory returns nil, which selects the agent's own cluster.
func newClientFactory(kubeconfig, userAgent string) func() (*kube.Client, error) {
	if kubeconfig == "" {
		return nil
	}
	return func() (*kube.Client, error) {
		restConfig, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
		if err != nil {
			return nil, fmt.Errorf("load kubeconfig: %w", err)
		}
		return kube.NewClient(restConfig, userAgent)
	}
}
