package undo

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

const (
	// maxRemovals is how many Removals each part of a history can have.
	maxRemovals = 4096
	// maxRemovalBytes is the limit of Removal.Records in the CRD.
	maxRemovalBytes = 1_400_000
	// maxPruneCandidates bounds the memory for a history that someone has flooded. Later prunes delete the rest.
	maxPruneCandidates = 8 * maxRemovals
	pruneInterval      = time.Minute
)

// historyPart is one of the two parts of a release's history. Each has its own budget, so that the content of large objects never
// pushes out the records of entries. Together, they usually take less than 5% of etcd's default quota.
type historyPart struct {
	selector string
	maxBytes int
	// maxRecentBytes applies instead to the Removals of the last hour, so that a large cleanup does not expire its own backups.
	// etcd has room for those, because their objects have just left it.
	maxRecentBytes int
	// pageSize lets a slow link read a page of whole Removals within the timeout of one request.
	pageSize int64
}

var (
	recordsPart = historyPart{selector: v1alpha1.ReasonLabel + "!=" + v1alpha1.ReasonBackup, maxBytes: 32 << 20, maxRecentBytes: 32 << 20, pageSize: 50}
	backupsPart = historyPart{selector: v1alpha1.ReasonLabel + "=" + v1alpha1.ReasonBackup, maxBytes: 64 << 20, maxRecentBytes: 256 << 20, pageSize: 10}
)

// RemovalSelector returns the label selector for the Removals of the named SweepReport, without the backups.
func RemovalSelector(report string) string { return recordsPart.listOptions(report).LabelSelector }

func (p historyPart) listOptions(report string) metav1.ListOptions {
	return metav1.ListOptions{LabelSelector: v1alpha1.ReportLabel + "=" + report + "," + p.selector}
}

// sizeOf returns the bytes that a Removal counts as. A false annotation can claim no more than the CRD allows.
func (p historyPart) sizeOf(meta *metav1.ObjectMeta) int {
	size, _ := strconv.Atoi(meta.Annotations[v1alpha1.SizeAnnotation])
	return min(max(size, p.maxBytes/maxRemovals), maxRemovalBytes)
}

// storedRemoval is what pruning needs to know about a Removal.
type storedRemoval struct {
	name, resourceVersion string
	uid                   types.UID
	created               time.Time // unlike the time in the name, this one cannot be forged
	size                  int
}

// runPruner prunes the history after each signal on h.saved, but at most once a minute.
func (h *History) runPruner(ctx context.Context) {
	for sleep.UntilWoken(ctx, h.saved) == nil {
		if err := h.prune(ctx); err != nil && ctx.Err() == nil {
			h.opts.Logger.Warn("failed to prune the history; cleanup is not affected", zap.Error(explainHistoryError(err)))
		}
		_ = sleep.For(ctx, pruneInterval)
	}
}

func (h *History) prune(ctx context.Context) error {
	stored, count := map[historyPart][]storedRemoval{}, 0
	opts := metav1.ListOptions{LabelSelector: v1alpha1.ReportLabel + "=" + h.opts.Report()}
	err := kube.EachMetadata(ctx, h.opts.Client, removals, opts, func(obj *metav1.PartialObjectMetadata) error {
		part := recordsPart
		if obj.Labels[v1alpha1.ReasonLabel] == v1alpha1.ReasonBackup {
			part = backupsPart
		}
		stored[part] = append(stored[part], storedRemoval{
			name: obj.Name, resourceVersion: obj.ResourceVersion, uid: obj.UID, created: obj.CreationTimestamp.Time, size: part.sizeOf(&obj.ObjectMeta),
		})
		if count++; count == maxPruneCandidates {
			return kube.ErrStop
		}
		return nil
	})
	if err != nil {
		return err
	}

	now := h.opts.Client.Now().Earlier()
	excess := slices.Concat(backupsPart.selectExcess(stored[backupsPart], now), recordsPart.selectExcess(stored[recordsPart], now))
	for _, r := range excess {
		err := h.opts.Client.Delete(ctx, kube.Ref{Resource: v1alpha1.Removals, Name: r.name}, r.uid, r.resourceVersion)
		if err != nil && !kube.IsNotFound(err) { // another agent may prune too
			return err
		}
	}
	return nil
}

// selectExcess returns the oldest Removals, without which the others fit in the part. It sorts stored.
func (p historyPart) selectExcess(stored []storedRemoval, now time.Time) []storedRemoval {
	slices.SortFunc(stored, func(a, b storedRemoval) int {
		return cmp.Or(a.created.Compare(b.created), strings.Compare(a.name, b.name))
	})
	total := 0
	for i, r := range slices.Backward(stored) {
		isRecent := now.Sub(r.created) < time.Hour
		if total += r.size; total > p.maxRecentBytes || total > p.maxBytes && !isRecent {
			return stored[:i+1]
		}
	}
	return nil
}
