package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// reportTimeout limits one request for a SweepReport. Agents that are shutting down wait for these requests.
const reportTimeout = 5 * time.Second

// reportBackoff spreads out the retries of agents that write the SweepReport at the same time, over at most 7s.
var reportBackoff = wait.Backoff{Duration: 20 * time.Millisecond, Factor: 1.2, Jitter: 1, Steps: 20}

// GetReport reads a SweepReport. The error satisfies apierrors.IsNotFound if the object or its CRD is missing.
func (c *Client) GetReport(ctx context.Context, name string) (*v1alpha1.SweepReport, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(reportTimeout))
	defer cancel()
	report := &v1alpha1.SweepReport{}
	ref := Ref{Resource: v1alpha1.SweepReports, Name: name}
	err := c.Get(ctx, ref, report)
	switch {
	case apierrors.IsNotFound(err):
		message := fmt.Sprintf("there is no SweepReport %s; apply the output of `unstale crd`", name)
		return nil, &explainedError{message: message, cause: err}
	case err != nil:
		return nil, Explain(err)
	case report.ResourceVersion == "":
		return nil, wrapError("get", ref, errUnexpectedResponse)
	}
	return report, nil
}

// FindReports returns the SweepReport with the given name, or all SweepReports if the name is empty. The result is
// empty if no report matches or the CRD is missing.
//
// If listing the reports is forbidden, FindReports gets the report with the default name instead. It returns an error
// if that report does not exist.
func (c *Client) FindReports(ctx context.Context, name string) ([]*v1alpha1.SweepReport, error) {
	if name != "" {
		return c.findReportByName(ctx, name)
	}

	var reports []*v1alpha1.SweepReport
	listErr := Each(ctx, c, Ref{Resource: v1alpha1.SweepReports}, metav1.ListOptions{}, func(report *v1alpha1.SweepReport) error {
		reports = append(reports, report)
		return nil
	})
	if listErr == nil || apierrors.IsNotFound(listErr) {
		return reports, nil
	}
	if !apierrors.IsForbidden(listErr) {
		return nil, Explain(listErr)
	}

	reports, err := c.findReportByName(ctx, v1alpha1.DefaultReportName)
	if err != nil {
		return nil, err
	}
	if len(reports) == 0 {
		return nil, Explain(listErr) // without a list, a report with another name cannot be ruled out
	}
	return reports, nil
}

// findReportByName returns a slice that holds the named SweepReport, or nil if the report or its CRD is missing.
func (c *Client) findReportByName(ctx context.Context, name string) ([]*v1alpha1.SweepReport, error) {
	report, err := c.GetReport(ctx, name)
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return []*v1alpha1.SweepReport{report}, nil
}

// UpdateReportStatus reads a SweepReport, applies mutate, and patches the status if it changed. It retries on conflict,
// so mutate may be called more than once. It returns the updated report.
func (c *Client) UpdateReportStatus(
	ctx context.Context, name string, mutate func(*v1alpha1.SweepReport),
) (*v1alpha1.SweepReport, error) {
	var updated *v1alpha1.SweepReport
	err := retry.RetryOnConflict(reportBackoff, func() error {
		before, err := c.GetReport(ctx, name)
		if err != nil {
			return err
		}
		updated = before.DeepCopy()
		mutate(updated)
		return c.patchReportStatus(ctx, name, before, updated)
	})
	if err != nil {
		return nil, Explain(err)
	}
	return updated, nil
}

// patchReportStatus patches a SweepReport from before.Status to after.Status. It sends nothing if the two are equal. It
// returns a Conflict error if the report no longer has before.ResourceVersion.
func (c *Client) patchReportStatus(ctx context.Context, name string, before, after *v1alpha1.SweepReport) error {
	patch, err := statusPatch(before, after)
	if err != nil {
		return err
	}
	if patch == nil {
		return nil
	}

	patchCtx, cancel := context.WithTimeout(ctx, deadline.Of(reportTimeout))
	defer cancel()
	err = c.Patch(patchCtx, Ref{Resource: v1alpha1.SweepReports, Name: name}, "status", types.MergePatchType, patch)
	if IsAmbiguous(err) && c.hasStatus(ctx, after) {
		return nil // only the response was lost, and a retry would increment counters twice
	}
	return err
}

// hasStatus reads a SweepReport and reports whether its status equals want.Status. It returns false if the read fails.
func (c *Client) hasStatus(ctx context.Context, want *v1alpha1.SweepReport) bool {
	current, err := c.GetReport(ctx, want.Name)
	if err != nil {
		return false
	}
	patch, err := statusPatch(current, want)
	return patch == nil && err == nil
}

// statusPatch returns a merge patch with a resourceVersion precondition, or nil if the statuses are equal.
func statusPatch(before, after *v1alpha1.SweepReport) ([]byte, error) {
	beforeJSON, err := json.Marshal(before.Status)
	if err != nil {
		return nil, err
	}
	afterJSON, err := json.Marshal(after.Status)
	if err != nil {
		return nil, err
	}
	if bytes.Equal(beforeJSON, afterJSON) {
		return nil, nil
	}

	diff, err := jsonpatch.CreateMergePatch(beforeJSON, afterJSON)
	if err != nil {
		return nil, err
	}
	return json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": before.ResourceVersion},
		"status":   json.RawMessage(diff),
	})
}
