package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// Kubelet is a kubelet process that runs in the namespaces of a Containerd, and is killed with it.
type Kubelet struct {
	// Manifests is the directory of static pod manifests.
	Manifests string

	containerd                *Containerd
	binary, dir, node, nodeIP string
	kubeconfig                string
	process                   *process
}

// StartKubelet starts a kubelet for the named Node and waits until it is healthy. binary is the kubelet built by
// test/tools/controlplane/program.sh, and dir holds its files. nodeIP must be a non-loopback IP of the node that the
// test can reach.
func (c *Containerd) StartKubelet(binary, kubeconfig, dir, node, nodeIP string) (*Kubelet, error) {
	k := &Kubelet{
		Manifests: filepath.Join(dir, "manifests"), containerd: c, binary: binary, dir: dir, node: node,
		nodeIP: nodeIP, kubeconfig: kubeconfig,
	}
	if err := os.MkdirAll(k.Manifests, 0o700); err != nil {
		return nil, err
	}
	config := map[string]any{
		"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
		"containerRuntimeEndpoint": "unix://" + nodeSocket, "staticPodPath": k.Manifests, "fileCheckFrequency": "1s",
		// A test machine may have swap enabled, and may not allow managing cgroups or iptables.
		"failCgroupV1": false, "cgroupDriver": "cgroupfs", "cgroupsPerQOS": false, "enforceNodeAllocatable": []string{},
		"failSwapOn":             false,
		"makeIPTablesUtilChains": false, "localStorageCapacityIsolation": false,
		// Never evict pods or delete images because the machine's disk is full.
		"imageGCHighThresholdPercent": 100, "evictionHard": map[string]string{"nodefs.available": "0%",
			"imagefs.available": "0%", "nodefs.inodesFree": "0%", "imagefs.inodesFree": "0%"},
		"authentication": map[string]any{"anonymous": map[string]any{"enabled": true},
			"webhook": map[string]any{"enabled": false}},
		"authorization": map[string]any{"mode": "AlwaysAllow"},
		"healthzPort":   10248, "healthzBindAddress": nodeIP, "readOnlyPort": 0,
	}
	b, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "kubelet.json"), b, 0o600); err != nil {
		return nil, err
	}
	return k, k.Start()
}

// Start starts the kubelet again after Stop, and waits until it is healthy.
func (k *Kubelet) Start() error {
	var err error
	k.process, err = startProcess("the kubelet", filepath.Join(k.dir, "kubelet.log"), &syscall.SysProcAttr{},
		"nsenter", "--target", k.containerd.PID(), "--mount", "--net", "--pid", "--",
		k.binary, "--config", filepath.Join(k.dir, "kubelet.json"), "--kubeconfig", k.kubeconfig, "--root-dir",
		filepath.Join(k.dir, "root"),
		"--cert-dir", filepath.Join(k.dir, "pki"), "--hostname-override", k.node, "--node-ip", k.nodeIP)
	if err != nil {
		return err
	}
	return k.process.waitUntilReady(func() bool {
		client := http.Client{Timeout: time.Second}
		response, err := client.Get("http://" + k.nodeIP + ":10248/healthz")
		if err == nil {
			response.Body.Close()
		}
		return err == nil && response.StatusCode == http.StatusOK
	})
}

// Stop terminates the kubelet and waits for it to exit. Its pods keep running.
func (k *Kubelet) Stop() error {
	// k.process is nsenter, which runs the kubelet as its child.
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", k.process.cmd.Process.Pid))
	if err != nil {
		return err
	}
	for _, pid := range strings.Fields(string(children)) {
		if out, err := exec.Command("kill", pid).CombinedOutput(); err != nil {
			return fmt.Errorf("stop the kubelet: %w: %s", err, out)
		}
	}
	<-k.process.exited
	return nil
}
