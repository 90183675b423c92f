package status

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kubeapi"
)

// SweepReports is the resource in which agents say what they do and find; deploy/crds defines it.
var SweepReports = schema.GroupVersionResource{Group: "unstale.dev", Version: "v1alpha1", Resource: "sweepreports"}

// A ReportStatus is the status of a SweepReport: the agents' common answer.
type ReportStatus struct {
	Mode       Mode                    `json:"mode,omitempty"`       // Enforce if any target or kernel table is enforced
	KernelMode Mode                    `json:"kernelMode,omitempty"` // Enforce if any kernel table is enforced; empty if none is configured
	Stale      int64                   `json:"stale"`                // entries, of all targets
	Removed    int64                   `json:"removed"`              // entries, of all targets, all told
	Problems   int64                   `json:"problems"`             // targets in trouble, and agents that refused a new file
	Nodes      map[string]NodeConfig   `json:"nodes,omitempty"`      // by the nodes' names: what their agents run with
	Targets    map[string]TargetStatus `json:"targets,omitempty"`    // by their names: what the last sweep of each found
	Recovery   *RecoveryMarks          `json:"recovery,omitempty"`   // what node recovery has to remember
	// Annotations are those of the whole SweepReport, when it was read. They are not written.
	Annotations map[string]string `json:"-"`
}

// RecoveryMarks are what has to outlive a pruner.
type RecoveryMarks struct {
	HighWaterMark int64 `json:"highWaterMark"` // the most Nodes that there were
	// by the API server's clock; so precise that no two pruners write the same
	LastDeletion time.Time `json:"lastDeletion,omitzero"`
}

// A NodeConfig is the configuration of a node's agent.
type NodeConfig struct {
	Config     string `json:"config"`     // the first 12 hex digits of its hash
	Generation int64  `json:"generation"` // how many configurations the agent's process has applied
	Applied    bool   `json:"applied"`    // false: the file has changed since, and was refused
}

// A TargetStatus is what the last sweep of a target found.
type TargetStatus struct {
	Mode    Mode   `json:"mode"`    // whether anything is removed
	State   State  `json:"state"`   // OK, or what is wrong
	Owner   string `json:"owner"`   // the agent that looked
	Entries int64  `json:"entries"` // that are there
	// of these, those that wait, or would be removed but for the mode
	Stale       int64        `json:"stale"`
	StaleNames  []string     `json:"staleNames,omitempty"`  // the first 100 of them: nodes, or objects
	Removed     int64        `json:"removed"`               // all told
	LastRemoval *metav1.Time `json:"lastRemoval,omitempty"` // when something was last removed
	Message     string       `json:"message"`               // what is wrong, and what to do
	LastSweep   metav1.Time  `json:"lastSweep,omitzero"`    // when it was last looked at
}

const (
	maxStaleNames = 100
	// maxTargetMessage is how long a target's message is at most, in bytes.
	maxTargetMessage = 1000
)

// Summary is what a sweep found, in a SweepReport's words; Removed is what this sweep removed.
func Summary(report *TargetReport, mode Mode, owner string, at time.Time) TargetStatus {
	s := TargetStatus{
		Mode: mode, State: report.State, Owner: owner, Message: cut(report.Message, maxTargetMessage),
		LastSweep: metav1.NewTime(at.UTC()),
	}
	for _, r := range report.Resources {
		s.Removed += int64(r.Removed)
		for _, f := range r.Findings {
			if f.Removed {
				continue
			}
			s.Entries++
			if f.Verdict == Keep {
				continue
			}
			s.Stale++
			name := f.Key
			if report.Kind == objectsKind {
				name = strings.TrimPrefix(r.Namespace+"/"+r.Name, "/")
			}
			if len(s.StaleNames) < maxStaleNames && !slices.Contains(s.StaleNames, name) {
				s.StaleNames = append(s.StaleNames, name)
			}
		}
	}
	if s.Removed > 0 {
		s.LastRemoval = &s.LastSweep
	}
	slices.Sort(s.StaleNames)
	return s
}

// Says reports whether both say the same, but for the time of the last sweep.
func (s TargetStatus) Says(other TargetStatus) bool {
	s.LastSweep = other.LastSweep
	one, err := json.Marshal(s)
	another, otherErr := json.Marshal(other)
	return err == nil && otherErr == nil && string(one) == string(another)
}

// sum brings the sums over all targets up to date.
func (r *ReportStatus) sum() {
	r.Stale, r.Removed, r.Problems = 0, 0, 0
	for _, n := range r.Nodes {
		if !n.Applied {
			r.Problems++
		}
	}
	if len(r.Targets) > 0 {
		r.Mode = Report
	}
	if r.KernelMode == Enforce {
		r.Mode = Enforce
	}
	for _, t := range r.Targets {
		if t.Mode == Enforce {
			r.Mode = Enforce
		}
		r.Stale += t.Stale
		r.Removed += t.Removed
		if t.State.Failed() || t.State == TooManyStale {
			r.Problems++
		}
	}
}

// cut shortens a text to so many bytes, whole characters only.
func cut(text string, limit int) string {
	text = strings.ToValidUTF8(text, "�")
	if len(text) <= limit {
		return text
	}
	const more = "…"
	end := limit - len(more)
	for !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end] + more
}

// ReadReport reads the status of the SweepReport of that name.
func ReadReport(ctx context.Context, c *kubeapi.Client, name string) (*ReportStatus, error) {
	_, _, s, err := readReport(ctx, c, name)
	return s, err
}

// readReport also returns the resourceVersion, and the status as it stands there; {} where there is none.
func readReport(ctx context.Context, c *kubeapi.Client, name string) (version string, raw json.RawMessage,
	s *ReportStatus, err error) {
	body, err := c.Do(ctx, kubeapi.Request{Verb: "get", Resource: SweepReports, Name: name, Timeout: reportTimeout})
	if err != nil {
		return "", nil, nil, explainReport(name, err)
	}
	report := struct {
		Metadata metav1.ObjectMeta `json:"metadata"`
		Status   json.RawMessage   `json:"status"`
	}{Status: json.RawMessage("{}")}
	if err := json.Unmarshal(body, &report); err != nil || report.Metadata.ResourceVersion == "" {
		return "", nil, nil, fmt.Errorf("read SweepReport %s: the answer is none", name)
	}
	s = &ReportStatus{}
	if err := json.Unmarshal(report.Status, s); err != nil {
		return "", nil, nil, fmt.Errorf(
			"read the status of SweepReport %s: %w; if somebody else wrote it, delete the object and apply it again",
			name, err)
	}
	s.Annotations = report.Metadata.Annotations
	if s.Nodes == nil {
		s.Nodes = map[string]NodeConfig{}
	}
	if s.Targets == nil {
		s.Targets = map[string]TargetStatus{}
	}
	return report.Metadata.ResourceVersion, report.Status, s, nil
}

// reportTimeout bounds one request about a SweepReport: agents that stop wait for it.
const reportTimeout = 5 * time.Second

// maxReportTries is how often a change of a SweepReport is tried where others write to it at the same time.
const maxReportTries = 20

// UpdateReport reads the status of the SweepReport of that name, has it changed, and writes the difference, if there is
// any, as one patch, which the API server takes only if nobody has written meanwhile; otherwise it begins anew. So
// change may be called more than once. It returns what the status is now.
func UpdateReport(ctx context.Context, c *kubeapi.Client, name string, change func(*ReportStatus)) (*ReportStatus,
	error) {
	var written []byte // by a patch whose answer may be lost
	for try := 1; ; try++ {
		version, raw, s, err := readReport(ctx, c, name)
		if err != nil {
			return nil, err
		}
		if now, err := json.Marshal(s); err != nil || bytes.Equal(now, written) {
			return s, err
		}
		change(s)
		s.sum()
		if written, err = json.Marshal(s); err != nil {
			return s, err
		}
		patch, err := reportPatch(version, raw, written)
		if err != nil || patch == nil {
			return s, err
		}
		_, err = c.Do(ctx, kubeapi.Request{
			Verb: "patch", Resource: SweepReports, Name: name, Subresource: "status", Timeout: reportTimeout,
			Attempts: 1,
			Metadata: true, ContentType: "application/merge-patch+json", Body: patch,
		})
		var failure *kubeapi.Error
		if !errors.As(err, &failure) || !failure.Retryable() || try == maxReportTries || ctx.Err() != nil {
			return s, explainReport(name, err)
		}
		pause := rand.N(time.Duration(try) * 20 * time.Millisecond)
		if failure.Code == http.StatusConflict {
			written = nil // what is there now is somebody else's, also if it is the same
		} else {
			pause = failure.Pause(2 * kubeapi.FirstBackoff)
		}
		if c.Wait(ctx, pause) != nil {
			return s, explainReport(name, err)
		}
	}
}

// reportPatch returns the JSON merge patch that makes one status of the other; nil: nothing differs.
func reportPatch(version string, before, after []byte) ([]byte, error) {
	difference, err := jsonpatch.CreateMergePatch(before, after)
	if err != nil || string(difference) == "{}" {
		return nil, err
	}
	return json.Marshal(map[string]any{"metadata": map[string]string{"resourceVersion": version},
		"status": json.RawMessage(difference)})
}

// explainReport says what to do about a failure to read or write a SweepReport.
func explainReport(report string, err error) error {
	var failure *kubeapi.Error
	if !errors.As(err, &failure) {
		return err
	}
	switch failure.Code {
	case http.StatusNotFound:
		return fmt.Errorf("there is no SweepReport %s; `unstale crd` prints what to apply: %w", report, err)
	case http.StatusForbidden:
		return fmt.Errorf("%w; the agents need get on sweepreports.unstale.dev and patch on its status", err)
	}
	return err
}
