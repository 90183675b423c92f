package main

import (
	"context"
	"fmt"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/unstale/unstale/api/v1alpha1"
)

const reportName = "unstale"

// getReport returns the status of the SweepReport.
func (c *cluster) getReport(ctx context.Context) (*v1alpha1.SweepReportStatus, error) {
	object, err := c.client.Resource(v1alpha1.SweepReports).Get(ctx, reportName, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get the SweepReport: %w", err)
	}
	report := &v1alpha1.SweepReport{}
	err = runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, report)
	return &report.Status, err
}

// waitForReady waits until the SweepReport is Ready and lists the given number of agents. It first sleeps for one and
// a half grace periods and settleTime, because the election can change until every agent has run for that long.
func (c *cluster) waitForReady(ctx context.Context, agents int, gracePeriod time.Duration) error {
	if err := sleep(ctx, gracePeriod*3/2+settleTime); err != nil {
		return err
	}

	var status *v1alpha1.SweepReportStatus
	err := pollUntil(ctx, "the SweepReport is Ready", readyTimeout, statusPollInterval, func() (done bool, err error) {
		status, err = c.getReport(ctx)
		if err != nil {
			return false, err
		}
		ready := meta.IsStatusConditionTrue(status.Conditions, v1alpha1.ConditionReady)
		return ready && len(status.Nodes) == agents, nil
	})
	if err != nil && status != nil {
		return fmt.Errorf("%w; it lists %d of %d agents, with conditions %+v", err, len(status.Nodes), agents, status.Conditions)
	}
	return err
}
