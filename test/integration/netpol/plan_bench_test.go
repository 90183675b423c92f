//go:build linux && kernel

package netpol

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// BenchmarkPlan runs the binary $UNSTALE on a node with 120,000 connections to one pod, half of them forwarded. It does so while
// the pod runs, and after its deletion.
func BenchmarkPlan(b *testing.B) {
	const connections, goalMiB, podIP = 120_000, 64, "10.1.1.7"
	api := apiserver.Shared(b)
	ns, err := framework.NewNetNS()
	must(b, err)
	defer ns.Close()
	must(b, ns.Forward(api.Config().Host))
	must(b, ns.Do(func() error { return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1"), 0) }))

	var flows strings.Builder
	for i := range connections {
		client, port := fmt.Sprintf("10.2.%d.%d", i%2000/250, i%250+1), 1024+i/2000
		fmt.Fprintf(&flows, "-I -p tcp -s %s --sport %d -d %s --dport 443 -r %s --reply-port-src 443 -q %[1]s --reply-port-dst %[2]d --state ESTABLISHED -t 3600\n",
			client, port, []string{podIP, "10.96.0.1"}[i%2], podIP)
	}
	load := exec.Command("conntrack", "-R", "-")
	load.Stdin = strings.NewReader(flows.String())
	must(b, ns.Do(load.Run))

	api.CreateNode(b, "busy", nil)
	namespace, dir := api.Namespace(b), b.TempDir()
	pod := podip.PodRef{Namespace: namespace, Name: "ingress", UID: string(api.CreatePod(b, namespace, "ingress", "busy", nil).GetUID())}
	api.PatchStatus(b, apiserver.Pods, namespace, pod.Name, `{"status": {"phase": "Running", "podIPs": [{"ip": "`+podIP+`"}]}}`)
	bootID, err := dataplane.BootID()
	must(b, err)
	record := podip.PodRecord{PodRef: pod, IPs: map[netip.Addr]time.Time{netip.MustParseAddr(podIP): time.Now()}}
	must(b, journal.Dir(dir).Save(podip.Checkpoint{BootID: bootID, Pods: []podip.PodRecord{record}}))
	config := filepath.Join(dir, "config.yaml")
	must(b, os.WriteFile(config, fmt.Appendf(nil, configTemplate, "", "", "kernel: {stateDir: "+dir+"}"), 0o600))

	run := func(name, wantOutput string, command ...string) {
		b.Run(name, func(b *testing.B) {
			var peakMiB float64
			for b.Loop() {
				var out strings.Builder
				cmd := exec.Command(command[0], command[1:]...)
				cmd.Stdout, cmd.Stderr = &out, &out
				must(b, ns.Do(cmd.Start))
				peakMiB = max(peakMiB, watchPeakMiB(cmd.Process.Pid))
				if err := cmd.Wait(); err != nil || !strings.Contains(out.String(), wantOutput) {
					b.Fatalf("got the error %v and this output, want %q:\n%.2000s", err, wantOutput, &out)
				}
			}
			b.ReportMetric(peakMiB, "peak-MiB")
			if peakMiB >= goalMiB {
				b.Errorf("the peak memory is %.0f MiB, want less than %d", peakMiB, goalMiB)
			}
		})
	}
	plan := []string{os.Getenv("UNSTALE"), "kernel", "plan", "--config", config, "--node", "busy", "--kubeconfig", api.Kubeconfig}
	run("conntrack-L", fmt.Sprint(connections, " flow entries"), "conntrack", "-L")
	run("running", fmt.Sprint(connections/2), append(plan, "--exit-code")...)
	api.Delete(b, apiserver.Pods, namespace, pod.Name)
	run("deleted", fmt.Sprint("Stale: ", connections), plan...)
}

// watchPeakMiB returns the peak resident memory of a process when it exits. Its rusage would include the parent's memory.
func watchPeakMiB(pid int) float64 {
	for peakKiB := 0.0; ; time.Sleep(time.Millisecond) {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, value, running := strings.Cut(string(status), "VmHWM:")
		if !running {
			return peakKiB / 1024
		}
		fmt.Sscan(value, &peakKiB)
	}
}
