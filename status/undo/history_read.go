package undo

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// maxSelectedBytes bounds the records that ReadHistory holds in memory, and maxSelectedContentBytes the content of objects.
	// A history can expand to 20 GiB.
	maxSelectedBytes        = 64 << 20
	maxSelectedContentBytes = 256 << 20
	// entryOverhead is about what an entry costs in memory beyond its JSON.
	entryOverhead = 100
	// maxLeftOut bounds the objects that are remembered only so that selects sees each of them once.
	maxLeftOut = 100_000
)

// HistoryRecords is the result of ReadHistory.
type HistoryRecords struct {
	// Records includes the content of each deleted object that has a backup.
	Records []status.UndoRecord
	// UnconfirmedObjects holds the objects in Records that have a backup, but no record that confirms their deletion.
	UnconfirmedObjects sets.Set[types.UID]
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
	Metadata metav1.ObjectMeta `json:"metadata"`
	Records  string            `json:"records"`
}

// ReadHistory returns the records since a time that selects accepts, from the Removals of the named SweepReport. It returns an
// error only if they cannot be listed. A cluster without their CRD has an empty history.
//
// The Removals are untrusted. A damaged one is skipped. If the selected records exceed 64 MiB, or their objects 256 MiB, the Removals
// that add the most are skipped, so that a few forged ones cannot displace the others.
func ReadHistory(
	ctx context.Context, client *kube.Client, report string, since time.Time, selects func(*status.UndoRecord) bool,
) (*HistoryRecords, error) {
	r := &historyReader{
		client: client, report: report, since: since, selects: selects,
		deletions: map[types.UID]deletion{}, leftOut: sets.New[types.UID](),
	}
	records, err := r.readRecords(ctx)
	if err != nil {
		return nil, err
	}
	backups, err := r.readBackups(ctx)
	if err != nil {
		return nil, err
	}
	r.join(records, backups)
	return &r.result, nil
}

type historyReader struct {
	client  *kube.Client
	report  string
	since   time.Time
	selects func(*status.UndoRecord) bool

	result HistoryRecords
	// deletions has the objects of the selected records without entries, and leftOut those of the others.
	deletions map[types.UID]deletion
	leftOut   sets.Set[types.UID]
}

type deletion struct {
	time        time.Time
	isConfirmed bool
}

// removalRecords holds the selected records of one Removal.
type removalRecords struct {
	name        string
	isConfirmed bool
	records     []status.UndoRecord
	size        int
}

func (r *historyReader) readRecords(ctx context.Context) ([]removalRecords, error) {
	var (
		oldest      time.Time
		storedBytes int
	)
	opens := func(meta *metav1.ObjectMeta) bool {
		storedBytes += recordsPart.sizeOf(meta)
		if created := meta.CreationTimestamp.Time; oldest.IsZero() || created.Before(oldest) {
			oldest = created
		}
		r.result.HasEarlier = r.result.HasEarlier || r.isEarlier(meta)
		return !r.isEarlier(meta)
	}
	selected, err := r.read(ctx, recordsPart, maxSelectedBytes, opens, func(record *status.UndoRecord) bool {
		record.Manifest = nil // agents save none here, so it is forged
		if record.Time.Before(r.since) {
			r.result.HasEarlier = true
			return false
		}
		isSelected := r.selects(record)
		if !isSelected && len(record.Entries) == 0 && r.leftOut.Len() < maxLeftOut {
			r.leftOut.Insert(types.UID(fmt.Sprintf("%.100s", record.Object.UID)))
		}
		return isSelected
	})

	if isFull := storedBytes > recordsPart.maxBytes-maxRemovalBytes; isFull && oldest.After(r.since) {
		r.result.PrunedBefore = oldest
	}
	for _, removal := range selected {
		for _, record := range removal.records {
			if uid := record.Object.UID; len(record.Entries) == 0 && !r.deletions[uid].isConfirmed {
				r.deletions[uid] = deletion{time: record.Time, isConfirmed: removal.isConfirmed}
			}
		}
	}
	return selected, err
}

// readBackups selects the content of the selected deletions, however long before them it was saved. It also selects content without
// any record, because its agent may have died right after the deletion.
func (r *historyReader) readBackups(ctx context.Context) ([]removalRecords, error) {
	opens := func(meta *metav1.ObjectMeta) bool {
		r.result.HasEarlier = r.result.HasEarlier || r.isEarlier(meta)
		return len(r.deletions) > 0 || !r.isEarlier(meta)
	}
	return r.read(ctx, backupsPart, maxSelectedContentBytes, opens, func(record *status.UndoRecord) bool {
		if record.Manifest == nil || len(record.Entries) > 0 {
			return false
		}
		_, isDeleted := r.deletions[record.Object.UID]
		return isDeleted || !record.Time.Before(r.since) && !r.leftOut.Has(record.Object.UID) && r.selects(record)
	})
}

func (r *historyReader) isEarlier(removal *metav1.ObjectMeta) bool {
	return removal.CreationTimestamp.Time.Before(r.since.Truncate(time.Second))
}

// join replaces the record of each deleted object with the newest backup of that object.
func (r *historyReader) join(records, backups []removalRecords) {
	contents := map[types.UID]status.UndoRecord{}
	for _, removal := range backups {
		for _, record := range removal.records {
			if newest, found := contents[record.Object.UID]; !found || record.Time.After(newest.Time) {
				contents[record.Object.UID] = record
			}
		}
	}

	for _, removal := range records {
		for _, record := range removal.records {
			_, hasContent := contents[record.Object.UID]
			switch {
			case len(record.Entries) > 0, !hasContent && removal.isConfirmed:
				r.result.Records = append(r.result.Records, record)
			case !hasContent:
				r.result.Unconfirmed++
			}
		}
	}
	r.result.UnconfirmedObjects = sets.New[types.UID]()
	for uid, content := range contents {
		content.Time = cmp.Or(r.deletions[uid].time, content.Time)
		r.result.Records = append(r.result.Records, content)
		if !r.deletions[uid].isConfirmed {
			r.result.UnconfirmedObjects.Insert(uid)
		}
	}
}

// read returns at most maxBytes of the records that selects accepts, from the Removals that opens accepts.
func (r *historyReader) read(
	ctx context.Context, part historyPart, maxBytes int, opens func(*metav1.ObjectMeta) bool, selects func(*status.UndoRecord) bool,
) ([]removalRecords, error) {
	var (
		selected      []removalRecords
		selectedBytes int
	)
	opts := part.listOptions(r.report)
	opts.Limit = part.pageSize
	err := kube.Each(ctx, r.client, removals, opts, func(removal *encodedRemoval) error {
		if !opens(&removal.Metadata) {
			return nil
		}
		s := removalRecords{name: removal.Metadata.Name, isConfirmed: removal.Metadata.Labels[v1alpha1.ReasonLabel] != string(verdict.Unconfirmed)}
		err := decodeRecords(removal.Records, func(record *status.UndoRecord, size int) {
			if selects(record) {
				s.records = append(s.records, *record)
				s.size += size + entryOverhead*len(record.Entries)
			}
		})
		if err != nil {
			r.result.Problems.Add(fmt.Errorf("the Removal %s is damaged: %w", s.name, err))
		} else if len(s.records) > 0 {
			selected = append(selected, s)
			selectedBytes += s.size
		}

		for selectedBytes > maxBytes {
			largest := slices.MaxFunc(selected, func(a, b removalRecords) int { return cmp.Compare(a.size, b.size) })
			selected = slices.DeleteFunc(selected, func(s removalRecords) bool { return s.name == largest.name })
			selectedBytes -= largest.size
			r.result.Problems.Add(fmt.Errorf("the Removal %s was skipped, because too many records match; select fewer with --node or --since", largest.name))
		}
		return nil
	})
	if err != nil && !apierrors.IsNotFound(err) {
		return nil, kube.Explain(err)
	}
	return selected, nil
}

// decodeRecords calls fn with each record in Removal.Records, and with the length of its line. It stops at the first error.
func decodeRecords(encoded string, fn func(record *status.UndoRecord, size int)) error {
	compressed, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return err
	}
	decompressor, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}
	lines, err := io.ReadAll(io.LimitReader(decompressor, maxRecordsBytes+1))
	if err != nil {
		return err
	}
	if len(lines) > maxRecordsBytes {
		return fmt.Errorf("its records exceed %d MiB", maxRecordsBytes>>20)
	}

	for line := range bytes.Lines(lines) {
		record, err := parseRecord(line)
		if err != nil {
			return err
		}
		fn(record, len(line))
	}
	return nil
}
