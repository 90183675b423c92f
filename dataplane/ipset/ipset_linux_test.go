//go:build linux && kernel

package ipset

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

var allIPSetTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

// newTestTable returns a Table for the sets of any type in allIPSetTypes whose names match namePattern.
func newTestTable(namePattern string) *Table {
	return NewTable(Selector{NamePattern: namePattern, Types: allIPSetTypes})
}

// runIPSet runs ipset(8) commands, given one per line.
func runIPSet(t testing.TB, commands string) {
	t.Helper()
	testutil.Run(t, commands, "ipset", "restore")
}

// protocolReplacer converts the symbolic protocol and ICMP names printed by ipset(8) to numbers.
var protocolReplacer = strings.NewReplacer(
	"gre:0", "47:0",
	"ipv6-icmp:echo-request", "icmpv6:128/0",
	"icmp:echo-request", "icmp:8/0",
)

// listMembers returns the members of all sets according to "ipset save", as sorted lines of the form "<set> <member>".
// Symbolic names, such as "icmp:echo-request", are converted to the numeric form that Entry.Text uses.
func listMembers(t testing.TB) []string {
	t.Helper()
	var lines []string
	output := testutil.Run(t, "", "ipset", "save")
	for line := range strings.Lines(output) {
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

// TestIPSetTypes checks Read, Remove and Restore for each supported set type and IP family against the output of ipset(8).
func TestIPSetTypes(t *testing.T) {
	testutil.EnterNetNS(t)
	runIPSet(t, allTypesFixture)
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

	// A filter matches only the first IP of a member, so it must not match "10.0.0.2,tcp:80,10.0.0.1".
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

// TestIPSetExtensions checks that Restore brings back the timeout, counters, comment and skbinfo of a removed member.
// If the member was added again in the meantime, Restore must keep the new values.
func TestIPSetExtensions(t *testing.T) {
	testutil.EnterNetNS(t)
	runIPSet(t, `
create a hash:net comment counters timeout 0 skbinfo
add a 10.0.0.1 timeout 300 packets 5 bytes 600 comment "of pod a" skbmark 0x1/0xffffffff
add a 10.0.0.2 timeout 0 packets 7 bytes 800 comment "of pod b"
add a 10.0.0.3 nomatch
add a 10.0.0.0/24
`)
	// The timeout of 10.0.0.1 counts down from 300 seconds while the test runs, so mask any value from 290 to 300.
	runningTimeout := regexp.MustCompile(`timeout (300|29\d)`)
	dumpMembers := func() string {
		text := strings.Join(listMembers(t), "\n")
		return runningTimeout.ReplaceAllString(text, "timeout N")
	}
	before := dumpMembers()

	// Read skips the nomatch entry and the subnet.
	table := newTestTable("^a$")
	entries := testutil.ReadAll(t, table, nil)
	if got := testutil.EntryTexts(entries); !slices.Equal(got, []string{"a 10.0.0.1", "a 10.0.0.2"}) {
		t.Fatalf("unexpected entries %v", got)
	}

	// Remove followed by Restore leaves the set as it was.
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), dataplane.Removed, dataplane.Removed)
	if err := table.Restore(t.Context(), entries); err != nil {
		t.Fatal(err)
	}
	if got := dumpMembers(); got != before {
		t.Errorf("entries after Restore:\n%s\nwant\n%s", got, before)
	}

	// Restore must not overwrite an existing entry.
	runIPSet(t, "del a 10.0.0.2\nadd a 10.0.0.2 comment \"new\"\n")
	if err := table.Restore(t.Context(), entries); err != nil {
		t.Fatal(err)
	}
	if got := dumpMembers(); !strings.Contains(got, `10.0.0.2 timeout 0 packets 0 bytes 0 comment "new"`) {
		t.Errorf("Restore overwrote a re-added entry:\n%s", got)
	}
}

// TestIPSetsChangeBeforeRemoval modifies set "a" between Read and Remove. It checks the outcome of removing 10.0.0.1.
// Remove must not delete any other member.
func TestIPSetsChangeBeforeRemoval(t *testing.T) {
	const hashIPSet = "create a hash:ip\nadd a 10.0.0.1\n"
	tests := []struct {
		name          string
		setup         string // ipset commands to run before Read
		change        string // ipset commands to run between Read and Remove
		want          dataplane.Result
		wantRemaining []string
	}{
		{name: "entry deleted", setup: hashIPSet, change: "del a 10.0.0.1\n", want: dataplane.NotFound},
		{name: "set destroyed", setup: hashIPSet, change: "destroy a\n", want: dataplane.NotFound},
		{name: "flushed", setup: hashIPSet, change: "flush a\n", want: dataplane.NotFound},
		{
			// The kernel rejects the delete, because it lacks the port that the new type requires.
			name:          "set type changed",
			setup:         hashIPSet,
			change:        "destroy a\ncreate a hash:ip,port\nadd a 10.0.0.1,tcp:80\n",
			want:          dataplane.Failed,
			wantRemaining: []string{"a 10.0.0.1,tcp:80"},
		},
		{
			name:          "replaced by nomatch",
			setup:         "create a hash:net\nadd a 10.0.0.1\n",
			change:        "del a 10.0.0.1\nadd a 10.0.0.1 nomatch\n",
			want:          dataplane.Conflict,
			wantRemaining: []string{"a 10.0.0.1 nomatch"},
		},
		{
			// Remove finds the set by name, and "a" now has the members of "b".
			name:          "swapped",
			setup:         hashIPSet + "create b hash:ip\nadd b 10.0.0.2\n",
			change:        "swap a b\n",
			want:          dataplane.NotFound,
			wantRemaining: []string{"a 10.0.0.2", "b 10.0.0.1"},
		},
		{
			name:          "swapped for one with the same entry",
			setup:         hashIPSet + "create b hash:ip\nadd b 10.0.0.1\nadd b 10.0.0.2\n",
			change:        "swap a b\n",
			want:          dataplane.Removed,
			wantRemaining: []string{"a 10.0.0.2", "b 10.0.0.1"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			testutil.EnterNetNS(t)
			runIPSet(t, test.setup)
			table := newTestTable("^a$")
			entries := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1"))

			runIPSet(t, test.change)
			testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), test.want)
			if got := listMembers(t); !slices.Equal(got, test.wantRemaining) {
				t.Errorf("remaining entries: %v, want %v", got, test.wantRemaining)
			}
		})
	}
}

// TestExcludedIPSets checks that Read skips sets with the excluded maxelem, a netmask, or a type that is not listed.
func TestExcludedIPSets(t *testing.T) {
	testutil.EnterNetNS(t)
	runIPSet(t, `
create a-cidrs hash:net maxelem 4294967295
add a-cidrs 10.0.0.1
create a-masked hash:ip netmask 24
add a-masked 10.0.0.0
create a-bitmap bitmap:ip range 10.0.0.0/24
add a-bitmap 10.0.0.1
create a-pods hash:net
add a-pods 10.0.0.1
`)
	table := newTestTable("^a-")
	table.ExcludeMaxElem = 4294967295 // the maxelem of a-cidrs; Azure NPM uses it for its CIDR sets

	got := testutil.EntryTexts(testutil.ReadAll(t, table, nil))
	if want := []string{"a-pods 10.0.0.1"}; !slices.Equal(got, want) {
		t.Errorf("got entries %v, want %v", got, want)
	}
}

// TestIPSetStates checks the errors for a missing set and for missing privileges.
func TestIPSetStates(t *testing.T) {
	testutil.EnterNetNS(t)
	table := newTestTable("^a$")
	checkState := func() error {
		emptyFilter := dataplane.NewIPFilter()
		return table.Read(t.Context(), emptyFilter, func(dataplane.Entry) { t.Error("unexpected entry") })
	}

	// The table is not installed until a set matches.
	testutil.ExpectTableError(t, checkState(), v1alpha1.NotInstalled, "no ipset matches")
	runIPSet(t, "create a hash:ip\nadd a 10.0.0.1\n")
	if err := checkState(); err != nil {
		t.Errorf("existing set: unexpected error: %v", err)
	}
	entries := testutil.ReadAll(t, table, nil)

	// Without privileges, Read and Remove name the missing capability.
	testutil.DropCapabilities(t)
	testutil.ExpectTableError(t, checkState(), v1alpha1.Forbidden, "CAP_NET_ADMIN")
	outcomes := table.Remove(t.Context(), entries)
	testutil.ExpectOutcomes(t, outcomes, dataplane.Failed)
	testutil.ExpectTableError(t, outcomes[0].Err, v1alpha1.Forbidden, "CAP_NET_ADMIN")
}

// TestLargeIPSet checks that a dump of many messages is complete, and that a removal of several batches reports the right
// outcome for each entry, even if some no longer exist.
func TestLargeIPSet(t *testing.T) {
	const total, toDelete = 20000, 1300
	testutil.EnterNetNS(t)
	var setup strings.Builder
	setup.WriteString("create a hash:ip,port maxelem 100000\n")
	for i := range total {
		fmt.Fprintf(&setup, "add a 10.0.%d.%d,tcp:80\n", i/256, i%256)
	}
	runIPSet(t, setup.String())

	// Read returns all members without a filter, and only the matching ones with a filter.
	table := newTestTable("^a$")
	allEntries := testutil.ReadAll(t, table, nil)
	if len(allEntries) != total {
		t.Fatalf("got %d entries, want %d", len(allEntries), total)
	}
	filter := dataplane.NewIPFilter()
	for _, e := range allEntries[:toDelete] {
		filter.Add(e.IP)
	}
	entries := testutil.ReadAll(t, table, filter)
	if len(entries) != toDelete {
		t.Fatalf("got %d entries, want %d", len(entries), toDelete)
	}

	// Another process deletes members at the start, on both sides of a batch boundary, inside a batch and at the end.
	missingIndexes := []int{0, 1, deleteBatchSize - 1, deleteBatchSize, 777, toDelete - 1}
	var deletions strings.Builder
	for _, i := range missingIndexes {
		fmt.Fprintf(&deletions, "del a %s\n", entries[i].Text)
	}
	runIPSet(t, deletions.String())

	// Remove reports those as NotFound, and deletes all others.
	for i, outcome := range table.Remove(t.Context(), entries) {
		want := dataplane.Removed
		if slices.Contains(missingIndexes, i) {
			want = dataplane.NotFound
		}
		if outcome.Result != want {
			t.Errorf("entry %d: %v, want %s", i, outcome, want)
		}
	}
	if remaining := testutil.ReadAll(t, table, nil); len(remaining) != total-toDelete {
		t.Errorf("got %d remaining entries, want %d", len(remaining), total-toDelete)
	}
}

// TestIPSetConcurrentWriter checks that Read never misses a stable entry, and that Remove deletes only the stale one,
// while other entries change.
func TestIPSetConcurrentWriter(t *testing.T) {
	const stableIP, staleIP = "10.1.0.1", "10.2.0.1"
	testutil.EnterNetNS(t)
	runIPSet(t, "create a hash:ip\nadd a "+stableIP+"\n")
	table := newTestTable("^a$")
	stable := testutil.ReadAll(t, table, nil)[0]

	writer, err := dialIPSet() // the socket stays bound to this network namespace
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	// In each round, the writer adds and deletes one of the IPs from 10.1.0.2 to 10.1.0.201.
	stopWriter := testutil.RunInLoop(t, func(round int) error {
		key := slices.Clone(stable.Key)
		key[len(key)-1] = byte(2 + round%200) // the key ends with the last byte of the IP
		if _, err := writer.modifySet(t.Context(), ipsetCmdAdd, "a", [][]byte{key}); err != nil {
			return err
		}
		_, err := writer.modifySet(t.Context(), ipsetCmdDel, "a", [][]byte{key})
		return err
	})
	defer stopWriter()

	deadline := time.Now().Add(2 * time.Second)
	for time.Now().Before(deadline) {
		runIPSet(t, "add a "+staleIP+" -exist\n")
		stale := testutil.ReadAll(t, table, testutil.IPFilter(staleIP))
		testutil.ExpectOutcomes(t, table.Remove(t.Context(), stale), dataplane.Removed)

		got := testutil.ReadAll(t, table, testutil.IPFilter(stableIP, staleIP))
		if len(got) != 1 || got[0].Text != stableIP {
			t.Fatalf("got entries %v, want only %s", testutil.EntryTexts(got), stableIP)
		}
	}
}

// TestLookup checks the presence that Lookup reports for a member after its set has changed in various ways.
func TestLookup(t *testing.T) {
	// Far more members than the initial hash size force the kernel to resize the set.
	var addManyMembers strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&addManyMembers, "add pods 10.1.%d.%d\n", i/250, i%250+1)
	}
	tests := []struct {
		name   string
		change string // ipset commands to run between Read and Lookup
		want   dataplane.Presence
	}{
		{name: "unchanged", change: "", want: dataplane.Present},
		{name: "resized", change: addManyMembers.String(), want: dataplane.Present},
		{name: "flushed", change: "flush pods\n", want: dataplane.Absent},
		// The set still matches 10.0.0.1, but the member itself is gone.
		{name: "covered by a network", change: "del pods 10.0.0.1\nadd pods 10.0.0.0/24\n", want: dataplane.Absent},
		{name: "destroyed", change: "destroy pods\n", want: dataplane.TableDeleted},
		{name: "swapped", change: "create tmp hash:net\nswap tmp pods\n", want: dataplane.TableDeleted},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			testutil.EnterNetNS(t)
			runIPSet(t, "create pods hash:net hashsize 64\nadd pods 10.0.0.1\n")
			entries := testutil.ReadAll(t, newTestTable("pods"), nil)

			runIPSet(t, test.change)
			got, err := new(Table).Lookup(t.Context(), entries) // Lookup needs no configuration
			if err != nil || !slices.Equal(got, []dataplane.Presence{test.want}) {
				t.Errorf("Lookup() = %v, %v, want %s", got, err, test.want)
			}
		})
	}
}
