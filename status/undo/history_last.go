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
// if there is none.
func LastRecordTime(ctx context.Context, client *kube.Client, node string, reason verdict.Reason) (last time.Time, err error) {
	err = EachRecord(ctx, client, v1alpha1.ReasonLabel+"="+string(reason), time.Time{}, func(record *status.UndoRecord) {
		if record.Node == node && record.Time.After(last) {
			last = record.Time
		}
	})
	return last, err
}

// EachRecord calls fn with the records since a time, in the Removals that match a label selector. It skips damaged Removals.
func EachRecord(ctx context.Context, client *kube.Client, selector string, since time.Time, fn func(*status.UndoRecord)) error {
	return kube.Each(ctx, client, removals, metav1.ListOptions{LabelSelector: selector, Limit: recordsPart.pageSize}, func(r *encodedRemoval) error {
		if r.Metadata.CreationTimestamp.Time.Before(since) {
			return nil
		}
		_ = decodeRecords(r.Records, func(record *status.UndoRecord, _ int) {
			if !record.Time.Before(since) {
				fn(record)
			}
		})
		return nil
	})
}
