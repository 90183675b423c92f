package undo

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// maxSelectedBytes bounds the records that ReadHistory holds in memory. A history can expand to 4 GiB.
	maxSelectedBytes = 64 << 20
	// entryOverhead is about what an entry costs in memory beyond its JSON.
	entryOverhead = 100
)

// HistoryRecords is the result of ReadHistory.
type HistoryRecords struct {
	Records []status.UndoRecord
	// Problems names the Removals whose records are missing from Records.
	Problems Problems
	// PrunedBefore is when the history begins, if it is full and begins after the requested time. Otherwise, it is zero.
	PrunedBefore time.Time
	// HasEarlier is true if the history has records from before the requested time, whether or not they would be selected.
	HasEarlier bool
	// Unconfirmed counts the selected records that are missing from Records because they have no content, and their
	// write may never have been applied.
	Unconfirmed int
}

// encodedRemoval omits the other fields of a Removal, because the schema accepts times that Go cannot decode.
type encodedRemoval struct {
	Metadata kube.ObjectMeta `json:"metadata"`
	Records  string          `json:"records"`
}

// removalPageSize limits a page of Removals to 70 MB.
const removalPageSize = 50

// ReadHistory returns the records since a time that selects accepts, from the Removals of the named SweepReport. It returns an
// error only if they cannot be listed. A cluster without their CRD has an empty history.
//
// The Removals are untrusted. A damaged one is skipped. If the selected records exceed 64 MiB, the Removals that add the most
// are skipped, so that a few forged ones cannot displace the others.
func ReadHistory(
	ctx context.Context, client *kube.Client, report string, since time.Time, selects func(*status.UndoRecord) bool,
) (*HistoryRecords, error) {
	type selection struct {
		name    string
		records []status.UndoRecord
		size    int
	}
	var (
		result                     HistoryRecords
		selections                 []selection
		oldest                     time.Time
		storedBytes, selectedBytes int
	)
	opts := listOptions(report)
	opts.Limit = removalPageSize
	err := kube.Each(ctx, client, removals, opts, func(r *encodedRemoval) error {
		created := r.Metadata.CreationTimestamp.Time
		storedBytes += sizeOf(&r.Metadata.ObjectMeta)
		if oldest.IsZero() || created.Before(oldest) {
			oldest = created
		}
		if created.Before(since.Truncate(time.Second)) {
			result.HasEarlier = true
			return nil
		}

		s := selection{name: r.Metadata.Name}
		err := decodeRemoval(r.Records, func(record *status.UndoRecord, size int) {
			switch {
			case record.Time.Before(since):
				result.HasEarlier = true
			case !selects(record):
			case len(record.Entries) == 0 && r.Metadata.Labels[v1alpha1.ReasonLabel] == string(verdict.Unconfirmed):
				result.Unconfirmed++
			default:
				s.records = append(s.records, *record)
				s.size += size + entryOverhead*len(record.Entries)
			}
		})
		if err != nil {
			result.Problems.Add(fmt.Errorf("the Removal %s is damaged: %w", s.name, err))
		} else if len(s.records) > 0 {
			selections = append(selections, s)
			selectedBytes += s.size
		}

		for selectedBytes > maxSelectedBytes {
			largest := slices.MaxFunc(selections, func(a, b selection) int { return cmp.Compare(a.size, b.size) })
			selections = slices.DeleteFunc(selections, func(s selection) bool { return s.name == largest.name })
			selectedBytes -= largest.size
			result.Problems.Add(fmt.Errorf("the Removal %s was skipped, because too many records match; select fewer with --node or --since", largest.name))
		}
		return nil
	})
	if err != nil && !apierrors.IsNotFound(err) {
		return nil, kube.Explain(err)
	}

	for _, s := range selections {
		result.Records = append(result.Records, s.records...)
	}
	if isFull := storedBytes > maxHistoryBytes-maxRemovalBytes; isFull && oldest.After(since) {
		result.PrunedBefore = oldest
	}
	return &result, nil
}

// decodeRemoval calls fn with each record in Removal.Records, and with the length of its line. It stops at the first error.
func decodeRemoval(encoded string, fn func(record *status.UndoRecord, size int)) error {
	compressed, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return err
	}
	decompressor, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}
	lines, err := io.ReadAll(io.LimitReader(decompressor, maxRecordBytes+1))
	if err != nil {
		return err
	}
	if len(lines) > maxRecordBytes {
		return errors.New("its records exceed 1 MiB")
	}

	for line := range bytes.Lines(lines) {
		record, err := parseRecord(line)
		if err != nil {
			return err
		}
		record.Manifest = nil // agents save none, so it is forged
		fn(record, len(line))
	}
	return nil
}

// LastRemovalTime returns the time in the name of the newest Removal of the named SweepReport, or zero if there is none. It
// ignores those with the reason Unconfirmed.
func LastRemovalTime(ctx context.Context, client *kube.Client, report string) (last time.Time, err error) {
	opts := listOptions(report)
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
		_ = decodeRemoval(r.Records, func(record *status.UndoRecord, _ int) {
			if record.Node == node && record.Time.After(last) {
				last = record.Time
			}
		})
		return nil
	})
	return last, err
}
