package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	reportName = "unstale"
	// activeAgents, agentWorkers and settleTime are the agent's defaults.
	activeAgents = 5
	agentWorkers = 4
	settleTime   = 3 * time.Second
	// idleMemoryGoal and busyMemoryGoal limit the RSS of an agent, in bytes.
	idleMemoryGoal = 50e6
	busyMemoryGoal = 100e6

	readyTimeout       = 5 * time.Minute
	reportPollInterval = 500 * time.Millisecond
)

// installReport creates the SweepReport and its CRD.
func (c *cluster) installReport(ctx context.Context) error {
	object := &unstructured.Unstructured{}
	if err := errors.Join(c.install(ctx, deploy.SweepReportCRD), yaml.Unmarshal([]byte(deploy.SweepReport), &object.Object)); err != nil {
		return err
	}
	return await(ctx, "the SweepReport is created", installLimit, 50*time.Millisecond, func() (bool, error) {
		_, err := c.client.Resource(v1alpha1.SweepReports).Create(ctx, object, metav1.CreateOptions{})
		return err == nil, nil
	})
}

func (c *cluster) getReport(ctx context.Context) (*v1alpha1.SweepReportStatus, error) {
	object, err := c.client.Resource(v1alpha1.SweepReports).Get(ctx, reportName, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get the SweepReport: %w", err)
	}
	report := &v1alpha1.SweepReport{}
	return &report.Status, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, report)
}

// waitForReady waits until the SweepReport is Ready and lists that many agents. It first waits until agents that have
// just started have reached the minimum age, which is the grace period, because owners can change until then.
func (c *cluster) waitForReady(ctx context.Context, agents int, grace time.Duration) error {
	if err := pause(ctx, grace+settleTime); err != nil {
		return err
	}
	var s *v1alpha1.SweepReportStatus
	err := await(ctx, "the SweepReport is Ready", readyTimeout, reportPollInterval, func() (done bool, err error) {
		s, err = c.getReport(ctx)
		return err == nil && len(s.Nodes) == agents && meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionReady), err
	})
	if err != nil && s != nil {
		return fmt.Errorf("%w; it lists %d of %d agents, with conditions %+v", err, len(s.Nodes), agents, s.Conditions)
	}
	return err
}
