package undo

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilrand "k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/lru"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// nameLayout is the time with which the name of a Removal starts.
	nameLayout = "20060102-150405"
	// saveInterval separates the saves of a busy agent. One Removal for each write would double the time of a cleanup.
	saveInterval = 10 * time.Second
	// A Removal is full, and saved at once, at maxBatchRecords or at maxBatchBytes before compression.
	maxBatchRecords = 500
	maxBatchBytes   = 256 << 10
	// maxRecordsBytes limits the records of any Removal before compression. The JSON of an object can exceed etcd's limit of
	// 1.5 MiB, because built-in types are stored as protobuf.
	maxRecordsBytes = 4 << 20
	// maxQueuedBytes bounds the records that wait to be saved. Sweeps stop at half of it, which leaves room for the writes
	// that are under way: four of up to 1.5 MiB.
	maxQueuedBytes = 16 << 20
	// maxUnconfirmed bounds the writes whose retries are recognized. It is twice the stale items that an agent tracks per target.
	maxUnconfirmed = 40_000
)

var removals = kube.Ref{Resource: v1alpha1.Removals}

// HistoryRule returns the RBAC rule that a History needs.
func HistoryRule() kube.Rule {
	return kube.Allow("", v1alpha1.Removals.Group, v1alpha1.Removals.Resource, "create", "list", "delete")
}

// HistoryOptions configures a History. All fields are required.
type HistoryOptions struct {
	Client *kube.Client
	// Agent is the name of the node that the process runs on.
	Agent string
	// Report returns the value of v1alpha1.ReportLabel. While it is empty, the history is off.
	Report func() string
	Logger *zap.Logger
}

// History saves undo records in the cluster, as Removals. It implements status.History, and is safe for concurrent use.
type History struct {
	opts        HistoryOptions
	added, full chan struct{} // wake Run
	saved       chan struct{} // wakes the pruner

	mu          sync.Mutex
	queue       []*batch // oldest first
	queuedBytes int
	saveErr     error      // of the last save
	unconfirmed *lru.Cache // has the writeID of each record that was added as unconfirmed, until a retry succeeds

	checking  *semaphore.Weighted // guards the following fields, so that concurrent calls of Check share one request
	checkErr  error
	checkedAt time.Time
}

// batch collects the records of one Removal. Its name and, once it is closed, its content never change, so that a save can
// be repeated after an ambiguous failure.
type batch struct {
	batchKey
	name           string
	time           time.Time
	lines          []byte
	nodes, objects []string // of each record
	closed         bool
}

type batchKey struct {
	target string
	reason verdict.Reason
}

func newBatch(key batchKey, t time.Time) *batch {
	return &batch{batchKey: key, time: t, name: t.UTC().Format(nameLayout) + "-" + utilrand.String(8)}
}

// NewHistory returns a History. Call Run to start it, and Drain once Run has returned.
func NewHistory(opts HistoryOptions) *History {
	return &History{
		opts:        opts,
		added:       make(chan struct{}, 1),
		full:        make(chan struct{}, 1),
		saved:       make(chan struct{}, 1),
		unconfirmed: lru.New(maxUnconfirmed),
		checking:    semaphore.NewWeighted(1),
	}
}

// Check returns an error if new records would not be saved. At most every 10 seconds, it asks the API server with a dry run,
// so that a missing CRD or permission is found before the first removal.
func (h *History) Check(ctx context.Context) error {
	if h.opts.Report() == "" {
		return nil
	}
	h.mu.Lock()
	err, isBehind := h.saveErr, h.queuedBytes > maxQueuedBytes/2
	h.mu.Unlock()
	if err != nil {
		return err
	}
	if isBehind {
		return errors.New("too many records are waiting to be saved")
	}

	if err := h.checking.Acquire(ctx, 1); err != nil {
		return err
	}
	defer h.checking.Release(1)
	if time.Since(h.checkedAt) < saveInterval {
		return h.checkErr
	}
	err = explainHistoryError(h.create(ctx, h.opts.Client.WithDryRun(), newBatch(batchKey{}, time.Now()), compress(nil)))
	if ctx.Err() == nil {
		h.checkErr, h.checkedAt = err, time.Now()
	}
	return err
}

// Fits reports whether a record without a manifest fits in a Removal. That is always true while the history is off.
func (h *History) Fits(record status.UndoRecord) bool {
	var line bytes.Buffer
	return h.opts.Report() == "" || encodeRecord(&line, record) == nil && fitsInRemoval(line.Bytes())
}

func fitsInRemoval(line []byte) bool {
	return len(line) <= maxBatchBytes || len(line) <= maxRecordsBytes && base64.StdEncoding.EncodedLen(len(compress(line))) <= maxRemovalBytes
}

// Add queues records without their manifests. It never blocks. It drops a record that does not fit in a Removal or in the queue.
func (h *History) Add(reason verdict.Reason, records ...status.UndoRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, record := range records {
		h.unconfirmed.Remove(writeID(reason, record)) // if the entry returns, its next removal is no retry
		h.enqueue(reason, record)
	}
}

// AddUnconfirmed is like Add, but saves the records with the reason Unconfirmed, and only for the first attempt at each
// write. Otherwise, a write that always times out would push the real removals out of the history.
func (h *History) AddUnconfirmed(reason verdict.Reason, records ...status.UndoRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, record := range records {
		id := writeID(reason, record)
		if _, isRetry := h.unconfirmed.Get(id); !isRetry && h.enqueue(verdict.Unconfirmed, record) {
			h.unconfirmed.Add(id, nil)
		}
	}
}

// writeID is the same for all attempts to remove an item. It ignores list indexes, which shift as other entries come and go.
func writeID(reason verdict.Reason, record status.UndoRecord) [sha256.Size]byte {
	text := fmt.Appendf(nil, "%q %q %q %q", reason, record.Target, record.Node, record.Object)
	for _, entry := range record.Entries {
		text = fmt.Appendf(text, " %q %q %q", entry.Path, ptr.Deref(entry.Key, ""), entry.Value)
	}
	return sha256.Sum256(text)
}

// enqueue reports whether it has queued the record. The caller must hold h.mu.
func (h *History) enqueue(reason verdict.Reason, record status.UndoRecord) bool {
	if h.opts.Report() == "" {
		return false
	}
	record.Manifest = nil // it belongs in a backup
	object := objectName(record.Object.Namespace, record.Object.Name)
	var line bytes.Buffer
	if err := encodeRecord(&line, record); err != nil || !fitsInRemoval(line.Bytes()) || h.queuedBytes+line.Len() > maxQueuedBytes {
		h.opts.Logger.Warn("a removal is left out of the history, because its record is too large or too many are waiting",
			zap.String("target", record.Target), zap.String("object", object), zap.String("key", record.Node), zap.Error(err))
		return false
	}

	key := batchKey{target: record.Target, reason: reason}
	i := slices.IndexFunc(h.queue, func(b *batch) bool { return b.batchKey == key && !b.closed })
	if i >= 0 && (len(h.queue[i].nodes) == maxBatchRecords || len(h.queue[i].lines)+line.Len() > maxBatchBytes) {
		h.queue[i].closed, i = true, -1
		sleep.Wake(h.full)
	}
	if i < 0 {
		h.queue, i = append(h.queue, newBatch(key, record.Time)), len(h.queue)
	}
	b := h.queue[i]
	b.lines, b.nodes, b.objects = append(b.lines, line.Bytes()...), append(b.nodes, record.Node), append(b.objects, object)
	h.queuedBytes += line.Len()
	sleep.Wake(h.added)
	return true
}

// Run saves the queued records until ctx is done: the first at once, and further ones every 10 seconds or when they fill a
// Removal. It retries a failed save, and prunes the history after a successful one. While idle, it sends no request.
func (h *History) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { h.runPruner(ctx) })

	lastErr := ""
	for sleep.UntilWoken(ctx, h.added) == nil {
		full := h.full
		if err := h.flush(ctx); err == nil {
			lastErr = ""
			sleep.Wake(h.saved)
		} else {
			if err.Error() != lastErr && ctx.Err() == nil {
				h.opts.Logger.Warn("failed to save the history; sweeps stop until a retry succeeds", zap.Error(err))
			}
			lastErr, full = err.Error(), nil
			sleep.Wake(h.added)
		}
		select {
		case <-ctx.Done():
		case <-full:
		case <-time.After(saveInterval):
		}
	}
}

// Drain saves the records that are queued, and retries until ctx is done. It then returns the last error.
func (h *History) Drain(ctx context.Context) error {
	for {
		if err := h.flush(ctx); err == nil || sleep.For(ctx, saveInterval/10) != nil {
			return err
		}
	}
}

// flush stops at the first error, and leaves the unsaved records in the queue.
func (h *History) flush(ctx context.Context) error {
	h.mu.Lock()
	batches := slices.Clone(h.queue)
	for _, b := range batches {
		b.closed = true
	}
	h.mu.Unlock()

	for _, b := range batches {
		err := h.createWithRetry(ctx, b, compress(b.lines))
		if kube.IsTooLarge(err) { // no retry could succeed, so sweeps would stop for good
			h.opts.Logger.Warn("removals are left out of the history, because they exceed this cluster's size limit", zap.String("target", b.target), zap.Error(err))
			err = nil
		}
		err = explainHistoryError(err)
		h.mu.Lock()
		h.saveErr = err
		if i := slices.Index(h.queue, b); err == nil && i >= 0 {
			h.queue = slices.Delete(h.queue, i, i+1)
			h.queuedBytes -= len(b.lines)
		}
		h.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

// newCompressor uses the lowest level that shrinks base64, which is common in large objects. The default level stores text without
// repetitions as it is, so such an object would need a third more room.
func newCompressor(w io.Writer) *gzip.Writer {
	compressor, _ := gzip.NewWriterLevel(w, 7) // it fails only for an invalid level
	return compressor
}

func compress(lines []byte) []byte {
	var records bytes.Buffer
	compressor := newCompressor(&records)
	_, _ = compressor.Write(lines) // a Buffer never fails
	_ = compressor.Close()
	return records.Bytes()
}

func (h *History) createWithRetry(ctx context.Context, b *batch, records []byte) error {
	err := h.create(ctx, h.opts.Client, b, records)
	if kube.IsAmbiguous(err) {
		err = h.create(ctx, h.opts.Client, b, records) // agents may not get a Removal, so this finds out whether only the response was lost
	}
	return err
}

// create takes the compressed records of the batch.
func (h *History) create(ctx context.Context, client *kube.Client, b *batch, records []byte) error {
	report := h.opts.Report() // the current one, because the admission policy allows no other
	if report == "" {
		return nil
	}
	body, err := json.Marshal(v1alpha1.Removal{
		TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "Removal"},
		ObjectMeta: metav1.ObjectMeta{
			Name:        b.name,
			Labels:      map[string]string{v1alpha1.ReportLabel: report, v1alpha1.ReasonLabel: string(b.reason)},
			Annotations: map[string]string{v1alpha1.SizeAnnotation: strconv.Itoa(base64.StdEncoding.EncodedLen(len(records)))},
		},
		Time:    metav1.NewTime(b.time),
		Target:  b.target,
		Reason:  string(b.reason),
		Agent:   h.opts.Agent,
		Count:   int64(len(b.nodes)),
		Objects: summarize(b.objects),
		Nodes:   summarize(b.nodes),
		Records: records,
	})
	if err != nil {
		return err
	}
	if _, err = client.CreateRaw(ctx, removals, body); apierrors.IsAlreadyExists(err) {
		return nil // only the response to an earlier attempt was lost
	}
	return err
}

func objectName(namespace, name string) string { return cache.NewObjectName(namespace, name).String() }

// summarize returns a cell for kubectl's table, such as "a,b,c + 7 more".
func summarize(names []string) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	listed := min(len(names), 3)
	for listed > 1 && len(strings.Join(names[:listed], ",")) > 60 {
		listed--
	}
	text := fmt.Sprintf("%.500s", strings.Join(names[:listed], ",")) // a name is longer only if its resource does not validate it
	if listed < len(names) {
		text += fmt.Sprintf(" + %d more", len(names)-listed)
	}
	return text
}

func explainHistoryError(err error) error {
	if apierrors.IsNotFound(err) {
		return errors.New("the CRD removals.unstale.dev is missing; apply the chart's CRDs, or the output of `unstale crd`")
	}
	return kube.Explain(err, HistoryRule())
}
