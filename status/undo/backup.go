package undo

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/utils/lru"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// backupReaders is the number of objects that are read at once.
	backupReaders = 3
	// maxRememberedObjects is twice the stale objects that an agent tracks per target.
	maxRememberedObjects = 10_000
)

// Backup stores the content of objects in a History, as Removals with the reason Backup. It implements status.Backup, and is safe
// for concurrent use.
type Backup struct {
	history *History
	// stored maps the hash of an item to the name of the Removal that has its content, and tooLarge has those that fit in none.
	stored, tooLarge *lru.Cache
}

// NewBackup returns a Backup that writes to history. While the history is off, it stores nothing, and lets every deletion go ahead.
func NewBackup(history *History) *Backup {
	return &Backup{history: history, stored: lru.New(maxRememberedObjects), tooLarge: lru.New(maxRememberedObjects)}
}

// IsTooLarge implements status.Backup.
func (b *Backup) IsTooLarge(item *status.Item) bool {
	_, isTooLarge := b.tooLarge.Get(item.Hash)
	return isTooLarge && b.history.opts.Report() != ""
}

// Save implements status.Backup. Once a Removal cannot be created, it reads no further item.
func (b *Backup) Save(
	ctx context.Context, items []*status.Item, read func(context.Context, *status.Item) (status.UndoRecord, error),
) map[string]error {
	results := make(map[string]error, len(items))
	missing := b.findMissing(ctx, items, results)
	if len(missing) == 0 {
		return results
	}
	defer sleep.Wake(b.history.saved)

	w := &backupWriter{Backup: b, results: results, compressor: newCompressor(nil)}
	var readers errgroup.Group
	readers.SetLimit(backupReaders)
	for _, item := range missing {
		readers.Go(func() error {
			var record status.UndoRecord
			err := w.failure()
			if err == nil {
				record, err = read(ctx, item)
			}
			w.add(ctx, item, &record, err)
			return nil
		})
	}
	_ = readers.Wait() // the errors are in results
	w.flush(ctx)
	return results
}

// findMissing returns the items that have to be read, and adds the others to results. A retry can come after any agent has expired
// the Removal of the first attempt, so it checks that the Removal still exists.
func (b *Backup) findMissing(ctx context.Context, items []*status.Item, results map[string]error) (missing []*status.Item) {
	exists := map[string]bool{}
	for _, item := range items {
		value, wasStored := b.stored.Get(item.Hash)
		name, _ := value.(string)
		if _, isChecked := exists[name]; wasStored && !isChecked {
			exists[name] = b.exists(ctx, name)
		}
		if exists[name] || b.history.opts.Report() == "" {
			results[item.ID] = nil
		} else {
			missing = append(missing, item)
		}
	}
	return missing
}

// exists lists the Removal, because agents may not get one. If that fails, the content is stored again.
func (b *Backup) exists(ctx context.Context, name string) (found bool) {
	opts := backupsPart.listOptions(b.history.opts.Report())
	opts.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, name).String()
	_ = kube.EachMetadata(ctx, b.history.opts.Client, removals, opts, func(obj *metav1.PartialObjectMetadata) error {
		found = found || obj.Name == name
		return nil
	})
	return found
}

// backupWriter packs the records of one call of Save into Removals. It compresses each record as a gzip member of its own, so that
// it knows the size of a Removal before it adds a record, and holds only compressed content.
type backupWriter struct {
	*Backup

	mu         sync.Mutex
	results    map[string]error
	err        error // of the first Removal that could not be created
	compressor *gzip.Writer
	pending    pendingBackup
}

// pendingBackup is the next Removal.
type pendingBackup struct {
	target       string
	time         time.Time
	items        []*status.Item
	compressed   []byte
	contentBytes int
}

func (w *backupWriter) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// add takes the result of reading an item.
func (w *backupWriter) add(ctx context.Context, item *status.Item, record *status.UndoRecord, err error) {
	var line, member bytes.Buffer
	if err == nil {
		err = encodeRecord(&line, *record)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.results[item.ID] = err
		return
	}
	w.compressor.Reset(&member)
	_, _ = w.compressor.Write(line.Bytes()) // a Buffer never fails
	_ = w.compressor.Close()
	if line.Len() > maxRecordsBytes || base64.StdEncoding.EncodedLen(member.Len()) > maxRemovalBytes {
		w.refuse(item)
		return
	}

	p := &w.pending // it is kept small, so that the oldest content expires in small steps
	if len(p.compressed)+member.Len() > maxBatchBytes || p.contentBytes+line.Len() > maxRecordsBytes {
		w.flush(ctx)
	}
	if len(p.items) == 0 {
		p.target, p.time = record.Target, record.Time
	}
	p.items, p.compressed, p.contentBytes = append(p.items, item), append(p.compressed, member.Bytes()...), p.contentBytes+line.Len()
}

func (w *backupWriter) refuse(item *status.Item) {
	w.tooLarge.Add(item.Hash, nil)
	w.results[item.ID] = status.ErrTooLarge
}

// flush creates the pending Removal, and sets the results of its items. While readers are running, the caller must hold w.mu.
func (w *backupWriter) flush(ctx context.Context) {
	p := w.pending
	w.pending = pendingBackup{}
	if len(p.items) == 0 {
		return
	}
	// The batch has no nodes, so that the Removal counts nothing as removed.
	header := newBatch(batchKey{target: p.target, reason: v1alpha1.ReasonBackup}, p.time)
	for _, item := range p.items {
		header.objects = append(header.objects, objectName(item.Object.Namespace, item.Object.Name))
	}

	err := w.err
	if err == nil {
		err = w.history.createWithRetry(ctx, header, p.compressed)
	}
	if kube.IsTooLarge(err) && len(p.items) == 1 { // this cluster has a lower limit
		w.refuse(p.items[0])
		return
	}
	if err != nil && w.err == nil {
		w.err = fmt.Errorf("its content cannot be saved in the history: %w", explainHistoryError(err))
	}
	for _, item := range p.items {
		if w.results[item.ID] = w.err; w.err == nil {
			w.stored.Add(item.Hash, header.name)
		}
	}
}
