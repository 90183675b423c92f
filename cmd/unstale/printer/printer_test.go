package printer

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
)

// unlimitedWidth is the width of an output that is not a terminal.
const unlimitedWidth = 0

// render returns the text of a result for a terminal of the given width, without colors.
func render(result TextWriter, width int) string {
	out := &Buffer{Width: width}
	result.WriteText(out)
	return out.String()
}

// newDegradedReport returns a SweepReport with a failed target, targets in several other states, and an agent that has
// rejected its configuration. Its last heartbeat and sweeps happened at the given time.
func newDegradedReport(updated time.Time) *v1alpha1.SweepReport {
	swept := metav1.NewTime(updated)
	return &v1alpha1.SweepReport{
		ObjectMeta: metav1.ObjectMeta{Name: "unstale"},
		Status: v1alpha1.SweepReportStatus{
			Mode:              status.Enforce,
			KernelTables:      map[string]status.Mode{"conntrack": status.Enforce, "service-backends": status.Report},
			Counts:            v1alpha1.Counts{Live: 11, Stale: 3, Blocked: 2, Unverified: 1},
			Removed:           12,
			LastHeartbeatTime: swept,
			Nodes: map[string]v1alpha1.AgentStatus{
				"n1": {ConfigHash: "a", Applied: true},
				"n2": {ConfigHash: "b", Applied: false},
				"n3": {ConfigHash: "a", Applied: true},
				"n4": {ConfigHash: "c", Missing: true},
			},
			Conditions: []metav1.Condition{
				{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: string(status.Forbidden), Message: "wrong is Forbidden"},
			},
			Targets: []v1alpha1.TargetStatus{
				{Name: "clean", Result: v1alpha1.Result{Mode: status.Enforce, State: status.OK, Counts: v1alpha1.Counts{Live: 5}, LastSweepTime: swept}},
				{
					Name:    "full",
					Removed: 12,
					Result: v1alpha1.Result{
						Mode: status.Report, State: status.OK, Counts: v1alpha1.Counts{Live: 6, Stale: 3, Blocked: 2, Unverified: 1},
						StaleNames: []string{"gone-1", "gone-2"}, LastSweepTime: swept,
					},
				},
				{Name: "gone", Result: v1alpha1.Result{State: status.NotInstalled, LastSweepTime: swept}},
				{Name: "new", Result: v1alpha1.Result{State: v1alpha1.Pending}},
				{
					Name: "wrong",
					Result: v1alpha1.Result{
						State:         status.Forbidden,
						Message:       "not allowed to list widgets",
						LastSweepTime: swept,
					},
				},
			},
		},
	}
}

// TestStatus verifies the health and the text of the status command for SweepReports that are not healthy.
func TestStatus(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	header := Header{Context: "prod"}
	assertText := func(t *testing.T, report *v1alpha1.SweepReport, goldenFile string) {
		t.Helper()
		framework.AssertGolden(t, goldenFile, render(NewStatus(header, report, now), unlimitedWidth))
	}

	t.Run("recent heartbeat", func(t *testing.T) {
		assertText(t, newDegradedReport(now.Add(-time.Minute)), "testdata/status-degraded.txt")
	})
	t.Run("presets are counted", func(t *testing.T) {
		report := newDegradedReport(now)
		for _, name := range []string{"a-1", "a-2", "b-1", "c-1"} {
			report.Status.Targets = append(report.Status.Targets, v1alpha1.TargetStatus{Name: name, Result: v1alpha1.Result{State: status.NotInstalled}})
		}
		summary := NewStatus(header, report, now)
		summary.Presets = map[string]string{"a-1": "a", "a-2": "a", "b-1": "b", "c-1": "c", "clean": "c"}
		if text := render(summary, 80); !strings.Contains(text, "Not installed: 2 presets, gone.") || strings.Contains(text, "a-1") {
			t.Errorf("got:\n%s", text)
		}
		summary.Wide = true
		if text := render(summary, 80); !strings.Contains(text, "a-1") {
			t.Errorf("got with -o wide:\n%s", text)
		}
	})
	t.Run("a rejected configuration has a next step", func(t *testing.T) {
		report := newDegradedReport(now)
		report.Status.Conditions[0].Reason = string(v1alpha1.ConfigurationRejected)
		if text := render(NewStatus(header, report, now), 200); !strings.Contains(text, "unstale validate") {
			t.Errorf("got:\n%s", text)
		}
	})
	t.Run("a pause is claimed only once all agents have applied it", func(t *testing.T) {
		for _, test := range []struct {
			mode  status.Mode
			other v1alpha1.AgentStatus
			want  string
		}{
			{status.Report, v1alpha1.AgentStatus{Paused: true, Applied: true, ConfigHash: "other"}, "\nPAUSED: Agents remove nothing, because"},
			{status.Report, v1alpha1.AgentStatus{Paused: true}, "\nPAUSED: Agents remove nothing while their configuration file is invalid"},
			{status.Report, v1alpha1.AgentStatus{Missing: true}, "except perhaps the missing ones on n2."},
			{status.Report, v1alpha1.AgentStatus{}, "\nPAUSING: "},
			{status.Enforce, v1alpha1.AgentStatus{Paused: true}, "\nPAUSING: "},
		} {
			report := newDegradedReport(now)
			report.Status.Paused, report.Status.Mode = true, test.mode
			report.Status.Nodes = map[string]v1alpha1.AgentStatus{"n1": {Paused: true, Applied: true}, "n2": test.other}
			if text := render(NewStatus(header, report, now), 80); !strings.Contains(text, test.want) {
				t.Errorf("got the following, want %q:\n%s", test.want, text)
			}
		}
	})
	t.Run("a pause has missed the reporter", func(t *testing.T) {
		running, paused := v1alpha1.AgentStatus{Applied: true}, v1alpha1.AgentStatus{Paused: true, Applied: true}
		for name, test := range map[string]struct {
			agents      map[string]v1alpha1.AgentStatus
			wantPausing bool
		}{
			"another agent is paused":      {map[string]v1alpha1.AgentStatus{"n1": running, "n2": paused}, true},
			"another has an invalid file":  {map[string]v1alpha1.AgentStatus{"n1": running, "n2": {Paused: true}}, true},
			"the reporter is not listed":   {map[string]v1alpha1.AgentStatus{"n2": paused}, true},
			"only a missing one is paused": {map[string]v1alpha1.AgentStatus{"n1": running, "n2": {Paused: true, Missing: true}}, false},
			"none is paused":               {map[string]v1alpha1.AgentStatus{"n1": running, "n2": running}, false},
		} {
			report := newDegradedReport(now)
			report.Status.Reporter, report.Status.Mode, report.Status.Nodes = "n1", status.Report, test.agents
			text := render(NewStatus(header, report, now), 80)
			if strings.Contains(text, "PAUSING") != test.wantPausing || strings.Contains(text, "PAUSED") {
				t.Errorf("%s: got the following, want PAUSING: %t, and no PAUSED:\n%s", name, test.wantPausing, text)
			}
		}
	})
	t.Run("outdated heartbeat", func(t *testing.T) {
		assertText(t, newDegradedReport(now.Add(-8*time.Minute)), "testdata/status-stale.txt")
	})
	t.Run("all agents stopped", func(t *testing.T) {
		report := newDegradedReport(now.Add(-time.Minute))
		report.Status.Nodes = nil
		report.Status.Conditions[0].Reason = string(v1alpha1.NoAgents) // as the last agent writes it
		framework.Equal(t, NewStatus(header, report, now).Health, v1alpha1.Unknown)
	})
	t.Run("no heartbeat", func(t *testing.T) {
		report := &v1alpha1.SweepReport{ObjectMeta: metav1.ObjectMeta{Name: "unstale"}}
		assertText(t, report, "testdata/status-no-data.txt")
	})
}

func TestShorten(t *testing.T) {
	const limit = 7
	tests := []struct{ name, text, want string }{
		{name: "empty", text: "", want: ""},
		{name: "at the limit", text: "1234567", want: "1234567"},
		{name: "over the limit", text: "12345678", want: "123…678"},
		{name: "multibyte characters", text: "ääääääää", want: "äää…äää"},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			framework.Equal(t, shorten(tc.text, limit), tc.want)
		})
	}
}

// fill sets every exported string in v to text, every number to 1, and gives every list and map one element.
func fill(v reflect.Value, text string) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(text)
	case reflect.Int, reflect.Int64:
		v.SetInt(1)
	case reflect.Interface:
		v.Set(reflect.ValueOf(text))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), text)
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fill(v.Field(i), text)
			}
		}
	case reflect.Slice:
		if v.Type() == reflect.TypeFor[json.RawMessage]() {
			v.SetBytes(document.Quote(text))
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), text)
	case reflect.Map:
		key, elem := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, text)
		fill(elem, text)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, elem)
	}
}

// capture returns what a function writes to a Stream.
func capture(t *testing.T, write func(io.Writer) error) string {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := write(NewStream(f)); err != nil {
		t.Fatal(err)
	}
	return framework.ReadFile(t, f.Name())
}

// TestUntrustedTextIsEscaped puts hostile text in every field of every result. In no format may it control the terminal
// or forge a line, and JSON and YAML must decode to the original.
func TestUntrustedTextIsEscaped(t *testing.T) {
	for _, hostile := range []string{
		"a\x7f\x1b[2J\u009b2J\u0085\u2028\U000e0001\t'\"\\\r\nINJECTED", "a\nINJECTED\n", "a\u202eb", "<<", "no", "1e3", "",
	} {
		pending, failed := &Undo{}, &UndoSummary{}
		results := []TextWriter{&Plan{}, &Sweep{}, &Scan{}, &Why{}, &Status{}, &PresetList{}, &ReasonList{}, pending, failed}
		for _, result := range results {
			fill(reflect.ValueOf(result).Elem(), hostile)
		}
		pending.Changes[0].State, failed.Attempted[0].State = undo.Pending, undo.Failed

		for _, result := range results {
			want, err := json.Marshal(result)
			if err != nil {
				t.Fatal(err)
			}
			for _, format := range []Format{Text, Wide, JSON, YAML} {
				got := capture(t, func(w io.Writer) error {
					if plan, ok := result.(*Plan); ok {
						return plan.Print(w, w, format)
					}
					return Print(w, format, result)
				})
				isUnprintable := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
				if regexp.MustCompile(`\n *INJECTED`).MatchString(got) || strings.ContainsFunc(got, isUnprintable) {
					t.Errorf("%T as %s: got %q", result, format, got)
				}

				decoded := []byte(got)
				if format == YAML {
					decoded, err = yaml.YAMLToJSON(decoded)
				}
				if format.IsStructured() && document.Canonical(decoded) != document.Canonical(want) {
					t.Errorf("%T as %s: got %s (%v), want the equivalent of %s", result, format, got, err, want)
				}
			}
		}
	}
}

func TestStreamReplacesInvalidUTF8(t *testing.T) {
	got := capture(t, func(w io.Writer) error {
		_, err := io.WriteString(w, "a\tb\x9b2J\n") // 0x9b starts a control sequence on an 8-bit terminal
		return err
	})
	framework.Equal(t, got, "a\tb\ufffd2J\n")
}

// TestOutputIsLinear verifies that neither deep nesting nor one huge cell multiplies the size of the output.
func TestOutputIsLinear(t *testing.T) {
	manifest := []byte(strings.Repeat(`{"a":[`, 3000) + `{"hostPID":true}` + strings.Repeat(`],"b":"]\"]"}`, 3000))
	deep := &Undo{Changes: []*undo.Change{{State: undo.Pending, Manifest: manifest}}}
	wide := &Status{Report: &v1alpha1.SweepReportStatus{Targets: make([]v1alpha1.TargetStatus, 100)}}
	wide.Report.Targets[0].Name = strings.Repeat("n", 50000) + "hostPID"

	for _, result := range []TextWriter{deep, wide} {
		for _, format := range []Format{Text, JSON, YAML} {
			got := capture(t, func(w io.Writer) error { return Print(w, format, result) })
			if len(got) > 200000 || !strings.Contains(got, "hostPID") {
				t.Errorf("%T as %s: got %d bytes, want at most 200000, including hostPID", result, format, len(got))
			}
		}
	}
}
