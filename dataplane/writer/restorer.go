package writer

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
)

// Restorer removes entries that their writer would not add again, and restores them for the pods that need them. That duty can
// outlast a target, so a Scrubber has one Restorer whatever its targets are. It must be safe for concurrent use.
type Restorer interface {
	// HasFile reports whether an earlier Restorer has saved anything, even if it cannot be read.
	HasFile(journal.Dir) bool
	// Open loads that file. It is called once, before the methods below. After a *journal.CorruptError, they work without the file.
	Open(Hooks) error
	// Run restores entries and finds revocations until the context is canceled.
	Run(context.Context)
	// PodsChanged says that Hooks.Pods has a new result. It must not block.
	PodsChanged()
	// Flush saves any changes. It logs a failure, and the next call retries.
	Flush()

	// Remove returns one outcome per removal, or an error if it has removed nothing. It ignores cancellation.
	Remove(context.Context, []Removal) ([]dataplane.Outcome, error)
	// Undo restores entries that Remove has removed, whether or not a pod is known to need them.
	Undo(context.Context, []dataplane.Entry) error
	// RestoreUnheld restores the entries that nothing could restore while the agent is stopped. It takes all pods of the node.
	RestoreUnheld(context.Context, []podip.Pod)

	// Revocations returns the current revocations, which the caller must not modify. It must not block.
	Revocations() Revocations
	// Prune ends the revocations with these IDs if their entries are gone.
	Prune(ctx context.Context, ids []string)
}

// Hooks connects a Restorer to its Scrubber. The functions may be called concurrently.
type Hooks struct {
	Journal journal.Dir
	BootID  string
	// Pods returns the node's pods from a cache, in a slice that the Restorer may modify.
	Pods func() []podip.Pod
	// Sandboxes lists the sandboxes in the container runtime. It is nil if no runtime is configured.
	Sandboxes func(context.Context) ([]podip.Sandbox, error)
	// RetryInterval is the delay after a failed restore, and between checks for new sandboxes.
	RetryInterval time.Duration
	// OnChange is called when Flush may have something to save. It does not block.
	OnChange func()
	// OnRevocations is called when the result of Revocations may have changed. It does not block or call the Restorer.
	OnRevocations func()
	// OnRestore is called with the result of each attempt to restore an entry, except those of Undo.
	OnRestore func(Restoration)
	Log       *zap.Logger
	Now       func() time.Time
}

// Removal is a stale entry.
type Removal struct {
	Target   string
	Entry    dataplane.Entry
	Pod      podip.PodRef     // whose release made the entry stale
	Releases []*podip.Release // all releases of the entry's IP
}

// Restoration is the result of an attempt to restore an entry.
type Restoration struct {
	Target string
	Entry  dataplane.Entry
	// Pod is the affected pod. If the Restorer could not load its file, all fields except Err are zero.
	Pod podip.PodRef
	Err error
}

// Revocations has the restored entries that no pod needs any longer, by EntryID. The writer may not know about a restored entry,
// and would then never remove it.
//
// A revocation is the release of one entry, and not of all entries of its IP. It gets the same grace period and checks as any
// release, and keeps its pointer for as long as it lasts.
type Revocations map[string]*podip.Release

// Of returns the revocation of an entry, or nil.
func (r Revocations) Of(e *dataplane.Entry) *podip.Release {
	if len(r) == 0 {
		return nil // saves building the ID
	}
	return r[EntryID(e.Table, e.Text)]
}

// EntryID identifies an entry across all tables.
func EntryID(table, text string) string { return table + " " + text }
