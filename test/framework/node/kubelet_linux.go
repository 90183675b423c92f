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

// healthzPort is the port of the kubelet's health endpoint.
const healthzPort = 10248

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
		Manifests:  filepath.Join(dir, "manifests"),
		containerd: c,
		binary:     binary,
		dir:        dir,
		node:       node,
		nodeIP:     nodeIP,
		kubeconfig: kubeconfig,
	}
	if err := os.MkdirAll(k.Manifests, 0o700); err != nil {
		return nil, err
	}
	if err := k.writeConfig(); err != nil {
		return nil, err
	}
	return k, k.Start()
}

func (k *Kubelet) configFile() string { return filepath.Join(k.dir, "kubelet.json") }

// writeConfig writes a KubeletConfiguration that demands as little as possible of the machine that runs the tests.
func (k *Kubelet) writeConfig() error {
	config := map[string]any{
		"apiVersion":               "kubelet.config.k8s.io/v1beta1",
		"kind":                     "KubeletConfiguration",
		"containerRuntimeEndpoint": "unix://" + nodeSocket,
		"staticPodPath":            k.Manifests,
		"fileCheckFrequency":       "1s",

		// A test machine may have swap enabled, and may not allow managing cgroups or iptables.
		"failCgroupV1":                  false,
		"cgroupDriver":                  "cgroupfs",
		"cgroupsPerQOS":                 false,
		"enforceNodeAllocatable":        []string{},
		"failSwapOn":                    false,
		"makeIPTablesUtilChains":        false,
		"localStorageCapacityIsolation": false,

		// Never evict pods or delete images because the machine's disk is full.
		"imageGCHighThresholdPercent": 100,
		"evictionHard": map[string]string{
			"nodefs.available":   "0%",
			"imagefs.available":  "0%",
			"nodefs.inodesFree":  "0%",
			"imagefs.inodesFree": "0%",
		},

		// Serve the kubelet API without credentials.
		"authentication": map[string]any{
			"anonymous": map[string]any{"enabled": true},
			"webhook":   map[string]any{"enabled": false},
		},
		"authorization": map[string]any{"mode": "AlwaysAllow"},

		"healthzPort":        healthzPort,
		"healthzBindAddress": k.nodeIP,
		"readOnlyPort":       0,
	}
	data, err := json.Marshal(config)
	if err != nil {
		return err
	}
	return os.WriteFile(k.configFile(), data, 0o600)
}

// Start runs the kubelet in containerd's namespaces, and waits until it is healthy. StartKubelet calls it, so tests only
// need it after Stop.
func (k *Kubelet) Start() error {
	command := []string{
		"nsenter", "--target", k.containerd.PID(), "--mount", "--net", "--pid", "--",
		k.binary,
		"--config", k.configFile(),
		"--kubeconfig", k.kubeconfig,
		"--root-dir", filepath.Join(k.dir, "root"),
		"--cert-dir", filepath.Join(k.dir, "pki"),
		"--hostname-override", k.node,
		"--node-ip", k.nodeIP,
	}
	logFile := filepath.Join(k.dir, "kubelet.log")

	var err error
	k.process, err = startProcess("the kubelet", logFile, &syscall.SysProcAttr{}, command...)
	if err != nil {
		return err
	}
	return k.process.waitUntilReady(k.isHealthy)
}

// isHealthy reports whether the kubelet's health endpoint responds with 200 OK within a second.
func (k *Kubelet) isHealthy() bool {
	client := http.Client{Timeout: time.Second}
	response, err := client.Get(fmt.Sprintf("http://%s:%d/healthz", k.nodeIP, healthzPort))
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// Stop terminates the kubelet and waits for it to exit. Its pods keep running.
func (k *Kubelet) Stop() error {
	// k.process is nsenter, which runs the kubelet as its child and exits when the kubelet does.
	nsenterPID := k.process.cmd.Process.Pid
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", nsenterPID, nsenterPID))
	if err != nil {
		return err
	}
	for pid := range strings.FieldsSeq(string(children)) {
		if out, err := exec.Command("kill", pid).CombinedOutput(); err != nil {
			return fmt.Errorf("stop the kubelet: %w: %s", err, out)
		}
	}
	<-k.process.exited
	return nil
}
