package scrub

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"maps"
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
	"github.com/unstale/unstale/dataplane/podip"
)

// sampleCheckpoint returns a checkpoint with a dual-stack pod and a stopped pod.
func sampleCheckpoint() podip.Checkpoint {
	return podip.Checkpoint{BootID: "8c0b1f6e", Pods: []podip.PodRecord{
		{PodRef: podip.PodRef{Namespace: "default", Name: "web-0", UID: "u1"},
			PrimaryIPs:   []netip.Addr{testutil.IP("10.0.0.1")},
			SecondaryIPs: []netip.Addr{testutil.IP("fd00::1")}, GraceSeconds: 30},
		{PodRef: podip.PodRef{Namespace: "kube-system", Name: "dns", UID: "u2"},
			SecondaryIPs: []netip.Addr{testutil.IP("fd00::2")}, Stopped: true},
	}}
}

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
func idleOptions(dir string) (Options, *observer.ObservedLogs) {
	core, logs := observer.New(zap.InfoLevel)
	return Options{
		Cluster: &Snapshot{}, Host: func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
		Journal:   JournalDir(dir),
		BootID:    "8c0b1f6e",
		Recorder:  func() (func() error, error) { return func() error { return nil }, nil },
		OnReports: func([]TargetReport, time.Duration) {}, Log: zap.New(core), Now: time.Now,
	}, logs
}

func TestFormatJournal(t *testing.T) {
	const body = `{"boot": "8c0b1f6e", "pods": [
{"namespace":"default","name":"web-0","uid":"u1","addresses":["10.0.0.1"],"others":["fd00::1"],"graceSeconds":30,"stopped":false},
{"namespace":"kube-system","name":"dns","uid":"u2","others":["fd00::2"],"graceSeconds":0,"stopped":true}
]}
`
	first, got, _ := strings.Cut(string(formatJournal(sampleCheckpoint())), "\n")
	if got != body || first != journalHeader+checksum([]byte(body)) {
		t.Errorf("got\n%s\n%s", first, got)
	}
	if got := string(formatJournal(podip.Checkpoint{})); !strings.HasSuffix(got, "\n{\"boot\": \"\", \"pods\": [\n]}\n") {
		t.Errorf("unexpected encoding of an empty journal: %q", got)
	}
}

// drawJournal generates a valid checkpoint.
func drawJournal(t *rapid.T) podip.Checkpoint {
	name := rapid.StringMatching(`[a-z0-9.-]{0,20}|\PC{0,8}`)
	ip := rapid.Map(rapid.SliceOfN(rapid.Byte(), 4, 4), func(b []byte) netip.Addr {
		return netip.AddrFrom4([4]byte(b))
	})
	ipv6 := rapid.Map(rapid.SliceOfN(rapid.Byte(), 15, 15), func(b []byte) netip.Addr {
		return netip.AddrFrom16([16]byte(append([]byte{0xfd}, b...)))
	})
	checkpoint := podip.Checkpoint{BootID: name.Draw(t, "boot")}
	for i := range rapid.IntRange(0, 5).Draw(t, "pods") {
		p := podip.PodRecord{
			PodRef: podip.PodRef{Namespace: name.Draw(t, "namespace"), Name: name.Draw(t, "name"),
				UID: fmt.Sprint("uid", i)},
			PrimaryIPs:   rapid.SliceOfN(ip, 1, 3).Draw(t, "addresses"),
			GraceSeconds: rapid.Int64Min(0).Draw(t, "grace"), Stopped: rapid.Bool().Draw(t, "stopped"),
		}
		if others := rapid.SliceOfN(ipv6, 0, 3).Draw(t, "others"); len(others) > 0 {
			p.SecondaryIPs = others
		}
		checkpoint.Pods = append(checkpoint.Pods, p)
	}
	return checkpoint
}

func TestJournalRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := drawJournal(t)
		got, err := parseJournal(formatJournal(want))
		if err != nil {
			t.Fatal(err)
		}
		if len(want.Pods) == 0 { // nil is parsed as an empty slice
			want.Pods = []podip.PodRecord{}
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("got  %+v\nwant %+v", got, want)
		}
	})
}

// TestJournalDetectsCorruption verifies that corruption at any offset is rejected.
func TestJournalDetectsCorruption(t *testing.T) {
	text := formatJournal(sampleCheckpoint())
	for i := range text {
		if checkpoint, err := parseJournal(text[:i]); err == nil {
			t.Errorf("accepted truncation at byte %d of %d: %+v", i, len(text), checkpoint)
		}
		for _, flip := range []byte{0x01, 0x20, 0x80, 0xff, text[i]} { // the last mask zeroes the byte
			damaged := bytes.Clone(text)
			damaged[i] ^= flip
			if checkpoint, err := parseJournal(damaged); err == nil {
				t.Errorf("accepted byte %d as %q instead of %q: %+v", i, damaged[i], text[i], checkpoint)
			}
		}
		if checkpoint, err := parseJournal(slices.Concat(text[:i], text[i+1:])); err == nil {
			t.Errorf("accepted missing byte %d: %+v", i, checkpoint)
		}
		if checkpoint, err := parseJournal(slices.Concat(text[:i], make([]byte, len(text)-i))); err == nil {
			// A power loss can leave unwritten blocks.
			t.Errorf("accepted zeros from byte %d: %+v", i, checkpoint)
		}
	}
	for _, more := range []string{"\n", " ", "{}", string(text)} {
		if checkpoint, err := parseJournal(append(bytes.Clone(text), more...)); err == nil {
			t.Errorf("accepted trailing %q: %+v", more, checkpoint)
		}
	}
}

// TestJournalValidation verifies that invalid content is rejected despite a correct checksum, and that IPs are
// normalized.
func TestJournalValidation(t *testing.T) {
	for body, wantErr := range map[string]string{
		``:                                  "JSON",
		`{"boot": "b", "pods": [}`:          "invalid",
		`{"boot": "b", "pods": []} {}`:      "after top-level",
		`{"boot": 7, "pods": []}`:           "boot",
		`{"boot": "b", "pods": [{"uid":""}`: "JSON",
		`{"pods": [{"namespace":"n","name":"p","uid":"","addresses":["10.0.0.1"]}]}`:                                     "invalid record for pod n/p (UID )",
		`{"pods": [{"name":"p","uid":"u","addresses":["10.0.0.1"]},{"name":"q","uid":"u","addresses":["10.0.0.2"]}]}`:    "invalid record for pod /q (UID u)",
		`{"pods": [{"namespace":"n","name":"p","uid":"u","addresses":["10.0.0.1"],"graceSeconds":-1}]}`:                  "invalid record for pod n/p (UID u)",
		`{"pods": [{"namespace":"n","name":"p","uid":"u"}]}`:                                                             "invalid record for pod n/p (UID u)",
		`{"pods": [{"namespace":"n","name":"p","uid":"u","addresses":["10.0.0.1",""]}]}`:                                 "pod n/p has an empty IP",
		`{"pods": [{"namespace":"n","name":"p","uid":"u","others":[""]}]}`:                                               "pod n/p has an empty IP",
		`{"pods": [{"namespace":"n","name":"p","uid":"u","addresses":["10.0.0.256"]}]}`:                                  "10.0.0.256",
		`{"pods": [{"namespace":"n","name":"p","uid":"u","addresses":["10.0.0.1"],"graceSeconds":9223372036854775808}]}`: "graceSeconds",
	} {
		checkpoint, err := parseJournal(prependChecksum([]byte(body)))
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%s: %v, %+v; want an error with %q", body, err, checkpoint, wantErr)
		}
	}
	checkpoint, err := parseJournal(prependChecksum([]byte(
		`{"pods": [{"uid":"u","addresses":["::ffff:10.0.0.1","fe80::1%eth0"],"others":["::ffff:10.0.0.2"]}]}`)))
	if err != nil || fmt.Sprint(checkpoint.Pods[0].PrimaryIPs, checkpoint.Pods[0].SecondaryIPs) != "[10.0.0.1 fe80::1] [10.0.0.2]" {
		t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
	}
}

// FuzzParseJournal verifies that parsing never panics and that accepted input round-trips.
func FuzzParseJournal(f *testing.F) {
	f.Add(
		[]byte(
			`{"boot": "b", "pods": [{"namespace":"n","name":"p","uid":"u","addresses":["10.0.0.1","fe80::1%1"],"others":["::ffff:10.0.0.2"],"graceSeconds":1,"stopped":true}]}`))
	f.Add([]byte(`{"boot": "b", "pods": null}`))
	f.Add(formatJournal(sampleCheckpoint()))
	_, body, _ := bytes.Cut(formatJournal(sampleCheckpoint()), []byte("\n"))
	f.Add(body)
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, text := range [][]byte{data, prependChecksum(data)} {
			checkpoint, err := parseJournal(text)
			if err != nil {
				if len(checkpoint.Pods) > 0 {
					t.Errorf("got pods along with an error: %+v", checkpoint)
				}
				continue
			}
			again, err := parseJournal(formatJournal(checkpoint))
			if err != nil {
				t.Fatalf("reparse failed: %v: %+v", err, checkpoint)
			}
			if len(checkpoint.Pods) == 0 {
				checkpoint.Pods, again.Pods = nil, nil
			}
			for _, pods := range [][]podip.PodRecord{checkpoint.Pods, again.Pods} {
				for i := range pods { // empty lists are not written
					if len(pods[i].PrimaryIPs) == 0 {
						pods[i].PrimaryIPs = nil
					}
					if len(pods[i].SecondaryIPs) == 0 {
						pods[i].SecondaryIPs = nil
					}
				}
			}
			if !reflect.DeepEqual(again, checkpoint) {
				t.Errorf("round trip changed %+v to %+v", checkpoint, again)
			}
			podip.NewTracker(checkpoint).MarkSynced(testutil.Epoch)
		}
	})
}

func TestJournalSaveAndLoad(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "lib", "unstale")
	d := JournalDir(dir)
	if checkpoint, err := d.Load(); err != nil || !reflect.DeepEqual(checkpoint, podip.Checkpoint{}) {
		t.Errorf("Load() without a file = %+v, %v; want an empty checkpoint", checkpoint, err)
	}
	for _, checkpoint := range []podip.Checkpoint{sampleCheckpoint(), {BootID: "b", Pods: []podip.PodRecord{}}, sampleCheckpoint()} {
		if err := d.Save(checkpoint); err != nil {
			t.Fatal(err)
		}
		if got, err := d.Load(); err != nil || !reflect.DeepEqual(got, checkpoint) {
			t.Errorf("%v\ngot  %+v\nwant %+v", err, got, checkpoint)
		}
	}
	if names := journalFiles(t, dir); !slices.Equal(names, []string{"journal"}) {
		t.Errorf("unexpected files: %v", names)
	}
	info, err := os.Stat(filepath.Join(dir, "journal"))
	if err != nil || (runtime.GOOS != "windows" && info.Mode().Perm()&0o077 != 0) {
		t.Errorf("got mode %v and error %v, want owner-only permissions", info.Mode(), err)
	}
	// A temporary file left by a killed process is ignored.
	if err := os.WriteFile(filepath.Join(dir, "journal.new"), []byte("unstale journal v1 sha2"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := d.Load(); err != nil || !reflect.DeepEqual(got, sampleCheckpoint()) {
		t.Errorf("unexpected journal %+v, error %v", got, err)
	}
	if err := d.Save(podip.Checkpoint{BootID: "c"}); err != nil {
		t.Error(err)
	}
	if got, err := d.Load(); err != nil || got.BootID != "c" || !slices.Equal(journalFiles(t, dir), []string{"journal"}) {
		t.Errorf("unexpected journal %+v, error %v, files %v", got, err, journalFiles(t, dir))
	}
}

// TestJournalQuarantine verifies that a corrupt journal is quarantined and logged, and that the Scrubber starts empty.
func TestJournalQuarantine(t *testing.T) {
	valid := formatJournal(sampleCheckpoint())
	for name, test := range map[string]struct {
		create  func(file string) error
		wantErr string
	}{
		"empty": {func(f string) error { return os.WriteFile(f, nil, 0o600) }, "file is empty"},
		"truncated": {func(f string) error { return os.WriteFile(f, valid[:len(valid)/2], 0o600) },
			"checksum mismatch"},
		"unknown version": {func(f string) error {
			return os.WriteFile(f, []byte("unstale journal v2 crc:1\n{}\n"), 0o600)
		}, "another version of unstale may have written it"},
		"wrong JSON type": {func(f string) error { return os.WriteFile(f, prependChecksum([]byte("[]")), 0o600) },
			"cannot unmarshal array"},
		"too large": {func(f string) error {
			return errors.Join(os.WriteFile(f, valid, 0o600), os.Truncate(f, maxJournalBytes+1))
		}, "size of 16777217 bytes exceeds the limit of 16777216"},
		"directory": {func(f string) error { return os.Mkdir(f, 0o700) }, "not a regular file"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "journal")
			if err := test.create(file); err != nil {
				t.Fatal(err)
			}
			before, _ := os.ReadFile(file)
			var corrupt *CorruptError
			if _, err := JournalDir(dir).Load(); !errors.As(err, &corrupt) || corrupt.File != file ||
				!strings.Contains(corrupt.Reason, test.wantErr) {
				t.Fatalf("got error %v, want a CorruptError containing %q", err, test.wantErr)
			}

			// New moves the file aside, and starts without any releases.
			opts, logs := idleOptions(dir)
			s, err := New(opts)
			if err != nil {
				t.Fatal(err)
			}
			s.MarkSynced()
			if r := s.Releases(); len(r) != 0 {
				t.Errorf("got releases from a corrupt journal: %v", r)
			}
			if names := journalFiles(t, dir); !slices.Equal(names, []string{"journal.damaged"}) {
				t.Errorf("got files %v, want only journal.damaged", names)
			}
			after, _ := os.ReadFile(filepath.Join(dir, "journal.damaged"))
			if !bytes.Equal(before, after) {
				t.Error("quarantined file differs from the original")
			}
			all := logs.All()
			if len(all) != 1 || !strings.Contains(fmt.Sprint(all[0].ContextMap()["error"]), corrupt.Error()) ||
				!strings.Contains(corrupt.Error(), "is corrupt: "+corrupt.Reason) {
				t.Errorf("unexpected logs: %v", all)
			}
		})
	}
}

// TestJournalQuarantineOverwrites verifies that a quarantined file replaces the previous one, and that a file of
// exactly maxJournalBytes passes the size check.
func TestJournalQuarantineOverwrites(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{"one", "two"} {
		if err := os.WriteFile(filepath.Join(dir, "journal"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		opts, _ := idleOptions(dir)
		if _, err := New(opts); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(filepath.Join(dir, "journal.damaged")); err != nil || string(got) != "two" ||
		len(journalFiles(t, dir)) != 1 {
		t.Errorf("unexpected quarantine: content %q, error %v, files %v", got, err, journalFiles(t, dir))
	}
	if err := os.WriteFile(filepath.Join(dir, "journal"), make([]byte, maxJournalBytes), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := JournalDir(dir).Load(); err == nil || strings.Contains(err.Error(), "exceeds the limit") {
		t.Errorf("Load() = %v, want an error other than the size limit", err)
	}
}

// TestJournalMaxSize verifies that a journal with MaxReleases releases and 1,000 live pods can be loaded.
func TestJournalMaxSize(t *testing.T) {
	checkpoint := podip.Checkpoint{BootID: "b"}
	ipv4 := testutil.IP("10.0.0.0")
	ipv6 := testutil.IP("fd00:1111:2222:3333:4444:5555:6666:0")
	for i := range podip.MaxReleases + 1000 {
		ipv4, ipv6 = ipv4.Next(), ipv6.Next()
		checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{
			PodRef: podip.PodRef{Namespace: strings.Repeat("n", 63), Name: strings.Repeat("p", 253),
				UID: fmt.Sprint("01234567-0123-0123-0123-0123456789ab", i)}, PrimaryIPs: []netip.Addr{ipv4},
			SecondaryIPs: []netip.Addr{ipv6},
		})
	}
	if text := formatJournal(checkpoint); len(text) > maxJournalBytes/2 {
		t.Errorf("journal has %d bytes, want at most half of maxJournalBytes", len(text))
	}
	d := JournalDir(t.TempDir())
	if err := d.Save(checkpoint); err != nil {
		t.Fatal(err)
	}
	if got, err := d.Load(); err != nil || !reflect.DeepEqual(got, checkpoint) {
		t.Errorf("Load() returned %d pods and error %v, want the %d saved pods", len(got.Pods), err, len(checkpoint.Pods))
	}
}

// TestJournalFromPreviousBoot verifies that the journal is discarded after a reboot, which resets the kernel tables.
func TestJournalFromPreviousBoot(t *testing.T) {
	for boot, releases := range map[string]int{"8c0b1f6e": 3, "another": 0, "": 3} {
		dir := t.TempDir()
		checkpoint := sampleCheckpoint()
		checkpoint.BootID = boot
		if err := JournalDir(dir).Save(checkpoint); err != nil {
			t.Fatal(err)
		}
		opts, logs := idleOptions(dir)
		s, err := New(opts)
		if err != nil {
			t.Fatal(err)
		}
		s.MarkSynced()
		if got := len(s.Releases()); got != releases {
			t.Errorf("boot ID %q: got %d releases, want %d", boot, got, releases)
		}
		if reported := logs.FilterMessageSnippet("from a previous boot").Len(); (reported == 1) != (releases == 0) {
			t.Errorf("boot ID %q: unexpected log count %d", boot, reported)
		}
	}
}

// TestJournalDirErrors verifies that directory errors are actionable and preserve the existing journal.
func TestJournalDirErrors(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	// The parent of the directory is a regular file.
	d := JournalDir(filepath.Join(file, "unstale"))
	_, loadErr := d.Load()
	var corrupt *CorruptError
	if loadErr == nil || errors.As(loadErr, &corrupt) {
		t.Fatalf("got Load error %v, want an error other than CorruptError", loadErr)
	}
	if text := loadErr.Error(); !strings.HasPrefix(text, "read the journal: ") || !strings.Contains(text, "check kernel.stateDir") {
		t.Errorf("got Load error %q, want it to name the operation and kernel.stateDir", text)
	}
	if err := d.Save(sampleCheckpoint()); err == nil || !strings.HasPrefix(err.Error(), "write the journal: ") ||
		!strings.Contains(err.Error(), "check kernel.stateDir and its disk") {
		t.Errorf("unexpected Save error: %v", err)
	}
	opts, _ := idleOptions(string(d))
	if s, err := New(opts); err == nil || s != nil || err.Error() != loadErr.Error() {
		t.Errorf("New() = %v, want the Load error", err)
	}

	// The temporary file cannot be created.
	d = JournalDir(dir)
	if err := errors.Join(d.Save(sampleCheckpoint()), os.Mkdir(filepath.Join(dir, "journal.new"), 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := d.Save(podip.Checkpoint{}); err == nil || !strings.Contains(err.Error(), "journal.new") {
		t.Errorf("Save() = %v, want an error about journal.new", err)
	}
	if checkpoint, err := d.Load(); err != nil || !reflect.DeepEqual(checkpoint, sampleCheckpoint()) {
		t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
	}

	// A corrupt journal cannot be quarantined.
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "journal"), nil, 0o600),
		os.MkdirAll(filepath.Join(dir, "journal.damaged", "x"), 0o700)); err != nil {
		t.Fatal(err)
	}
	opts, _ = idleOptions(dir)
	if _, err := New(opts); err == nil || !strings.HasPrefix(err.Error(), "quarantine corrupt journal: ") {
		t.Errorf("New() = %v, want a quarantine error", err)
	}
}

// nthCheckpoint returns the nth checkpoint that TestJournalWriter saves. Consecutive checkpoints differ in size.
func nthCheckpoint(n int) podip.Checkpoint {
	checkpoint := podip.Checkpoint{BootID: strconv.Itoa(n), Pods: []podip.PodRecord{}} // Load returns a non-nil slice for an empty journal
	for i := range n * 7 % 120 {
		checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{PodRef: podip.PodRef{Namespace: "ns", Name: fmt.Sprint("pod-", n),
			UID: fmt.Sprint(i)},
			PrimaryIPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(n), byte(i)})}})
	}
	return checkpoint
}

const journalWriterDir = "UNSTALE_TEST_JOURNAL_WRITER"

// TestJournalWriter is the helper process of TestJournalSurvivesKill. It is a no-op when run directly.
func TestJournalWriter(t *testing.T) {
	dir, ok := os.LookupEnv(journalWriterDir)
	for n := 1; ok; n++ {
		if err := JournalDir(dir).Save(nthCheckpoint(n)); err != nil {
			t.Fatal(err)
		}
		fmt.Println("saved", n)
	}
}

// TestJournalSurvivesKill verifies that a killed process leaves either the last acknowledged journal or the next one.
func TestJournalSurvivesKill(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	found := map[int]int{} // counts by number of unacknowledged saves
	for i := range 50 {
		c := exec.Command(os.Args[0], "-test.run=^TestJournalWriter$")
		c.Env = append(os.Environ(), journalWriterDir+"="+dir)
		out, err := c.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		acked := 0
		lines := bufio.NewScanner(out)
		killAfter := 1 + i%17 // varies the number of saves before the kill
		for acked < killAfter && lines.Scan() {
			if _, err := fmt.Sscanf(lines.Text(), "saved %d", &acked); err != nil {
				t.Fatalf("%q: %v", lines.Text(), err)
			}
		}
		if err := c.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		for lines.Scan() { // drain the remaining output
			_, _ = fmt.Sscanf(lines.Text(), "saved %d", &acked)
		}
		_ = c.Wait() // always fails after Kill
		checkpoint, err := JournalDir(dir).Load()
		if err != nil {
			t.Fatalf("kill %d: %v", i, err)
		}
		n, err := strconv.Atoi(checkpoint.BootID)
		if err != nil || n < acked || n > acked+1 {
			t.Fatalf("kill %d: got save %s, want the last acknowledged save (%d) or the next", i, checkpoint.BootID, acked)
		}
		if !reflect.DeepEqual(checkpoint, nthCheckpoint(n)) {
			t.Fatalf("kill %d: save %d, loaded with %d pods, differs from the checkpoint that was written", i, n, len(checkpoint.Pods))
		}
		found[n-acked]++
		for _, name := range journalFiles(t, dir) {
			if name != "journal" && name != "journal.new" {
				t.Errorf("unexpected file %s", name)
			}
		}
	}
	t.Logf("unacknowledged saves: %v", slices.Sorted(maps.Keys(found)))
}

// TestFormatTrackerCheckpoint verifies that the journal lists only pods that hold or released an IP, in a stable order.
func TestFormatTrackerCheckpoint(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})
	for _, line := range []string{"C run 10.0.0.3 fd00::3", "A run stopped grace=5s 10.0.0.2 10.0.0.1", "B run",
		"H host run 10.0.0.9"} {
		fields := strings.Fields(line)
		tracker.Update(testutil.ParsePod(fields[0], fields[1:]), testutil.Epoch)
	}
	tracker.Update(testutil.ParsePod("A", strings.Fields("run stopped grace=5s 10.0.0.2")), testutil.Epoch)
	tracker.Delete("C", testutil.Epoch)
	_, got, _ := strings.Cut(string(formatJournal(tracker.Checkpoint("b"))), "\n")
	want := `{"boot": "b", "pods": [
{"namespace":"ns","name":"a","uid":"A","addresses":["10.0.0.2"],"others":["10.0.0.1"],"graceSeconds":5,"stopped":true,"identity":{"namespace":"ns"}},
{"namespace":"ns","name":"c","uid":"C","addresses":["10.0.0.3"],"others":["fd00::3"],"graceSeconds":30,"stopped":false,"identity":{"namespace":"ns"}}
]}
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
