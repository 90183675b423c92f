package kube

import (
	"bytes"
	"cmp"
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

	"github.com/unstale/unstale/status/api/v1alpha1"
)

// reportTimeout limits one request for a SweepReport. Agents that are shutting down wait for these requests.
const reportTimeout = 5 * time.Second

// reportBackoff spreads out the retries of agents that write the SweepReport at the same time, over at most 7s.
var reportBackoff = wait.Backoff{Duration: 20 * time.Millisecond, Factor: 1.2, Jitter: 1, Steps: 20}

// GetReport reads a SweepReport. The error satisfies apierrors.IsNotFound if the object or its CRD is missing.
func (c *Client) GetReport(ctx context.Context, name string) (*v1alpha1.SweepReport, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	report := &v1alpha1.SweepReport{}
	ref := Ref{Resource: v1alpha1.SweepReports, Name: name}
	switch err := c.Get(ctx, ref, report); {
	case apierrors.IsNotFound(err):
		return nil, &explainedError{fmt.Sprintf("there is no SweepReport %s; apply the output of `unstale crd`", name), err}
	case err != nil:
		return nil, Explain(err)
	case report.ResourceVersion == "":
		return nil, wrapError("get", ref, errUnexpectedResponse)
	}
	return report, nil
}

// FindReports returns the SweepReport with the given name, or all of them if name is empty. A user who cannot list
// them gets the one with the default name. The result is empty if there is no such report or its CRD is missing.
func (c *Client) FindReports(ctx context.Context, name string) (reports []*v1alpha1.SweepReport, err error) {
	var listErr error
	if name == "" {
		listErr = Each(ctx, c, Ref{Resource: v1alpha1.SweepReports}, metav1.ListOptions{}, func(report *v1alpha1.SweepReport) error {
			reports = append(reports, report)
			return nil
		})
		if listErr == nil || apierrors.IsNotFound(listErr) {
			return reports, nil
		}
		if !apierrors.IsForbidden(listErr) {
			return nil, Explain(listErr)
		}
	}
	report, err := c.GetReport(ctx, cmp.Or(name, v1alpha1.DefaultReportName))
	if apierrors.IsNotFound(err) {
		return nil, Explain(listErr) // without a list, a report with another name cannot be ruled out
	}
	if err != nil {
		return nil, err
	}
	return []*v1alpha1.SweepReport{report}, nil
}

// UpdateReportStatus reads a SweepReport, applies mutate, and patches the status if it changed. It retries on conflict,
// so mutate may be called more than once. It returns the updated report.
func (c *Client) UpdateReportStatus(ctx context.Context, name string, mutate func(*v1alpha1.SweepReport)) (*v1alpha1.SweepReport, error) {
	var report *v1alpha1.SweepReport
	err := retry.RetryOnConflict(reportBackoff, func() error {
		before, err := c.GetReport(ctx, name)
		if err != nil {
			return err
		}
		report = before.DeepCopy()
		mutate(report)
		patch, err := statusPatch(before, report)
		if patch == nil {
			return err
		}
		patchCtx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		err = c.Patch(patchCtx, Ref{Resource: v1alpha1.SweepReports, Name: name}, "status", types.MergePatchType, patch)
		if IsAmbiguous(err) && c.hasStatus(ctx, report) {
			return nil // only the response was lost, and a retry would increment counters twice
		}
		return err
	})
	if err != nil {
		return nil, Explain(err)
	}
	return report, nil
}

// hasStatus reports whether the status on the server is known to equal that of want.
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
	if err != nil || bytes.Equal(beforeJSON, afterJSON) {
		return nil, err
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
