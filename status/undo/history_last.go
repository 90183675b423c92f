package undo

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// LastRemovalTime returns the time in the name of the newest Removal of the named SweepReport, or zero if there is none. It
// ignores backups, and those with the reason Unconfirmed.
func LastRemovalTime(ctx context.Context, client *kube.Client, report string) (last time.Time, err error) {
	opts := recordsPart.listOptions(report)
	opts.LabelSelector += "," + v1alpha1.ReasonLabel + "!=" + string(verdict.Unconfirmed)
	err = kube.EachMetadata(ctx, client, removals, opts, func(obj *metav1.PartialObjectMetadata) error {
		t, err := time.Parse(nameLayout, obj.Name[:min(len(obj.Name), len(nameLayout))])
		if err != nil || t.After(obj.CreationTimestamp.Time) { // the name is untrusted
			t = obj.CreationTimestamp.Time
		}
		if t.After(last) {
			last = t
		}
		return nil
	})
	return last, err
}

// LastRecordTime returns the time of the newest record of a node with the given reason, in the history of any release, or zero
// if there is none. It skips damaged Removals.
func LastRecordTime(ctx context.Context, client *kube.Client, node string, reason verdict.Reason) (last time.Time, err error) {
	opts := metav1.ListOptions{LabelSelector: v1alpha1.ReasonLabel + "=" + string(reason), Limit: removalPageSize}
	err = kube.Each(ctx, client, removals, opts, func(r *encodedRemoval) error {
		_ = decodeRecords(r.Records, func(record *status.UndoRecord, _ int) {
			if record.Node == node && record.Time.After(last) {
				last = record.Time
			}
		})
		return nil
	})
	return last, err
}
