//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// statefulSet is the manifest of a StatefulSet with one pod, and of a volume for it. Its arguments are the name, the rest of
// the volume's spec, and the image.
const statefulSet = `
apiVersion: v1
kind: PersistentVolume
metadata: {name: %[1]s}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], claimRef: {namespace: default, name: data-%[1]s-0}, %[2]s}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
        {matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}]}]}}}
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: %[3]q, imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
`

// TestWhyRecoversFromPowerFailure runs the commands that why prints, until a StatefulSet's pod runs on another node. The
// machine then returns.
func TestWhyRecoversFromPowerFailure(t *testing.T) {
	c := useCluster(t)
	c.startCSIDriver(t)
	c.Apply(t, "default", fmt.Sprintf(statefulSet, "db", "csi: {driver: "+csiDriver+", volumeHandle: db}", node.Image))
	defer c.kubectl(t, "delete", "--timeout=2m", "statefulset/db", "pvc/data-db-0", "pv/db")
	runsOn := func() string {
		return c.query("pods", "--selector=app=db", "--field-selector=status.phase=Running", "-o=jsonpath={.items[*].spec.nodeName}")
	}
	var dead *machine
	waitFor(t, "the StatefulSet's pod to run", func() error {
		name := runsOn()
		if i := slices.IndexFunc(c.machines, func(m *machine) bool { return m.name() == name }); i >= 0 {
			dead = c.machines[i]
			return nil
		}
		return errors.New("it does not")
	})
	isAttached := func() bool {
		return strings.Contains(c.query("volumeattachments", "-o=jsonpath={.items[*].spec.nodeName}"), dead.name())
	}
	framework.Equal(t, isAttached(), true)
	c.Apply(t, "default", fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: tolerant},
		spec: {nodeName: %s, tolerations: [{operator: Exists}], containers: [{name: main, image: %q, imagePullPolicy: Never}]}}`, dead.name(), node.Image))

	dead.powerOff(t)
	dead.waitForUnknown(t)
	var ran []string
	waitFor(t, "the pod to run elsewhere, and the Node to be empty", func() error {
		command, output := c.nextCommand(t, dead.name())
		isLast := strings.HasPrefix(command, "kubectl delete node ")
		if isLast {
			if isAttached() {
				t.Fatalf("why deletes the Node while a volume is attached:\n%s", output)
			}
			if name := runsOn(); name == "" || name == dead.name() {
				return errors.New("the pod does not run elsewhere")
			}
			command += " --dry-run=server" // the machine is not gone for good
		}
		if command != "" {
			ran = append(ran, runPrinted(t, command))
		}
		if !isLast {
			return errors.New(output)
		}
		return nil
	})
	framework.Equal(t, ran, []string{"taint node", "delete pod", "delete node"})

	dead.start(t)
	dead.waitForReady(t)
	command, _ := c.nextCommand(t, dead.name())
	framework.Equal(t, runPrinted(t, command), "taint node")
	if taints := c.query("node", dead.name(), "-o=jsonpath={.spec.taints}"); strings.Contains(taints, "out-of-service") {
		t.Errorf("the Node still has the taints %s", taints)
	}
}

// TestWhyCleansUpAfterDeletedNode runs the other commands that why can print.
func TestWhyCleansUpAfterDeletedNode(t *testing.T) {
	c := useCluster(t)
	c.Apply(t, "default", fmt.Sprintf(statefulSet, "log", `local: {path: /log},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [lost]}]}]}}`, node.Image)+`
---
apiVersion: v1
kind: Pod
metadata: {name: held, finalizers: [example.com/first, example.com/second]}
spec: {nodeName: lost, containers: [{name: main, image: none}]}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: disk}
spec: {attacher: `+csiDriver+`, nodeName: lost, source: {persistentVolumeName: disk}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: unbound, annotations: {volume.kubernetes.io/selected-node: lost}}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
`)
	defer c.kubectl(t, "delete", "--timeout=2m", "--ignore-not-found", "statefulset/log", "pvc/data-log-0", "pvc/unbound")
	c.kubectl(t, "delete", "pod", "held", "--force", "--wait=false") // as the pod garbage collector does after a minute
	c.kubectl(t, "wait", "pv/log", "--for=jsonpath={.status.phase}=Bound", "--timeout=2m")
	claimUID := func() string { return c.query("pvc", "data-log-0", "-o=jsonpath={.metadata.uid}") }
	oldClaim := claimUID()

	var ran []string
	waitFor(t, "why to have no step left", func() error {
		command, output := c.nextCommand(t, "lost")
		if command != "" {
			ran = append(ran, runPrinted(t, command))
		}
		if strings.Contains(output, "Next step") {
			return errors.New(output)
		}
		return nil
	})
	framework.Equal(t, ran, []string{"patch pod", "patch pod", "delete volumeattachment", "delete pvc", "annotate pvc", "delete pv"})
	waitFor(t, "the StatefulSet to create a new claim", func() error {
		if uid := claimUID(); uid == "" || uid == oldClaim {
			return errors.New("it has not")
		}
		return nil
	})
}

// TestWhyRemovesGuessesByHand runs the commands for names that no generated target can remove.
func TestWhyRemovesGuessesByHand(t *testing.T) {
	c := useCluster(t)
	crd := apiserver.CRD{Group: "manual.example.com"}
	c.Install(t, crd.YAML())
	defer c.Uninstall(t, crd.GVR())
	live := c.machines[0].name()
	c.Apply(t, "default", strings.NewReplacer("TYPE", "apiVersion: manual.example.com/v1, kind: Widget", "LIVE", live).Replace(`
{TYPE, metadata: {name: pool}, status: {nodes: [LIVE, gone-1]}}
---
{TYPE, metadata: {name: task}, spec: {nodeName: gone-2}}
---
{TYPE, metadata: {name: held, finalizers: [example.com/on-gone-3]}}
---
{TYPE, metadata: {name: done}, spec: {nodeName: gone-2}, status: {phase: Succeeded, nodes: [LIVE, gone-1]}}
---
{TYPE, metadata: {name: running}, spec: {nodeName: LIVE}}
`))
	c.kubectl(t, "delete", "widgets.manual.example.com/held", "--wait=false")

	t.Setenv("KUBE_EDITOR", "sed -i /gone-/d")
	for _, name := range []string{"gone-1", "gone-2", "gone-3"} {
		command, _ := c.nextCommand(t, name)
		runPrinted(t, command)
	}
	framework.Equal(t, c.query("widgets.manual.example.com", "-o=jsonpath={range .items[*]}{.metadata.name}{.status.nodes} {end}"),
		fmt.Sprintf(`done[%[1]q,"gone-1"] pool[%[1]q] running `, live))
}

// query returns the output of kubectl get, or "" if that fails.
func (c *cluster) query(args ...string) string {
	out, _ := c.kubectlCommand(append([]string{"get"}, args...)...).Output()
	return string(out)
}

// nextCommand runs why, and returns the kubectl command in its output, if there is one.
func (c *cluster) nextCommand(t testing.TB, name string) (command, output string) {
	t.Helper()
	output = runCommand(t, exec.Command("unstale", "why", name, "--kubeconfig", c.Kubeconfig))
	commands := regexp.MustCompile(`(?m)^ *kubectl .*`).FindAllString(output, -1)
	if len(commands) > 1 || strings.Contains(output, "--force") || strings.Contains(output, "--grace-period") {
		t.Fatalf("want at most one command, and no force:\n%s", output)
	}
	return strings.TrimSpace(strings.Join(commands, "")), output
}

// runPrinted pastes a kubectl command into a shell, and returns its verb and resource.
func runPrinted(t testing.TB, command string) string {
	t.Helper()
	if command == "" {
		t.Fatal("why printed no command")
	}
	logStep("$ %s", command)
	runCommand(t, exec.Command("sh", "-c", command))
	return strings.Join(strings.Fields(command)[1:3], " ")
}
