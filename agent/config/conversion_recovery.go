package config

import (
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
)

// RecoveryOptions are what the configuration says of Nodes that stay Unknown, in the form that the package status
// takes; only if NodeRecovery is there. The configuration must come from Load or Parse. userAgent is how the API
// servers of other clusters are to name this process.
func (c *Config) RecoveryOptions(userAgent string) noderecovery.Options {
	n := c.NodeRecovery
	options := noderecovery.Options{
		Policy: noderecovery.Policy{
			TaintAfter: n.Taint.After.or(0), PruneAfter: n.Prune.After.or(0),
			ConfirmByLabel: n.Taint.Confirm == ConfirmLabel,
			TaintSelector:  n.Taint.NodeSelector, Label: n.Prune.Label,
			MinReadyEtcdMembers: n.Prune.MinReadyEtcdMembers,
			MaxUnhealthy:        int(n.Prune.MaxUnhealthy), PruneInterval: time.Duration(n.Prune.Interval),
		},
		Mode: c.AgentMode(), Report: c.Report.Name, Interval: time.Duration(c.SweepInterval),
		Machines: openCluster(n.ClusterAPI.Kubeconfig, userAgent),
	}
	for _, one := range n.Prune.UnhealthyConditions {
		options.Policy.UnhealthyConditions = append(options.Policy.UnhealthyConditions, noderecovery.Condition{
			Type: corev1.NodeConditionType(one.Type), Status: one.Status, After: one.After.or(0),
		})
	}
	for _, i := range n.Infrastructure {
		options.Infrastructure = append(options.Infrastructure, noderecovery.InfrastructureSource{
			Name: i.Name, Resource: i.Resource.GroupVersionResource(), Namespace: i.Namespace,
			ProviderID: optionalFieldPath(i.Match.ProviderID),
			Annotation: i.Match.Annotation, DeletedWithNode: i.DeletedWithNode, Open: openCluster(i.Kubeconfig, userAgent),
		})
	}
	return options
}

// or is the duration, or the other one where there is none.
func (d *Duration) or(other Duration) time.Duration {
	if d == nil {
		return time.Duration(other)
	}
	return time.Duration(*d)
}

// openCluster makes the way to the cluster of a kubeconfig, which is read each time; nil: the agents' own cluster.
func openCluster(kubeconfig, userAgent string) func() (*kube.Client, error) {
	if kubeconfig == "" {
		return nil
	}
	return func() (*kube.Client, error) {
		config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
		if err != nil {
			return nil, fmt.Errorf("the kubeconfig of another cluster: %w", err)
		}
		return kube.NewClient(config, userAgent)
	}
}
