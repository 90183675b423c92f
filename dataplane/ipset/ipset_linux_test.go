//go:build linux && kernel

package ipset

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

var allIPSetTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

func newTestTable(match string) *Table {
	return &Table{NamePattern: regexp.MustCompile(match), Types: allIPSetTypes}
}

// protocolReplacer converts the symbolic protocol and ICMP names printed by ipset(8) to numbers.
var protocolReplacer = strings.NewReplacer("gre:0", "47:0", "ipv6-icmp:echo-request", "icmpv6:128/0", "icmp:echo-request",
	"icmp:8/0")

// listMembers returns the sorted entries from "ipset save".
func listMembers(t testing.TB) []string {
	t.Helper()
	var lines []string
	for line := range strings.Lines(testutil.Run(t, "", "ipset", "save")) {
		if entry, ok := strings.CutPrefix(strings.TrimSpace(line), "add "); ok {
			lines = append(lines, protocolReplacer.Replace(entry))
		}
	}
	slices.Sort(lines)
	return lines
}

const allTypesFixture = `
create a-ip hash:ip
add a-ip 10.0.0.1
add a-ip 10.0.0.2
create a-ip6 hash:ip family inet6
add a-ip6 fd00::1
add a-ip6 fd00::2
create a-net hash:net
add a-net 10.0.0.1
add a-net 10.0.0.0/24
add a-net 10.0.0.2
create a-net6 hash:net family inet6
add a-net6 fd00::1
add a-net6 fd00::/64
create a-ipport hash:ip,port
add a-ipport 10.0.0.1,tcp:80
add a-ipport 10.0.0.1,udp:53
add a-ipport 10.0.0.1,sctp:9
add a-ipport 10.0.0.1,icmp:8/0
add a-ipport 10.0.0.1,47:0
add a-ipport 10.0.0.2,tcp:80
create a-ipport6 hash:ip,port family inet6
add a-ipport6 fd00::1,tcp:80
add a-ipport6 fd00::1,icmpv6:128/0
create a-ipportip hash:ip,port,ip
add a-ipportip 10.0.0.1,tcp:80,10.0.0.2
add a-ipportip 10.0.0.2,tcp:80,10.0.0.1
create a-netport hash:net,port
add a-netport 10.0.0.1,tcp:80
add a-netport 10.0.0.0/24,tcp:80
create a-netport6 hash:net,port family inet6
add a-netport6 fd00::1,udplite:7
create a-list list:set
add a-list a-ip
create b-ip hash:ip
add b-ip 10.0.0.1
`

func TestIPSetTypes(t *testing.T) {
	testutil.EnterNetNS(t)
	testutil.Run(t, allTypesFixture, "ipset", "restore")
	table := newTestTable("^a-")

	// Read returns the members of matching sets, except CIDRs and the members of list sets.
	var want []string
	for _, m := range listMembers(t) {
		isCIDR := strings.Contains(m, "/24") || strings.Contains(m, "/64")
		inListSet := strings.HasPrefix(m, "a-list")
		if strings.HasPrefix(m, "a-") && !isCIDR && !inListSet {
			want = append(want, m)
		}
	}
	if got := testutil.EntryTexts(testutil.ReadAll(t, table, nil)); !slices.Equal(got, want) {
		t.Errorf("got entries\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}

	// A filter matches only the first IP of a member.
	before := listMembers(t)
	entries := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1", "fd00::1"))
	for _, e := range entries {
		inFilter := e.IP.String() == "10.0.0.1" || e.IP.String() == "fd00::1"
		if strings.HasPrefix(e.Text, "10.0.0.2") || !inFilter {
			t.Errorf("unexpected entry %s for IP %s", e.Text, e.IP)
		}
	}

	// Remove deletes exactly these members, and Restore adds them again.
	for i, o := range table.Remove(t.Context(), entries) {
		if o.Result != dataplane.Removed {
			t.Errorf("%s: %v", entries[i].Text, o)
		}
	}
	removed := testutil.EntryTexts(entries)
	want = slices.DeleteFunc(slices.Clone(before), func(m string) bool { return slices.Contains(removed, m) })
	if got := listMembers(t); !slices.Equal(got, want) {
		t.Errorf("remaining entries:\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if err := table.Restore(t.Context(), entries); err != nil {
		t.Fatal(err)
	}
	if got := listMembers(t); !slices.Equal(got, before) {
		t.Errorf("entries after Restore:\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(before, "\n"))
	}
}

func TestIPSetExtensions(t *testing.T) {
	testutil.EnterNetNS(t)
	testutil.Run(t, `
create a hash:net comment counters timeout 0 skbinfo
add a 10.0.0.1 timeout 300 packets 5 bytes 600 comment "of pod a" skbmark 0x1/0xffffffff
add a 10.0.0.2 timeout 0 packets 7 bytes 800 comment "of pod b"
add a 10.0.0.3 nomatch
add a 10.0.0.0/24
`, "ipset", "restore")
	table := newTestTable("^a$")
	before := listMembers(t)
	entries := testutil.ReadAll(t, table, nil)
	if got := testutil.EntryTexts(entries); !slices.Equal(got, []string{"a 10.0.0.1", "a 10.0.0.2"}) {
		t.Fatalf("unexpected entries %v", got)
	}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), dataplane.Removed, dataplane.Removed)
	if err := table.Restore(t.Context(), entries); err != nil {
		t.Fatal(err)
	}
	// The timeout counts down while the test runs.
	seconds := regexp.MustCompile(`timeout (300|29\d)`)
	got := seconds.ReplaceAllString(strings.Join(listMembers(t), "\n"), "timeout N")
	want := seconds.ReplaceAllString(strings.Join(before, "\n"), "timeout N")
	if got != want {
		t.Errorf("entries after Restore:\n%s\nwant\n%s", got, want)
	}
	// Restore must not overwrite an existing entry.
	testutil.Run(t, "del a 10.0.0.2\nadd a 10.0.0.2 comment \"new\"\n", "ipset", "restore")
	if err := table.Restore(t.Context(), entries); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(listMembers(t), "\n"); !strings.Contains(got,
		`10.0.0.2 timeout 0 packets 0 bytes 0 comment "new"`) {
		t.Errorf("Restore overwrote a re-added entry:\n%s", got)
	}
}

// TestIPSetsChangeBeforeRemoval covers sets that are modified between Read and Remove.
func TestIPSetsChangeBeforeRemoval(t *testing.T) {
	for _, test := range []struct {
		name, sets, change string
		want               dataplane.Result
		remaining          []string
	}{
		{"entry deleted", "create a hash:ip\nadd a 10.0.0.1\n", "del a 10.0.0.1\n", dataplane.NotFound, nil},
		{"set destroyed", "create a hash:ip\nadd a 10.0.0.1\n", "destroy a\n", dataplane.NotFound, nil},
		{"flushed", "create a hash:ip\nadd a 10.0.0.1\n", "flush a\n", dataplane.NotFound, nil},
		{"set type changed", "create a hash:ip\nadd a 10.0.0.1\n",
			"destroy a\ncreate a hash:ip,port\nadd a 10.0.0.1,tcp:80\n", dataplane.Failed, []string{"a 10.0.0.1,tcp:80"}},
		{"replaced by nomatch", "create a hash:net\nadd a 10.0.0.1\n", "del a 10.0.0.1\nadd a 10.0.0.1 nomatch\n",
			dataplane.Conflict,
			[]string{"a 10.0.0.1 nomatch"}},
		{"swapped", "create a hash:ip\nadd a 10.0.0.1\ncreate b hash:ip\nadd b 10.0.0.2\n", "swap a b\n",
			dataplane.NotFound,
			[]string{"a 10.0.0.2", "b 10.0.0.1"}},
		{"swapped for one with the same entry",
			"create a hash:ip\nadd a 10.0.0.1\ncreate b hash:ip\nadd b 10.0.0.1\nadd b 10.0.0.2\n", "swap a b\n",
			dataplane.Removed, []string{"a 10.0.0.2", "b 10.0.0.1"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			testutil.EnterNetNS(t)
			testutil.Run(t, test.sets, "ipset", "restore")
			table := newTestTable("^a$")
			entries := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1"))
			testutil.Run(t, test.change, "ipset", "restore")
			testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), test.want)
			if got := listMembers(t); !slices.Equal(got, test.remaining) {
				t.Errorf("remaining entries: %v, want %v", got, test.remaining)
			}
		})
	}
}

func TestExcludedIPSets(t *testing.T) {
	testutil.EnterNetNS(t)
	testutil.Run(t, `
create a-cidrs hash:net maxelem 4294967295
add a-cidrs 10.0.0.1
create a-masked hash:ip netmask 24
add a-masked 10.0.0.0
create a-bitmap bitmap:ip range 10.0.0.0/24
add a-bitmap 10.0.0.1
create a-pods hash:net
add a-pods 10.0.0.1
`, "ipset", "restore")
	table := newTestTable("^a-")
	table.ExcludeMaxElem = 4294967295
	if got := testutil.EntryTexts(testutil.ReadAll(t, table, nil)); !slices.Equal(got, []string{"a-pods 10.0.0.1"}) {
		t.Errorf("unexpected entries %v", got)
	}
}

func TestIPSetStates(t *testing.T) {
	testutil.EnterNetNS(t)
	readError := func(table *Table) *dataplane.TableError {
		t.Helper()
		var tableErr *dataplane.TableError
		err := table.Read(t.Context(), dataplane.NewIPFilter(), func(dataplane.Entry) { t.Error("unexpected entry") })
		if err != nil && !errors.As(err, &tableErr) {
			t.Errorf("got error %v, want a *TableError", err)
		}
		return tableErr
	}
	if tableErr := readError(newTestTable("^a$")); tableErr == nil || tableErr.State != dataplane.StateNotInstalled ||
		!strings.Contains(tableErr.Message, "no ipset matches") {
		t.Errorf("missing set: got %v, want StateNotInstalled", tableErr)
	}
	testutil.Run(t, "create a hash:ip\nadd a 10.0.0.1\n", "ipset", "restore")
	if tableErr := readError(newTestTable("^a$")); tableErr != nil {
		t.Errorf("existing set: unexpected error: %v", tableErr)
	}
	entries := testutil.ReadAll(t, newTestTable("^a$"), nil)

	testutil.DropCapabilities(t)
	if tableErr := readError(newTestTable("^a$")); tableErr == nil || tableErr.State != dataplane.StateForbidden ||
		!strings.Contains(tableErr.Message, "CAP_NET_ADMIN") {
		t.Errorf("got %v, want a missing capability error", tableErr)
	}
	if o := newTestTable("^a$").Remove(t.Context(), entries); o[0].Result != dataplane.Failed ||
		!strings.Contains(o[0].Err.Error(), "CAP_NET_ADMIN") {
		t.Errorf("got %v, want a missing capability error", o)
	}
}

// TestLargeIPSet covers multipart dumps and batched deletes that include missing entries.
func TestLargeIPSet(t *testing.T) {
	testutil.EnterNetNS(t)
	const all, toDelete = 20000, 1300
	var lines strings.Builder
	lines.WriteString("create a hash:ip,port maxelem 100000\n")
	filter := dataplane.NewIPFilter()
	for i := range all {
		fmt.Fprintf(&lines, "add a 10.%d.%d.%d,tcp:80\n", i>>16, i>>8&255, i&255)
	}
	testutil.Run(t, lines.String(), "ipset", "restore")
	table := newTestTable("^a$")
	allEntries := testutil.ReadAll(t, table, nil)
	if len(allEntries) != all {
		t.Fatalf("got %d entries, want %d", len(allEntries), all)
	}
	for _, e := range allEntries[:toDelete] {
		filter.Add(e.IP)
	}
	entries := testutil.ReadAll(t, table, filter)
	if len(entries) != toDelete {
		t.Fatalf("got %d entries, want %d", len(entries), toDelete)
	}
	missing := map[int]bool{0: true, 1: true, 499: true, 500: true, 777: true, toDelete - 1: true}
	lines.Reset()
	for i := range missing {
		fmt.Fprintf(&lines, "del a %s\n", entries[i].Text)
	}
	testutil.Run(t, lines.String(), "ipset", "restore")
	for i, o := range table.Remove(t.Context(), entries) {
		want := dataplane.Removed
		if missing[i] {
			want = dataplane.NotFound
		}
		if o.Result != want {
			t.Errorf("entry %d: %v, want %s", i, o, want)
		}
	}
	if remaining := testutil.ReadAll(t, table, nil); len(remaining) != all-toDelete {
		t.Errorf("got %d remaining entries, want %d", len(remaining), all-toDelete)
	}
}

// TestIPSetConcurrentWriter checks that Read never misses a stable entry while other entries change.
func TestIPSetConcurrentWriter(t *testing.T) {
	testutil.EnterNetNS(t)
	testutil.Run(t, "create a hash:ip\nadd a 10.1.0.1\n", "ipset", "restore")
	writer, err := dialIPSet() // the socket stays bound to this network namespace
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	live := testutil.ReadAll(t, newTestTable("^a$"), nil)[0]
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				stopped <- nil
				return
			default:
			}
			key := slices.Clone(live.Key)
			key[len(key)-1] = byte(2 + i%200) // 10.1.0.2 to 10.1.0.201
			for _, cmd := range []uint16{ipsetCmdAdd, ipsetCmdDel} {
				if _, err := writer.modifySet(t.Context(), cmd, "a", [][]byte{key}); err != nil {
					stopped <- err
					return
				}
			}
		}
	}()
	table := newTestTable("^a$")
	for end := time.Now().Add(2 * time.Second); time.Now().Before(end); {
		testutil.Run(t, "add a 10.2.0.1 -exist\n", "ipset", "restore")
		entries := testutil.ReadAll(t, table, testutil.IPFilter("10.2.0.1"))
		testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), dataplane.Removed)
		if got := testutil.ReadAll(t, table, testutil.IPFilter("10.1.0.1", "10.2.0.1")); len(got) != 1 ||
			got[0].Text != "10.1.0.1" {
			t.Fatalf("got entries %v, want only 10.1.0.1", testutil.EntryTexts(got))
		}
	}
	close(stop)
	if err := <-stopped; err != nil {
		t.Errorf("concurrent writer failed: %v", err)
	}
}

func TestLookup(t *testing.T) {
	var grow strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&grow, "add pods 10.1.%d.%d\n", i/250, i%250+1)
	}
	for name, tc := range map[string]struct {
		commands string
		want     dataplane.Presence
	}{
		"unchanged":            {"", dataplane.Present},
		"resized":              {grow.String(), dataplane.Present},
		"flushed":              {"flush pods\n", dataplane.Absent},
		"covered by a network": {"del pods 10.0.0.1\nadd pods 10.0.0.0/24\n", dataplane.Absent},
		"destroyed":            {"destroy pods\n", dataplane.TableDeleted},
		"swapped":              {"create tmp hash:net\nswap tmp pods\n", dataplane.TableDeleted},
	} {
		t.Run(name, func(t *testing.T) {
			testutil.EnterNetNS(t)
			testutil.Run(t, "create pods hash:net hashsize 64\nadd pods 10.0.0.1\n", "ipset", "restore")
			entries := testutil.ReadAll(t, &Table{NamePattern: regexp.MustCompile("pods"), Types: []string{"hash:net"}}, nil)
			testutil.Run(t, tc.commands, "ipset", "restore")
			got, err := new(Table).Lookup(t.Context(), entries)
			if err != nil || !slices.Equal(got, []dataplane.Presence{tc.want}) {
				t.Errorf("Lookup() = %v, %v, want %s", got, err, tc.want)
			}
		})
	}
}
