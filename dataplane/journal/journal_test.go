package journal_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"pgregory.net/rapid"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

// sampleBootID is the boot ID of sampleCheckpoint, and of a Scrubber with idleOptions.
const sampleBootID = "8c0b1f6e"

// sampleCheckpoint returns a checkpoint with a dual-stack pod and a stopped pod, which have three IPs in total.
func sampleCheckpoint() podip.Checkpoint {
	return podip.Checkpoint{
		BootID: sampleBootID,
		Pods: []podip.PodRecord{
			{
				PodRef:       podip.PodRef{Namespace: "default", Name: "web-0", UID: "u1"},
				IPs:          testutil.HeldIPs(testutil.IP("10.0.0.1"), testutil.IP("fd00::1")),
				GraceSeconds: 30,
			},
			{
				PodRef:  podip.PodRef{Namespace: "kube-system", Name: "dns", UID: "u2"},
				IPs:     testutil.HeldIPs(testutil.IP("fd00::2")),
				Stopped: true,
			},
		},
	}
}

// journalFiles returns the sorted names of the files in dir.
func journalFiles(t *testing.T, dir string) []string {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, f := range files {
		names = append(names, f.Name())
	}
	return names
}

// idleOptions returns options for a Scrubber in an empty cluster, and its logs.
func idleOptions(dir string) (scrub.Options, *observer.ObservedLogs) {
	core, logs := observer.New(zap.InfoLevel)
	options := scrub.Options{
		Cluster:   &scrub.Snapshot{},
		Host:      func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
		Journal:   journal.Dir(dir),
		BootID:    sampleBootID,
		Restorer:  npm.NewRestorer(npm.Options{}),
		OnReports: func([]scrub.TargetReport, time.Duration) {},
		Log:       zap.New(core),
		Now:       time.Now,
	}
	return options, logs
}

// expectCheckpoint checks that the journal in dir loads without an error, and equals want.
func expectCheckpoint(t *testing.T, dir journal.Dir, want podip.Checkpoint) {
	t.Helper()
	got, err := dir.Load()
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Load() = %+v, %v; want %+v", got, err, want)
	}
}

// expectFiles checks the sorted names of the files in dir.
func expectFiles(t *testing.T, dir string, want ...string) {
	t.Helper()
	if got := journalFiles(t, dir); !slices.Equal(got, want) {
		t.Errorf("got files %v, want %v", got, want)
	}
}

// expectWriteError checks that err reports a failure to write the journal, with the given cause and a hint on what to check.
func expectWriteError(t *testing.T, err error, cause string) {
	t.Helper()
	const prefix = "write the journal: "
	const hint = "check kernel.stateDir and its disk"
	text := fmt.Sprint(err)
	if !strings.HasPrefix(text, prefix) || !strings.Contains(text, cause) || !strings.HasSuffix(text, hint) {
		t.Errorf("got error %v, want one that starts with %q, contains %q and ends with %q", err, prefix, cause, hint)
	}
}

// formatJournal returns what Save writes.
func formatJournal(checkpoint podip.Checkpoint) []byte {
	data, err := json.Marshal(checkpoint)
	if err != nil {
		panic(err)
	}
	return data
}

// drawJournal generates a valid checkpoint with up to five pods. Names may be empty, and are not limited to ASCII.
func drawJournal(t *rapid.T) podip.Checkpoint {
	name := rapid.StringMatching(`[a-z0-9.-]{0,20}|\PC{0,8}`)
	ipv4 := rapid.Map(rapid.SliceOfN(rapid.Byte(), 4, 4), func(b []byte) netip.Addr {
		return netip.AddrFrom4([4]byte(b))
	})
	ipv6 := rapid.Map(rapid.SliceOfN(rapid.Byte(), 15, 15), func(b []byte) netip.Addr {
		return netip.AddrFrom16([16]byte(append([]byte{0xfd}, b...)))
	})

	checkpoint := podip.Checkpoint{BootID: name.Draw(t, "boot")}
	for i := range rapid.IntRange(0, 5).Draw(t, "pods") {
		p := podip.PodRecord{
			PodRef: podip.PodRef{
				Namespace: name.Draw(t, "namespace"),
				Name:      name.Draw(t, "name"),
				UID:       fmt.Sprint("uid", i),
			},
			IPs:          testutil.HeldIPs(rapid.SliceOfN(rapid.OneOf(ipv4, ipv6), 1, 3).Draw(t, "ips")...),
			GraceSeconds: rapid.Int64Min(0).Draw(t, "grace"),
			Stopped:      rapid.Bool().Draw(t, "stopped"),
		}
		checkpoint.Pods = append(checkpoint.Pods, p)
	}
	return checkpoint
}

// TestJournalRoundTrip verifies that formatting and then parsing a random checkpoint does not change it.
func TestJournalRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := drawJournal(t)
		got, err := journal.Parse(formatJournal(want))
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("got  %+v\nwant %+v", got, want)
		}
	})
}

// TestJournalDetectsCorruption verifies that an incompletely written file is rejected.
func TestJournalDetectsCorruption(t *testing.T) {
	valid := formatJournal(sampleCheckpoint())
	expectRejected := func(damaged []byte, format string, args ...any) {
		t.Helper()
		if checkpoint, err := journal.Parse(damaged); err == nil {
			t.Errorf("accepted %s: %+v", fmt.Sprintf(format, args...), checkpoint)
		}
	}

	for i := range valid {
		expectRejected(valid[:i], "truncation at byte %d of %d", i, len(valid))

		// A power loss can leave unwritten blocks.
		zeros := make([]byte, len(valid)-i)
		expectRejected(slices.Concat(valid[:i], zeros), "zeros from byte %d", i)
	}
}

// TestJournalValidation verifies that invalid content is rejected.
func TestJournalValidation(t *testing.T) {
	for _, test := range []struct {
		name    string
		body    string
		wantErr string
	}{
		{
			name:    "empty body",
			body:    ``,
			wantErr: "JSON",
		},
		{
			name:    "syntax error",
			body:    `{"boot": "b", "pods": [}`,
			wantErr: "invalid",
		},
		{
			name:    "trailing data",
			body:    `{"boot": "b", "pods": []} {}`,
			wantErr: "after top-level",
		},
		{
			name:    "wrong type",
			body:    `{"boot": 7, "pods": []}`,
			wantErr: "boot",
		},
		{
			name:    "truncated",
			body:    `{"boot": "b", "pods": [{"uid":""}`,
			wantErr: "JSON",
		},
		{
			name:    "empty UID",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"","ips":{"10.0.0.1":"2026-07-01T12:00:00Z"}}]}`,
			wantErr: "invalid record for pod n/p (UID )",
		},
		{
			name:    "duplicate UID",
			body:    `{"pods": [{"name":"p","uid":"u","ips":{"10.0.0.1":"2026-07-01T12:00:00Z"}},{"name":"q","uid":"u","ips":{"10.0.0.2":"2026-07-01T12:00:00Z"}}]}`,
			wantErr: "invalid record for pod /q (UID u)",
		},
		{
			name:    "negative grace period",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u","ips":{"10.0.0.1":"2026-07-01T12:00:00Z"},"graceSeconds":-1}]}`,
			wantErr: "invalid record for pod n/p (UID u)",
		},
		{
			name:    "no IPs",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u"}]}`,
			wantErr: "invalid record for pod n/p (UID u)",
		},
		{
			name:    "empty IP",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u","ips":{"":"2026-07-01T12:00:00Z"}}]}`,
			wantErr: "pod n/p has the invalid IP",
		},
		{
			name:    "IPv4-mapped IP",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u","ips":{"::ffff:10.0.0.1":"2026-07-01T12:00:00Z"}}]}`,
			wantErr: "pod n/p has the invalid IP",
		},
		{
			name:    "invalid IP",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u","ips":{"10.0.0.256":"2026-07-01T12:00:00Z"}}]}`,
			wantErr: "10.0.0.256",
		},
		{
			name:    "grace period overflows",
			body:    `{"pods": [{"namespace":"n","name":"p","uid":"u","ips":{"10.0.0.1":"2026-07-01T12:00:00Z"},"graceSeconds":9223372036854775808}]}`,
			wantErr: "graceSeconds",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			checkpoint, err := journal.Parse([]byte(test.body))
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %+v and error %v, want an error that contains %q", checkpoint, err, test.wantErr)
			}
		})
	}
}

// FuzzParseJournal verifies that parsing never panics and that accepted input round-trips.
func FuzzParseJournal(f *testing.F) {
	f.Add([]byte(`{"boot": "b", "pods": [{"namespace":"n","name":"p","uid":"u","ips":{"fe80::1":"2026-07-01T12:00:00Z"},"graceSeconds":1,"stopped":true}]}`))
	f.Add([]byte(`{"boot": "b", "pods": null}`))
	f.Add(formatJournal(sampleCheckpoint()))

	f.Fuzz(func(t *testing.T, data []byte) {
		checkpoint, err := journal.Parse(data)
		if err != nil {
			if len(checkpoint.Pods) > 0 {
				t.Errorf("got pods along with an error: %+v", checkpoint)
			}
			return
		}

		again, err := journal.Parse(formatJournal(checkpoint))
		if err != nil {
			t.Fatalf("reparse failed: %v: %+v", err, checkpoint)
		}
		if !bytes.Equal(formatJournal(again), formatJournal(checkpoint)) {
			t.Errorf("round trip changed %+v to %+v", checkpoint, again)
		}

		// A Tracker must also accept the checkpoint without panicking.
		podip.NewTracker(checkpoint).MarkSynced(testutil.Epoch)
	})
}

// TestJournalSaveAndLoad verifies that Load returns the last saved checkpoint, and that Save leaves a single private file.
func TestJournalSaveAndLoad(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "lib", "unstale") // does not exist yet
	d := journal.Dir(dir)
	expectCheckpoint(t, d, podip.Checkpoint{})

	// Each save replaces the previous one, whether it is larger or smaller.
	withoutPods := podip.Checkpoint{BootID: "b", Pods: []podip.PodRecord{}}
	for _, checkpoint := range []podip.Checkpoint{sampleCheckpoint(), withoutPods, sampleCheckpoint()} {
		testutil.NoError(t, d.Save(checkpoint))
		expectCheckpoint(t, d, checkpoint)
	}
	expectFiles(t, dir, "journal")
	info, err := os.Stat(filepath.Join(dir, "journal"))
	testutil.NoError(t, err)
	if runtime.GOOS != "windows" && info.Mode().Perm()&0o077 != 0 {
		t.Errorf("got mode %v, want owner-only permissions", info.Mode())
	}

	// A temporary file left by a killed process is ignored, and is gone after the next save.
	testutil.NoError(t, os.WriteFile(filepath.Join(dir, "journal.new"), []byte(`{"boot":`), 0o600))
	expectCheckpoint(t, d, sampleCheckpoint())
	testutil.NoError(t, d.Save(podip.Checkpoint{BootID: "c"}))
	expectCheckpoint(t, d, podip.Checkpoint{BootID: "c"})
	expectFiles(t, dir, "journal")
}

// TestJournalQuarantine verifies that a corrupt journal is quarantined and logged, and that the Scrubber starts empty.
func TestJournalQuarantine(t *testing.T) {
	valid := formatJournal(sampleCheckpoint())
	for name, test := range map[string]struct {
		create  func(file string) error
		wantErr string
	}{
		"empty": {
			create:  func(file string) error { return os.WriteFile(file, nil, 0o600) },
			wantErr: "unexpected end",
		},
		"truncated": {
			create:  func(file string) error { return os.WriteFile(file, valid[:len(valid)/2], 0o600) },
			wantErr: "unexpected end",
		},
		"wrong JSON type": {
			create:  func(file string) error { return os.WriteFile(file, []byte("[]"), 0o600) },
			wantErr: "cannot unmarshal array",
		},
		"too large": {
			create: func(file string) error {
				return errors.Join(os.WriteFile(file, valid, 0o600), os.Truncate(file, journal.MaxBytes+1))
			},
			wantErr: "size of 16777217 bytes exceeds the limit of 16777216",
		},
		"directory": {
			create:  func(file string) error { return os.Mkdir(file, 0o700) },
			wantErr: "not a regular file",
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "journal")
			testutil.NoError(t, test.create(file))
			before, _ := os.ReadFile(file) // fails for a directory

			// Load reports the corruption.
			_, err := journal.Dir(dir).Load()
			var corrupt *journal.CorruptError
			if !errors.As(err, &corrupt) || corrupt.File != file || !strings.Contains(corrupt.Reason, test.wantErr) {
				t.Fatalf("got error %v, want a CorruptError containing %q", err, test.wantErr)
			}
			if !strings.Contains(corrupt.Error(), "is corrupt: "+corrupt.Reason) {
				t.Errorf("error %q does not include the reason %q", corrupt, corrupt.Reason)
			}

			// New moves the file aside, and starts without any releases.
			opts, logs := idleOptions(dir)
			s, err := scrub.New(opts)
			if err != nil {
				t.Fatal(err)
			}
			s.MarkSynced()
			if r := s.Releases(); len(r) != 0 {
				t.Errorf("got releases from a corrupt journal: %v", r)
			}
			expectFiles(t, dir, "journal.damaged")
			after, _ := os.ReadFile(filepath.Join(dir, "journal.damaged"))
			if !bytes.Equal(before, after) {
				t.Error("quarantined file differs from the original")
			}

			// The error is logged once.
			records := logs.All()
			if len(records) != 1 {
				t.Fatalf("got logs %v, want one record", records)
			}
			if logged := fmt.Sprint(records[0].ContextMap()["error"]); !strings.Contains(logged, corrupt.Error()) {
				t.Errorf("got logged error %q, want %q", logged, corrupt)
			}
		})
	}
}

// TestJournalQuarantineOverwrites verifies that a quarantined file replaces the previous one, and that a file of
// exactly journal.MaxBytes passes the size check.
func TestJournalQuarantineOverwrites(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{"one", "two"} {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, "journal"), []byte(text), 0o600))
		opts, _ := idleOptions(dir)
		if _, err := scrub.New(opts); err != nil {
			t.Fatal(err)
		}
	}
	expectFiles(t, dir, "journal.damaged")
	got, err := os.ReadFile(filepath.Join(dir, "journal.damaged"))
	if err != nil || string(got) != "two" {
		t.Errorf("got quarantined content %q and error %v, want the second file", got, err)
	}

	// A file of the maximum size is read, and is rejected only for its content.
	testutil.NoError(t, os.WriteFile(filepath.Join(dir, "journal"), make([]byte, journal.MaxBytes), 0o600))
	if _, err := journal.Dir(dir).Load(); err == nil || strings.Contains(err.Error(), "exceeds the limit") {
		t.Errorf("Load() = %v, want an error other than the size limit", err)
	}
}

// TestJournalMaxSize verifies that a worst-case journal uses at most half of the size limit and can be loaded. That
// journal has podip.MaxReleases released IPs and 1,000 live pods. Every pod has the longest name that Kubernetes
// allows.
func TestJournalMaxSize(t *testing.T) {
	checkpoint := podip.Checkpoint{BootID: "b"}
	ipv4 := testutil.IP("10.0.0.0")
	ipv6 := testutil.IP("fd00:1111:2222:3333:4444:5555:6666:0")
	for i := range podip.MaxReleases + 1000 {
		ipv4 = ipv4.Next()
		ipv6 = ipv6.Next()
		checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{
			PodRef: podip.PodRef{
				Namespace: strings.Repeat("n", 63),
				Name:      strings.Repeat("p", 253),
				UID:       fmt.Sprint("01234567-0123-0123-0123-0123456789ab", i),
			},
			IPs: testutil.HeldIPs(ipv4, ipv6),
		})
	}
	if text := formatJournal(checkpoint); len(text) > journal.MaxBytes/2 {
		t.Errorf("journal has %d bytes, want at most half of journal.MaxBytes", len(text))
	}

	d := journal.Dir(t.TempDir())
	testutil.NoError(t, d.Save(checkpoint))
	if got, err := d.Load(); err != nil || !reflect.DeepEqual(got, checkpoint) {
		t.Errorf("Load() returned %d pods and error %v, want the %d saved pods", len(got.Pods), err, len(checkpoint.Pods))
	}
}

// TestJournalFromPreviousBoot verifies that the journal is discarded after a reboot, which resets the kernel tables, and
// that this is logged.
func TestJournalFromPreviousBoot(t *testing.T) {
	for _, test := range []struct {
		name         string
		bootID       string // of the journal
		wantReleases int    // its three IPs count as released if it is used, because their pods no longer exist
		wantLogs     int
	}{
		{name: "same boot", bootID: sampleBootID, wantReleases: 3, wantLogs: 0},
		{name: "previous boot", bootID: "another", wantReleases: 0, wantLogs: 1},
		// A journal without a boot ID is assumed to be from this boot.
		{name: "unknown boot", wantReleases: 3, wantLogs: 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			checkpoint := sampleCheckpoint()
			checkpoint.BootID = test.bootID
			testutil.NoError(t, journal.Dir(dir).Save(checkpoint))

			opts, logs := idleOptions(dir)
			s, err := scrub.New(opts)
			testutil.NoError(t, err)
			s.MarkSynced()
			if got := len(s.Releases()); got != test.wantReleases {
				t.Errorf("got %d releases, want %d", got, test.wantReleases)
			}
			if got := logs.FilterMessageSnippet("from a previous boot").Len(); got != test.wantLogs {
				t.Errorf("got %d logs about a previous boot, want %d", got, test.wantLogs)
			}
		})
	}
}

// TestJournalDirErrors verifies that directory errors are actionable and preserve the existing journal.
func TestJournalDirErrors(t *testing.T) {
	t.Run("parent is a regular file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		testutil.NoError(t, os.WriteFile(file, nil, 0o600))
		dir := filepath.Join(file, "unstale")

		_, loadErr := journal.Dir(dir).Load()
		var corrupt *journal.CorruptError
		if loadErr == nil || errors.As(loadErr, &corrupt) {
			t.Fatalf("got Load error %v, want an error other than CorruptError", loadErr)
		}
		text := loadErr.Error()
		if !strings.HasPrefix(text, "read the journal: ") || !strings.Contains(text, "check kernel.stateDir") {
			t.Errorf("got Load error %q, want it to name the operation and kernel.stateDir", text)
		}

		expectWriteError(t, journal.Dir(dir).Save(sampleCheckpoint()), file)

		opts, _ := idleOptions(dir)
		s, err := scrub.New(opts)
		if err == nil || s != nil || err.Error() != text {
			t.Errorf("New() = %v, want the Load error", err)
		}
	})

	t.Run("temporary file cannot be created", func(t *testing.T) {
		dir := t.TempDir()
		d := journal.Dir(dir)
		testutil.NoError(t, d.Save(sampleCheckpoint()))

		// Save writes to journal.new before renaming it, which fails if that is a directory.
		testutil.NoError(t, os.Mkdir(filepath.Join(dir, "journal.new"), 0o700))

		expectWriteError(t, d.Save(podip.Checkpoint{}), "journal.new")
		expectCheckpoint(t, d, sampleCheckpoint())
	})

	t.Run("corrupt journal cannot be quarantined", func(t *testing.T) {
		dir := t.TempDir()
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, "journal"), nil, 0o600))
		// A file cannot be renamed over a directory.
		testutil.NoError(t, os.MkdirAll(filepath.Join(dir, "journal.damaged", "x"), 0o700))

		opts, _ := idleOptions(dir)
		_, err := scrub.New(opts)
		if err == nil || !strings.HasPrefix(err.Error(), "quarantine corrupt journal: ") {
			t.Errorf("New() = %v, want a quarantine error", err)
		}
	})
}

// nthCheckpoint returns the nth checkpoint that TestJournalWriter saves. Its boot ID is n.
func nthCheckpoint(n int) podip.Checkpoint {
	checkpoint := podip.Checkpoint{BootID: strconv.Itoa(n)}
	podCount := n * 7 % 120 // makes consecutive checkpoints differ in size
	for i := range podCount {
		checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{
			PodRef: podip.PodRef{Namespace: "ns", Name: fmt.Sprint("pod-", n), UID: fmt.Sprint(i)},
			IPs:    testutil.HeldIPs(netip.AddrFrom4([4]byte{10, 0, byte(n), byte(i)})),
		})
	}
	return checkpoint
}

// journalWriterDir is the environment variable that passes the journal directory to TestJournalWriter.
const journalWriterDir = "UNSTALE_TEST_JOURNAL_WRITER"

// TestJournalWriter is the helper process of TestJournalSurvivesKill. It saves one checkpoint after another until it is
// killed, and acknowledges each on stdout. It is a no-op when run directly.
func TestJournalWriter(t *testing.T) {
	dir, ok := os.LookupEnv(journalWriterDir)
	if !ok {
		return
	}
	for n := 1; ; n++ {
		if err := journal.Dir(dir).Save(nthCheckpoint(n)); err != nil {
			t.Fatal(err)
		}
		fmt.Println("saved", n)
	}
}

// runAndKillJournalWriter runs TestJournalWriter on dir in a child process, and kills it once it has acknowledged killAfter
// saves. It returns the number of the last save that was acknowledged before the process died.
func runAndKillJournalWriter(t *testing.T, dir string, killAfter int) (lastAcked int) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestJournalWriter$")
	cmd.Env = append(os.Environ(), journalWriterDir+"="+dir)
	stdout, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, cmd.Start())

	lines := bufio.NewScanner(stdout)
	for lastAcked < killAfter && lines.Scan() {
		if _, err := fmt.Sscanf(lines.Text(), "saved %d", &lastAcked); err != nil {
			t.Fatalf("%q: %v", lines.Text(), err)
		}
	}
	testutil.NoError(t, cmd.Process.Kill())

	// The process may have acknowledged more saves before it died.
	for lines.Scan() {
		_, _ = fmt.Sscanf(lines.Text(), "saved %d", &lastAcked)
	}
	_ = cmd.Wait() // always fails after Kill
	return lastAcked
}

// TestJournalSurvivesKill verifies that a killed process leaves either the last acknowledged journal or the next one, intact.
func TestJournalSurvivesKill(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	unackedSaves := 0
	for i := range 50 {
		killAfter := 1 + i%17 // varies the number of saves before the kill
		lastAcked := runAndKillJournalWriter(t, dir, killAfter)

		checkpoint, err := journal.Dir(dir).Load()
		if err != nil {
			t.Fatalf("kill %d: %v", i, err)
		}
		loaded, err := strconv.Atoi(checkpoint.BootID)
		if err != nil || loaded < lastAcked || loaded > lastAcked+1 {
			t.Fatalf("kill %d: got save %s, want the last acknowledged save (%d) or the next", i, checkpoint.BootID, lastAcked)
		}
		if !reflect.DeepEqual(checkpoint, nthCheckpoint(loaded)) {
			t.Fatalf("kill %d: save %d, loaded with %d pods, differs from the checkpoint that was written",
				i, loaded, len(checkpoint.Pods))
		}
		unackedSaves += loaded - lastAcked

		for _, name := range journalFiles(t, dir) {
			if name != "journal" && name != "journal.new" {
				t.Errorf("unexpected file %s", name)
			}
		}
	}
	t.Logf("%d kills left a save that was not acknowledged yet", unackedSaves)
}

// TestFormatTrackerCheckpoint verifies that the journal lists only pods that hold or released an IP, in a stable order.
func TestFormatTrackerCheckpoint(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})
	for _, spec := range []string{
		"C run 10.0.0.3 fd00::3",
		"A run stopped grace=5s 10.0.0.2 10.0.0.1",
		"B run",                           // never has an IP
		"H host run 10.0.0.9",             // has only the node's IP
		"A run stopped grace=5s 10.0.0.2", // releases 10.0.0.1
	} {
		fields := strings.Fields(spec)
		tracker.Update(testutil.ParsePod(fields[0], fields[1:]), testutil.Epoch)
	}
	tracker.Delete("C", testutil.Epoch)

	got := string(formatJournal(tracker.Checkpoint("b", testutil.Epoch.Add(time.Minute))))
	want := `{"boot":"b","pods":[` +
		`{"namespace":"ns","name":"a","uid":"A","ips":{"10.0.0.1":"2026-07-01T12:00:00Z","10.0.0.2":"2026-07-01T12:01:00Z"},"graceSeconds":5,"stopped":true,"identity":{"namespace":"ns"}},` +
		`{"namespace":"ns","name":"c","uid":"C","ips":{"10.0.0.3":"2026-07-01T12:00:00Z","fd00::3":"2026-07-01T12:00:00Z"},"graceSeconds":30,"stopped":false,"identity":{"namespace":"ns"}}]}`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
