// Command record captures what a real kubelet and containerd report about pods during sandbox crashes, network failures
// and deletions. TestKubeletRecordings in agent/kernel replays the recordings.
//
// Usage:
//
//	record [-o DIRECTORY] [-kubelet BINARY] [SCENARIO...]
//
// By default it records all scenarios. It requires root and an empty network namespace:
//
//	unshare -n go run ./test/tools/record
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

const (
	nodeName = "node-1"
	nodeIP   = "172.31.0.1"
)

func main() {
	outputDir := flag.String("o", "agent/kernel/testdata/kubelet", "`directory` for the recordings")
	kubelet := flag.String("kubelet", "", "`path` of the kubelet (default: build it with test/tools/controlplane/program.sh)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *outputDir, *kubelet, flag.Args())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "record:", err)
		os.Exit(1)
	}
}

// run starts a single-node cluster, and writes a recording of each named scenario to outputDir. An empty names list
// selects all scenarios. kubelet is the path of the kubelet binary. If that path is empty, run builds a kubelet.
func run(ctx context.Context, outputDir, kubelet string, names []string) (err error) {
	if kubelet == "" {
		kubelet, err = buildKubelet(ctx)
		if err != nil {
			return err
		}
	}
	if err := setUpNetwork(ctx); err != nil {
		return err
	}

	// No controller manager runs, so namespaces get no default ServiceAccount.
	server, err := apiserver.Launch("--disable-admission-plugins=ServiceAccount")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()

	dir, err := os.MkdirTemp("", "record")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	// HostNetwork keeps the node in this network namespace, so that the kubelet can reach the API server over loopback.
	containerd, err := node.StartContainerd(dir, node.Options{IPv4: "10.88.0.0/24", IPv6: "fd00:88::/64", HostNetwork: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, containerd.Close()) }()
	runningKubelet, err := containerd.StartKubelet(kubelet, server.Kubeconfig, filepath.Join(dir, "kubelet"), nodeName, nodeIP)
	if err != nil {
		return err
	}

	client, err := dynamic.NewForConfig(server.Config())
	if err != nil {
		return err
	}
	criClient, err := cri.New(containerd.Socket)
	if err != nil {
		return err
	}
	defer criClient.Close()

	for _, s := range scenarios {
		if len(names) > 0 && !slices.Contains(names, s.name) {
			continue
		}
		fmt.Println("scenario", s.name)
		r := &recorder{client: client, containerd: containerd, kubelet: runningKubelet, cri: criClient, namespace: s.name}
		if err := r.recordScenario(ctx, s, filepath.Join(outputDir, s.name+".jsonl")); err != nil {
			return fmt.Errorf("scenario %s: %w", s.name, err)
		}
	}
	return nil
}

// buildKubelet builds a kubelet, and returns the path of the binary.
func buildKubelet(ctx context.Context) (string, error) {
	build := exec.CommandContext(ctx, "test/tools/controlplane/program.sh", "kubelet")
	build.Stderr = os.Stderr
	out, err := build.Output()
	if err != nil {
		return "", fmt.Errorf("build a kubelet: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// setUpNetwork brings up the loopback interface of the empty network namespace, and adds a bridge with the node's IP.
func setUpNetwork(ctx context.Context) error {
	for _, command := range []string{
		"ip link set lo up",
		"ip link add pods0 type bridge",
		"ip address add " + nodeIP + "/24 dev pods0",
		"ip link set pods0 up",
	} {
		if out, err := exec.CommandContext(ctx, "sh", "-c", command).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s; run record as root with unshare -n", command, err, out)
		}
	}
	return nil
}
