//go:build linux && kernel

package conntrack_test

import (
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// BenchmarkAccounting measures what nf_conntrack_acct=1 adds to the time of a small UDP packet. The packet passes from a client
// through a node's DNAT to a backend, all within the sender's system call. The difference is far below the noise between two runs,
// so each iteration sends a batch with counters and one without, and the results are medians.
func BenchmarkAccounting(b *testing.B) {
	const flows, packets = 16, 256 // in each batch
	client, backends := enterNode(b)
	testutil.NoError(b, backends.Do(func() error {
		sink, err := net.ListenPacket("udp4", ":80")
		if err == nil {
			b.Cleanup(func() { sink.Close() })
		}
		return err
	}))

	// The setting at a flow's first packet decides whether it has counters.
	var conns [2][]net.Conn
	packet := make([]byte, 64)
	for i := range 2 * flows {
		setting := i % 2
		testutil.NoError(b, os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_acct", []byte(strconv.Itoa(setting)), 0))
		testutil.NoError(b, client.Do(func() error {
			conn, err := net.Dial("udp4", "10.96.0.80:80")
			if err != nil {
				return err
			}
			b.Cleanup(func() { conn.Close() })
			conns[setting] = append(conns[setting], conn)
			_, err = conn.Write(packet)
			return err
		}))
	}

	var without, added []float64
	for b.Loop() {
		var nanoseconds [2]float64
		for i := range 2 {
			setting := (i + len(added)) % 2 // take turns in going first
			start := time.Now()
			for n := range packets {
				if _, err := conns[setting][n%flows].Write(packet); err != nil {
					b.Fatal(err)
				}
			}
			nanoseconds[setting] = float64(time.Since(start)) / packets
		}
		without, added = append(without, nanoseconds[0]), append(added, nanoseconds[1]-nanoseconds[0])
	}

	table := testutil.Run(b, "", "conntrack", "-L", "-p", "udp")
	if strings.Count(table, "\n") != 2*flows || strings.Count(table, "packets=") != 2*flows { // one for each direction
		b.Fatalf("want %d flows with counters and as many without, got:\n%s", flows, table)
	}
	slices.Sort(without)
	slices.Sort(added)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(without[len(without)/2], "ns/packet")
	b.ReportMetric(added[len(added)/2], "added-ns/packet")
}
