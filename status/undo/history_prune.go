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
	// maxHistoryBytes is the size of one release's history, 1.6% of etcd's default quota.
	maxHistoryBytes = 32 << 20
	// minRemovalBytes is the least that a Removal counts as, which limits a history to 4,096 objects.
	minRemovalBytes = 8 << 10
	// maxRemovalBytes is the limit of Removal.Records in the CRD.
	maxRemovalBytes = 1_400_000
	// maxPruneCandidates bounds the memory for a history that someone has flooded. Later prunes delete the rest.
	maxPruneCandidates = 4 * maxHistoryBytes / minRemovalBytes
	pruneInterval      = time.Minute
)

// storedRemoval is what pruning needs to know about a Removal.
type storedRemoval struct {
	name, resourceVersion string
	uid                   types.UID
	created               time.Time // unlike the time in the name, this one cannot be forged
	size                  int
}

// runPruner prunes the history after each signal on saved, but at most once a minute.
func (h *History) runPruner(ctx context.Context, saved <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-saved:
		}
		if err := h.prune(ctx); err != nil && ctx.Err() == nil {
			h.opts.Logger.Warn("failed to prune the history; cleanup is not affected", zap.Error(explainHistoryError(err)))
		}
		_ = sleep.For(ctx, pruneInterval)
	}
}

func (h *History) prune(ctx context.Context) error {
	var stored []storedRemoval
	err := kube.EachMetadata(ctx, h.opts.Client, removals, listOptions(h.opts.Report()), func(obj *metav1.PartialObjectMetadata) error {
		stored = append(stored, storedRemoval{
			name: obj.Name, resourceVersion: obj.ResourceVersion, uid: obj.UID, created: obj.CreationTimestamp.Time, size: sizeOf(&obj.ObjectMeta),
		})
		if len(stored) == maxPruneCandidates {
			return kube.ErrStop
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, r := range selectExcess(stored) {
		err := h.opts.Client.Delete(ctx, kube.Ref{Resource: v1alpha1.Removals, Name: r.name}, r.uid, r.resourceVersion)
		if err != nil && !kube.IsNotFound(err) { // another agent may prune too
			return err
		}
	}
	return nil
}

// selectExcess returns the oldest Removals, without which the others fit in maxHistoryBytes. It sorts stored.
func selectExcess(stored []storedRemoval) []storedRemoval {
	slices.SortFunc(stored, func(a, b storedRemoval) int {
		return cmp.Or(a.created.Compare(b.created), strings.Compare(a.name, b.name))
	})
	total := 0
	for i, r := range slices.Backward(stored) {
		if total += r.size; total > maxHistoryBytes {
			return stored[:i+1]
		}
	}
	return nil
}

// sizeOf returns the bytes that a Removal counts as. A false annotation can claim no more than the CRD allows.
func sizeOf(meta *metav1.ObjectMeta) int {
	size, _ := strconv.Atoi(meta.Annotations[v1alpha1.SizeAnnotation])
	return min(max(size, minRemovalBytes), maxRemovalBytes)
}

func listOptions(report string) metav1.ListOptions {
	return metav1.ListOptions{LabelSelector: v1alpha1.ReportLabel + "=" + report}
}
