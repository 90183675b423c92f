package status

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// UndoRecordType is the apiVersion and kind of an UndoRecord.
var UndoRecordType = metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "UndoRecord"}

// UndoRecord describes the removal of one Item. It is serialized as a line of an undo file or of a Removal, and as the
// undo field of a log entry. Files and logs get it before the removal, so there it does not imply that the removal succeeded.
type UndoRecord struct {
	metav1.TypeMeta `json:",inline"`
	// ClusterUID is the UID of the kube-system namespace.
	ClusterUID types.UID `json:"clusterUID"`
	// Time is when the record was written. The records of one request have the same time.
	Time time.Time `json:"time"`
	// Target is the name of the target that removed the item.
	Target string `json:"target"`
	Node   string `json:"node"`
	// Object is the shared resource that held the entries, or the deleted object.
	Object ObjectRef `json:"object"`
	// Entries is empty for a deleted object.
	Entries []RemovedEntry `json:"entries,omitempty"`
	// Manifest is the JSON of a deleted object, without managedFields. It may be confidential, so only Save and Backup receive it.
	Manifest json.RawMessage `json:"manifest,omitempty"`
}

// ObjectRef identifies one incarnation of an object.
type ObjectRef struct {
	Group     string    `json:"group,omitempty"`
	Version   string    `json:"version"`
	Resource  string    `json:"resource"`
	Namespace string    `json:"namespace,omitempty"`
	Name      string    `json:"name"`
	UID       types.UID `json:"uid"`
}

// Ref returns the reference for a request to the API server. It omits the UID.
func (o ObjectRef) Ref() kube.Ref {
	resource := schema.GroupVersionResource{Group: o.Group, Version: o.Version, Resource: o.Resource}
	return kube.Ref{Resource: resource, Namespace: o.Namespace, Name: o.Name}
}

// RemovedEntry is an element of a map or list. Exactly one of Key and Index is set.
type RemovedEntry struct {
	// Path is the field path of the map or list.
	Path  string  `json:"path"`
	Key   *string `json:"key,omitempty"`
	Index *int    `json:"index,omitempty"`
	// Value is the JSON of the entry, exactly as the API server sent it.
	Value json.RawMessage `json:"value"`
	// Managers holds the field managers of the entry, each with only its fields in that entry. In an atomic map or list, they
	// are the managers that have applied the whole field. Undo leaves an entry without managers unowned.
	Managers []document.FieldManager `json:"managers,omitempty"`
}

// NewUndoRecord returns a record that identifies an item of the target. The caller adds the Entries or the Manifest,
// and UndoLog.Write sets the type, cluster UID and time.
func (t *Target) NewUndoRecord(item *Item) UndoRecord {
	return UndoRecord{
		Target: t.Name,
		Node:   item.Node,
		Object: ObjectRef{
			Group:     t.Resource.Group,
			Version:   t.Resource.Version,
			Resource:  t.Resource.Resource,
			Namespace: item.Object.Namespace,
			Name:      item.Object.Name,
			UID:       item.Object.UID,
		},
	}
}

// History remembers the removals that took place. undo.History implements it.
type History interface {
	// Check returns an error if new records would not be saved.
	Check(context.Context) error
	// Fits reports whether a record is small enough to be saved.
	Fits(UndoRecord) bool
	// Add queues records without blocking.
	Add(verdict.Reason, ...UndoRecord)
	// AddUnconfirmed is like Add, for a write whose result is unknown. It ignores the retries of that write.
	AddUnconfirmed(verdict.Reason, ...UndoRecord)
}

// AddToHistory adds the records of a request to history, which may be nil, unless requestErr shows that the request was
// rejected. After an ambiguous error, the caller must first read the object again, and pass nil if the write turns out to
// be applied.
func AddToHistory(history History, requestErr error, reason verdict.Reason, records ...UndoRecord) {
	switch {
	case history == nil:
	case requestErr == nil:
		history.Add(reason, records...)
	case kube.IsAmbiguous(requestErr):
		history.AddUnconfirmed(reason, records...)
	}
}

// UndoLog receives the undo record of each removal. All fields are optional.
type UndoLog struct {
	// ClusterUID is the result of kube.Client.ClusterUID. Records without it cannot be restored.
	ClusterUID types.UID
	// Logger receives the records before the removal, without the manifests of objects.
	Logger *zap.Logger
	// Save persists the records of one request before the removal, including manifests. If it fails, the items are kept. It
	// must be safe for concurrent use.
	Save func(...UndoRecord) error
	// History receives the records after the removal. While its Check fails, sweeps remove nothing.
	History History
	// Backup receives the content of each object, except for Secrets, before its Node is checked for the last time. If it fails,
	// the object is kept.
	Backup Backup
	// Now dates the records. Sweeps set it to kube.Client.Timestamp. If it is nil, Write uses the local clock.
	Now func() time.Time
}

// ForTarget returns a copy of u that adds the target's name to each log entry. The copy's Logger is never nil.
func (u UndoLog) ForTarget(name string) UndoLog {
	u.Logger = cmp.Or(u.Logger, zap.NewNop()).With(zap.String("target", name))
	return u
}

// Stamp returns the record with its type, the cluster UID and the current time.
func (u UndoLog) Stamp(record UndoRecord) UndoRecord {
	record.TypeMeta, record.ClusterUID, record.Time = UndoRecordType, u.ClusterUID, time.Now().UTC()
	if u.Now != nil {
		record.Time = u.Now().UTC()
	}
	return record
}

// Write preserves the undo records for one request, before the caller sends that request. It stamps and logs each record. If
// u.Save is set, Write also passes the records to u.Save. The caller must not send the request if Write returns an error. The
// receiver must come from ForTarget.
func (u UndoLog) Write(reason verdict.Reason, records ...UndoRecord) error {
	for i := range records {
		records[i] = u.Stamp(records[i])
		records[i].Time = records[0].Time

		logged := records[i]
		logged.Manifest = nil // it may be confidential
		message := "removing"
		if len(logged.Entries) == 0 {
			message = "deleting"
		}
		u.Logger.Info(message,
			zap.String("namespace", logged.Object.Namespace),
			zap.String("name", logged.Object.Name),
			zap.String("key", logged.Node),
			zap.String("reason", string(reason)),
			zap.Reflect("undo", logged),
		)
	}
	if u.Save == nil {
		return nil
	}
	if err := u.Save(records...); err != nil {
		return fmt.Errorf("save undo records: %w", err)
	}
	return nil
}
