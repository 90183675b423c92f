package undo

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// The beginning of a log entry in each format, up to its last field.
const (
	jsonEntry    = `{"level":"info","time":"2026-07-01T12:00:00Z","logger":"sweep","msg":"removing","node":"n1",`
	consoleEntry = `2026-07-01T14:00:00+02:00 info sweep removing {"node": "n1", `
)

// logLines returns a log with mapRecord and listRecord. Its other entry has a field that records have too, with another type.
func logLines(entry string) []string {
	return []string{entry + `"undo":` + mapRecord + "}", entry + `"entries":1}`, entry + `"undo":` + listRecord + "}"}
}

func readLines(t *testing.T, lines ...string) *FileRecords {
	t.Helper()
	file, err := Read(strings.NewReader(strings.Join(lines, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	return file
}

func inUTF16(order binary.ByteOrder, text string) string {
	data, _ := binary.Append(nil, order, utf16.Encode([]rune(text)))
	return string(data)
}

// TestRead verifies that Read skips blank lines, and describes the first malformed ones with their line numbers.
func TestRead(t *testing.T) {
	invalid := []string{
		mapRecord[:100],                          // truncated
		mustReplace(mapRecord, "v1alpha1", "v2"), // an unsupported version
		mustReplace(mapRecord, `"k/~"`, "7"),     // a key that is not a string
		"text",
	}
	file := readLines(t, slices.Concat([]string{mapRecord, " "}, slices.Repeat(invalid, 3), []string{objectRecord})...)
	messages := file.Problems.Messages()
	framework.Equal(t, []int{len(file.Records), file.Problems.Count, len(messages)}, []int{2, 12, 11})
	if !strings.HasPrefix(messages[0], "line 3: ") || !strings.Contains(messages[10], "2 more") {
		t.Errorf("got the messages %q", messages)
	}
	framework.Equal(t, []bool{file.IsEmpty, readLines(t, "\ufeff \r", "").IsEmpty}, []bool{false, true})
}

// TestReadForms verifies that undo files and logs have the same records, however kubectl has printed and a shell has saved them.
func TestReadForms(t *testing.T) {
	withKey := strings.NewReplacer(`"k/~"`, `"é😀"`)
	want := &FileRecords{Records: mustRead(t, withKey.Replace(mapRecord), listRecord)}
	for form, lines := range map[string][]string{
		"undo file": {mapRecord, listRecord},
		"JSON":      logLines(jsonEntry),
		"console":   logLines(consoleEntry),
		"all":       slices.Concat(logLines(jsonEntry), []string{"\ufeff" + mapRecord}, logLines(consoleEntry)),
	} {
		for _, prefix := range []string{"", "2026-07-01T12:00:00.697728218Z ", "[pod/unstale-x/agent] ", "[pod/unstale-x/agent] 2026-07-01T12:00:00Z "} {
			text := withKey.Replace(prefix + strings.Join(lines, "\r\n"+prefix) + "\r\n")
			for encoding, input := range map[string]string{
				"UTF-8":             text,
				"UTF-8 with a mark": "\ufeff" + text,
				"UTF-16LE":          inUTF16(binary.LittleEndian, "\ufeff"+text),
				"UTF-16BE":          inUTF16(binary.BigEndian, "\ufeff"+text),
			} {
				if got := readLines(t, input); !reflect.DeepEqual(got, want) {
					t.Errorf("%s in %s with the prefix %q: got %+v, want %+v", form, encoding, prefix, got, want)
				}
			}
		}
	}
}

// TestReadDamagedLog verifies that no part of a record is taken for an ordinary line of a log.
func TestReadDamagedLog(t *testing.T) {
	for _, entry := range []string{jsonEntry, consoleEntry} {
		lines := logLines(entry)
		whole, other := lines[0], lines[1]
		escaped, _ := json.Marshal(map[string]string{"log": whole})
		damaged := []string{
			whole + whole,
			mustReplace(whole, `"undo"`, `"und0"`),
			mustReplace(whole, "k/~", "\xe9"),
			inUTF16(binary.LittleEndian, whole),
			string(escaped),
		}
		for i := len("2026-07-01T14:00:00+02:00 info"); i < len(whole)-1; i++ {
			damaged = append(damaged, whole[:i])
			if i > len(entry) {
				damaged = append(damaged, whole[i:])
			}
		}
		for _, line := range damaged {
			if file := readLines(t, other, line, lines[2]); file.Problems.Count != 1 || len(file.Records) != 1 {
				t.Errorf("%q: got %+v, want one problem and the other record", line, file)
			}
		}
	}
}

func TestReadLogOfCrash(t *testing.T) {
	file := readLines(t, append(logLines(jsonEntry),
		"panic: runtime error", "", "goroutine 1 [running]:", "main.run({0x1a2b, 0xc0001}, {{0x0, 0x0}})", "\t/src/main.go:12 +0x1d",
		`error: Get "https://192.0.2.1:10250/containerLogs/unstale/unstale-x/agent": dial tcp 192.0.2.1:10250: i/o timeout`)...)
	framework.Equal(t, []int{len(file.Records), file.Problems.Count, file.ForeignLines, file.FirstForeignLine}, []int{2, 0, 5, 4})
}

// endless repeats a text.
type endless struct {
	text   string
	offset int
}

func (e *endless) Read(p []byte) (int, error) {
	n := copy(p, e.text[e.offset:])
	e.offset = (e.offset + n) % len(e.text)
	return n, nil
}

func TestReadLimits(t *testing.T) {
	huge, err := os.Create(filepath.Join(t.TempDir(), "huge"))
	if err != nil {
		t.Fatal(err)
	}
	defer huge.Close()
	if err := huge.Truncate(maxInputBytes + 1); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		in   io.Reader
		want string
	}{
		{huge, "larger than 4 GiB"},
		{&endless{text: strings.Repeat("\x00", 1<<16)}, "line 1: it is larger than 64 MiB"},
		{&endless{text: "y\n"}, "100000 lines from line 1 on"},
		{&endless{text: "\n"}, "100000 lines from line 1 on"},
		{&endless{text: `{"apiVersion": "unstale.dev/v1alpha1", "kind": "UndoRecord"}` + "\n"}, "more than 1000000 records"},
	} {
		if _, err := Read(test.in); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("got %v, want %q", err, test.want)
		}
	}
}

// TestWriterKeepsToLimits verifies that a sweep cannot save a record that Read would refuse.
func TestWriterKeepsToLimits(t *testing.T) {
	record := mustRead(t, mapRecord)[0]
	for _, almostFull := range []fileSize{{records: maxFileRecords - 1}, {bytes: maxFileBytes - len(mapRecord)}} {
		w := NewWriter(io.Discard)
		w.counted = almostFull
		if first, second := w.Write(record), w.Write(record); first != nil || second == nil {
			t.Errorf("after %+v: got %v and %v, want only the second write to fail", almostFull, first, second)
		}
	}

	record.Entries = []status.RemovedEntry{{Value: json.RawMessage(`"` + strings.Repeat("x", maxFileRecordBytes) + `"`)}}
	if w := NewWriter(io.Discard); w.Write(record) == nil || !w.Empty() {
		t.Error("a record above the limit was written")
	}
}

// TestFileIsASCII verifies that a file survives a shell that decodes it in another code page.
func TestFileIsASCII(t *testing.T) {
	const value = "héllo 🙂"
	var file bytes.Buffer
	record := status.UndoRecord{TypeMeta: status.UndoRecordType, Entries: []status.RemovedEntry{{Value: json.RawMessage(`"` + value + `"`)}}}
	framework.Equal(t, NewWriter(&file).Write(record), nil)
	framework.Equal(t, utf8.RuneCount(file.Bytes()), file.Len())

	read, err := Read(&file)
	if err != nil {
		t.Fatal(err)
	}
	var got string
	framework.Equal(t, json.Unmarshal(read.Records[0].Entries[0].Value, &got), nil)
	framework.Equal(t, got, value)
}
