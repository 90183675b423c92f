package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/api/v1alpha1"
)

// reportBackoff spreads out the retries of agents that write the SweepReport at the same time, over at most 7s.
var reportBackoff = wait.Backoff{Duration: 20 * time.Millisecond, Factor: 1.2, Jitter: 1, Steps: 20}

// storedReport is a SweepReport whose status has not been decoded, because that can fail: the CRD's schema accepts times
// that Go does not, such as 2026-01-01t00:00:00z.
type storedReport struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta `json:"metadata"`
	Status   json.RawMessage   `json:"status"`
}

// decode returns the report, and whether it had invalid times. Those are replaced, and Ready is then Unknown.
func (s *storedReport) decode(now Time) (report *v1alpha1.SweepReport, damaged bool, err error) {
	report = &v1alpha1.SweepReport{TypeMeta: s.TypeMeta, ObjectMeta: s.Metadata}
	if len(s.Status) == 0 {
		return report, false, nil
	}
	// An invalid time is dropped. That of a deletion starts a wait, so it becomes the current time instead.
	decodeTime := func(decoder *jsontext.Decoder, t *time.Time, layout string) error {
		var text *string
		if err := jsonv2.UnmarshalDecode(decoder, &text); err != nil || text == nil {
			return err
		}
		parsed, err := time.Parse(layout, *text)
		// Year 1 would be encoded as null, and a time zone can move year 9999 out of the schema's range.
		if year := parsed.UTC().Year(); err == nil && year > 1 && year <= 9999 {
			*t = parsed.Local()
			return nil
		}
		damaged = true
		if field := decoder.StackPointer().LastToken(); field == "deletionTime" || field == "lastDeletionTime" {
			*t = now.Later().Truncate(time.Second)
		}
		return nil
	}
	times := jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFromFunc(func(d *jsontext.Decoder, t *metav1.Time) error { return decodeTime(d, &t.Time, time.RFC3339) }),
		jsonv2.UnmarshalFromFunc(func(d *jsontext.Decoder, t *metav1.MicroTime) error {
			return decodeTime(d, &t.Time, metav1.RFC3339Micro)
		}),
	))
	if err := jsonv2.Unmarshal(s.Status, &report.Status, decodeOptions, times); err != nil {
		return nil, false, wrapError("decode", Ref{Resource: v1alpha1.SweepReports, Name: report.Name}, err)
	}

	if damaged {
		report.Status.Conditions = []metav1.Condition{{
			Type:               v1alpha1.ConditionReady,
			Status:             metav1.ConditionUnknown,
			Reason:             string(v1alpha1.Pending),
			Message:            "the SweepReport had an invalid time; waiting for the agents to update it",
			LastTransitionTime: metav1.NewTime(now.Server()),
		}}
	}
	return report, damaged, nil
}

// GetReport reads a SweepReport. The error satisfies apierrors.IsNotFound if the object or its CRD is missing.
func (c *Client) GetReport(ctx context.Context, name string) (*v1alpha1.SweepReport, error) {
	report, _, err := c.getReport(ctx, name)
	return report, err
}

// getReport also returns the JSON of the status that a patch must start from.
func (c *Client) getReport(ctx context.Context, name string) (*v1alpha1.SweepReport, []byte, error) {
	var stored storedReport
	ref := Ref{Resource: v1alpha1.SweepReports, Name: name}
	err := c.Get(ctx, ref, &stored)
	switch {
	case apierrors.IsNotFound(err):
		message := fmt.Sprintf("there is no SweepReport %s; apply the output of `unstale crd`", name)
		return nil, nil, &explainedError{message: message, cause: err}
	case err != nil:
		return nil, nil, Explain(err)
	}

	report, damaged, err := stored.decode(c.Now())
	switch {
	case err != nil:
		return nil, nil, err
	case report.ResourceVersion == "":
		return nil, nil, wrapError("get", ref, errUnexpectedResponse)
	case damaged:
		return report, stored.Status, nil
	}
	// Encode the status again, so that a patch leaves the fields of newer versions alone.
	base, err := json.Marshal(report.Status)
	return report, base, err
}

// FindReports returns the SweepReport with the given name, or all of them if the name is empty. The result is
// empty if no report matches or the CRD is missing.
//
// If listing the reports is forbidden, FindReports gets the report with the default name instead. It returns an error
// if that report does not exist.
func (c *Client) FindReports(ctx context.Context, name string) ([]*v1alpha1.SweepReport, error) {
	if name != "" {
		return c.findReportByName(ctx, name)
	}

	var reports []*v1alpha1.SweepReport
	listErr := Each(ctx, c, Ref{Resource: v1alpha1.SweepReports}, metav1.ListOptions{}, func(stored *storedReport) error {
		report, _, err := stored.decode(c.Now())
		reports = append(reports, report)
		return err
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

// UpdateReportStatus reads a SweepReport, applies mutate, and patches the status if it changed or had invalid times. It
// retries on conflict, so mutate may be called more than once. It returns the updated report.
func (c *Client) UpdateReportStatus(
	ctx context.Context, name string, mutate func(*v1alpha1.SweepReport),
) (*v1alpha1.SweepReport, error) {
	var updated *v1alpha1.SweepReport
	err := retry.RetryOnConflict(reportBackoff, func() error {
		report, base, err := c.getReport(ctx, name)
		if err != nil {
			return err
		}
		mutate(report)
		updated = report
		patch, err := statusPatch(base, report)
		if patch == nil {
			return err
		}

		patchCtx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		sent := time.Now()
		response, err := c.patch(patchCtx, Ref{Resource: v1alpha1.SweepReports, Name: name}, "status", types.MergePatchType, patch)
		if err == nil {
			c.clock.observeWrite(response, sent, time.Now())
		}
		if IsAmbiguous(err) && c.hasStatus(ctx, report) {
			return nil // only the response was lost, and a retry would increment counters twice
		}
		return err
	})
	if err != nil {
		return nil, Explain(err)
	}
	return updated, nil
}

func (c *Client) hasStatus(ctx context.Context, want *v1alpha1.SweepReport) bool {
	_, current, err := c.getReport(ctx, want.Name)
	if err != nil {
		return false
	}
	patch, err := statusPatch(current, want)
	return patch == nil && err == nil
}

// statusPatch returns a merge patch from base to the report's status, with the report's resourceVersion as a
// precondition. It returns nil if they are equal.
func statusPatch(base []byte, report *v1alpha1.SweepReport) ([]byte, error) {
	desired, err := json.Marshal(report.Status)
	if err != nil || bytes.Equal(base, desired) {
		return nil, err
	}
	diff, err := jsonpatch.CreateMergePatch(base, desired)
	if err != nil {
		return nil, err
	}
	return json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": report.ResourceVersion},
		"status":   json.RawMessage(diff),
	})
}
