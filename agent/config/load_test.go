package config

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/test/framework"
)

// header begins the configurations of the tests.
const header = "apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\n"

// mustParse parses a configuration without its header.
func mustParse(t *testing.T, text string) *Config {
	t.Helper()
	c, err := Parse([]byte(header + text))
	if err != nil {
		t.Fatalf("%s\nis not valid:\n%v", text, err)
	}
	return c
}

// TestErrorMessages holds what operators read about each wrong file: testdata/errors/x.yaml has testdata/errors/x.txt
// beside it. go test ./agent -update writes those.
func TestErrorMessages(t *testing.T) {
	files, err := filepath.Glob("testdata/errors/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no files: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			data, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			c, err := Parse(data)
			if err == nil || c != nil {
				t.Fatalf("got a configuration %v and the error %v, want an error only", c, err)
			}
			framework.AssertGolden(t, strings.TrimSuffix(file, ".yaml")+".txt", err.Error()+"\n")
		})
	}
}

// TestExample holds the format as it is documented: all of it is understood, and valid.
func TestExample(t *testing.T) {
	data := []byte(framework.ReadFile(t, "testdata/example.yaml"))
	if _, err := Parse(data); err != nil {
		t.Fatalf("the example is not valid:\n%v", err)
	}
}

// TestExampleIsComplete finds fields that were added to the types and not to the documented example.
func TestExampleIsComplete(t *testing.T) {
	var c Config
	d := newDecoder()
	d.decode([]byte(framework.ReadFile(t, "testdata/example.yaml")), &c)
	inExample := map[string]bool{
		// What the example shows in comments, because only one of its kind can be given.
		"entries.livenessSource.pods": true, "objects.livenessSource.pods": true,
		"objects.nodeName.name": true, "objects.nodeName.field": true,
		"nodeRecovery.infrastructure.match.annotation": true,
		// A kernel target without a mode of its own is in the example too.
		"kernel.bpfMaps.mode": true,
	}
	positions := regexp.MustCompile(`\[\d+\]`)
	for at := range d.lines {
		inExample[positions.ReplaceAllString(string(at), "")] = true
	}
	var visit func(location, reflect.Type)
	visit = func(at location, kind reflect.Type) {
		switch kind.Kind() {
		case reflect.Pointer, reflect.Slice:
			visit(at, kind.Elem())
		case reflect.Struct:
			for i, name := range fieldNames(kind) {
				inner := at.field(name)
				if !inExample[string(inner)] {
					t.Errorf("%s is not in the example", inner)
				}
				if !strings.HasSuffix(string(inner), "livenessSource.pods") { // shown at report.pods
					visit(inner, kind.Field(i).Type)
				}
			}
		}
	}
	visit("", reflect.TypeFor[Config]())
}

func TestDefaults(t *testing.T) {
	c, err := Parse([]byte(header))
	if err != nil {
		t.Fatal(err)
	}
	want := &Config{
		APIVersion:    "unstale.dev/v1alpha1",
		Kind:          "AgentConfiguration",
		SweepInterval: Duration(5 * time.Minute),
		GracePeriod:   Duration(time.Minute),
		MaxStale:      50,
		MaxRemovals:   50,
		ActiveAgents:  5,
		Report:        Report{Name: "unstale"},
		Gossip:        Gossip{Port: 7947}, // 7946 is Docker Swarm's (metallb#581)
		HTTP:          HTTP{DebugAddress: "127.0.0.1:9810", MetricsAddress: "127.0.0.1:9811"},
	}
	framework.Equal(t, c, want)
}

func TestTargetDefaults(t *testing.T) {
	c := mustParse(t, `
entries:
- name: with-node
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
- name: with-pods
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
  livenessSource: {pods: {labelSelector: app=x}}
- name: explicit
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
  livenessSource: {node: , pods: {labelSelector: app=x}}
  clearOnStop: true
objects:
- name: objects
  resource: {version: v1, resource: things}
  nodeName: {name: {}}
`)
	things := Resource{Version: "v1", Resource: "things"}
	paths := []EntryPath{{Path: "status.nodes"}}
	withNode := LivenessSource{Node: &struct{}{}}
	withPods := LivenessSource{Pods: &PodSelector{LabelSelector: "app=x"}}
	framework.Equal(t, c.Entries, []EntryTarget{
		{Name: "with-node", Resource: things, Paths: paths, LivenessSource: withNode, Mode: "Enforce"},
		{Name: "with-pods", Resource: things, Paths: paths, LivenessSource: withPods, Mode: "Enforce"},
		{Name: "explicit", Resource: things, Paths: paths, LivenessSource: withPods, ClearOnStop: true, Mode: "Enforce"},
	})
	framework.Equal(t, c.Objects, []ObjectTarget{
		{Name: "objects", Resource: things, NodeName: NodeName{Name: &struct{}{}}, LivenessSource: withNode,
			DeletesPerSecond: 20, Mode: "Enforce"},
	})
}

func TestKernelDefaults(t *testing.T) {
	c := mustParse(t, `
kernel:
  ipsets: [{name: a, namePattern: x, types: ["hash:ip"], scope: Node}]
  bpfMaps: [{name: b, pinPath: /x, ipFields: [{size: 4}], scope: Node}]
`)
	framework.Equal(t, c.Kernel, &Kernel{
		Mode:             "Report",
		GracePeriod:      Duration(10 * time.Second),
		StateDir:         "/var/lib/unstale",
		PodIPAnnotations: []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"},
		MaxRemovals:      64,
		IPSets: []IPSet{{Name: "a", NamePattern: "x", Types: []string{"hash:ip"}, Scope: "Node",
			OnSandboxLoss: "Report"}},
		BPFMaps: []BPFMap{{Name: "b", PinPath: "/x", IPFields: []IPField{{Size: 4, Role: "Owner"}},
			Scope: "Node", OnSandboxLoss: "Report"}},
		Conntrack: Conntrack{Enabled: true},
		Neighbors: Neighbors{Enabled: true},
		HNS:       HNS{Enabled: true, ACLPrefix: "azure-acl-"},
	})
}

func TestRecoveryDefaults(t *testing.T) {
	c := mustParse(t, "nodeRecovery: {}")
	framework.Equal(t, c.NodeRecovery, &NodeRecovery{
		Taint: Taint{Confirm: "Infrastructure", NodeSelector: map[string]string{"unstale.dev/removable": "true"}},
		Prune: Prune{Label: "unstale.dev/removable", MinReadyEtcdMembers: 3, MaxUnhealthy: 40,
			Interval: Duration(time.Minute)},
	})
}

// TestEveryNodeIsNotTheDefaultSelector: {} widens what may be tainted, so it must not be taken for "absent", nor
// the other way round.
func TestEveryNodeIsNotTheDefaultSelector(t *testing.T) {
	every := mustParse(t, "nodeRecovery: {taint: {nodeSelector: {}}}")
	if selector := every.NodeRecovery.Taint.NodeSelector; selector == nil || len(selector) != 0 {
		t.Errorf("an empty nodeSelector became %v", selector)
	}
	labelled := mustParse(t, "nodeRecovery: {prune: {label: example.com/gone}}")
	framework.Equal(t, labelled.NodeRecovery.Taint.NodeSelector, map[string]string{"example.com/gone": "true"})
	if every.Hash() == mustParse(t, "nodeRecovery: {}").Hash() {
		t.Error("the hash does not tell an empty nodeSelector from an absent one")
	}
}

func TestNullIsTheDefault(t *testing.T) {
	c := mustParse(t, "mode:\ngracePeriod: ~\npresets: null\nreport: null\ngossip: {port: null, service: null}\nkernel: "+
		"null\nentries:\n")
	want := mustParse(t, "")
	framework.Equal(t, c, want)
}

func TestJSONIsAccepted(t *testing.T) {
	data := "{\n\t\"apiVersion\": \"unstale.dev/v1alpha1\",\n\t\"kind\": \"AgentConfiguration\",\n\t\"gracePeriod\": " +
		"\"90s\", \"presets\": [\"nfd\"]\n}\n"
	c, err := Parse([]byte(data))
	if err != nil {
		t.Fatal(err)
	}
	if c.GracePeriod != Duration(90*time.Second) || len(c.Entries) != 1 {
		t.Errorf("got the grace %s and %d targets, want 90s and 1", c.GracePeriod, len(c.Entries))
	}
}

// TestEffectiveConfigurationIsAConfiguration: what an agent shows as its configuration can be used as a file.
func TestEffectiveConfigurationIsAConfiguration(t *testing.T) {
	for _, text := range []string{framework.ReadFile(t, "testdata/example.yaml"), header + "presets: [nri-plugins, nfd]",
		header + "nodeRecovery: {taint: {nodeSelector: {}}}"} {
		c, err := Parse([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		asJSON, err := json.Marshal(c)
		if err != nil {
			t.Fatal(err)
		}
		again, err := Parse(asJSON)
		if err != nil {
			t.Fatalf("%s\nis not valid:\n%v", asJSON, err)
		}
		if again.Hash() != c.Hash() {
			t.Errorf("came back as another configuration: %s", asJSON)
		}
	}
}

func TestHash(t *testing.T) {
	base := mustParse(t, "").Hash().String()
	if len(base) != 12 || strings.Trim(base, "0123456789abcdef") != "" {
		t.Errorf("%q is not 12 hex digits", base)
	}
	for _, same := range []string{"# a comment", "gracePeriod: 1m", "gracePeriod: 60s\nmaxRemovals: 50",
		"presets: []\nentries: []"} {
		if hash := mustParse(t, same).Hash().String(); hash != base {
			t.Errorf("%q means the default, but its hash differs", same)
		}
	}
	for _, other := range []string{"gracePeriod: 61s", "mode: Report", "mode: Enforce", "presets: [nfd]"} {
		if hash := mustParse(t, other).Hash().String(); hash == base {
			t.Errorf("%q does not change the hash", other)
		}
	}
}

func TestLoad(t *testing.T) {
	file := filepath.Join(t.TempDir(), "config.yaml")
	writeFile(t, file, header+"gracePeriod: 30s\n")
	c, err := Load(file)
	if err != nil {
		t.Fatal(err)
	}
	if c.GracePeriod != Duration(30*time.Second) {
		t.Errorf("got the grace %s, want 30s", c.GracePeriod)
	}
}

func writeFile(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestLoadErrors(t *testing.T) {
	dir := t.TempDir()
	missing, invalid, tooLarge, largest := filepath.Join(dir, "missing"), filepath.Join(dir, "invalid"),
		filepath.Join(dir, "large"), filepath.Join(dir, "largest")
	writeFile(t, invalid, header+"gracePeriod: 0s\n")
	filler := func(size int) string { return header + "#" + strings.Repeat("x", size-len(header)-1) }
	writeFile(t, tooLarge, filler(maxFileSize+1))
	writeFile(t, largest, filler(maxFileSize))
	for _, test := range []struct {
		file string
		want []string
	}{
		{missing, []string{"read the configuration file", missing, "check the path"}},
		{dir, []string{"read the configuration file", dir, "is a directory; name the file in it"}},
		{tooLarge, []string{"read the configuration file", tooLarge, "more than 1048576 bytes"}},
		{invalid, []string{"the configuration file " + invalid + " is not valid:\n",
			"gracePeriod: must be from 1s to 1h, got 0s (line 3)"}},
	} {
		c, err := Load(test.file)
		if err == nil || c != nil {
			t.Errorf("%s: got a configuration and the error %v, want an error only", test.file, err)
			continue
		}
		for _, want := range test.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("got the error %q, want %q in it", err, want)
			}
		}
	}
	if _, err := Load(missing); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want it to wrap fs.ErrNotExist", err)
	}
	var errs Errors
	if _, err := Load(invalid); !errors.As(err, &errs) {
		t.Errorf("got %v, want it to wrap Errors", err)
	}
	if _, err := Load(largest); err != nil {
		t.Errorf("a file of the largest size: %v", err)
	}
}

func TestDurationIsWrittenShort(t *testing.T) {
	for text, want := range map[string]string{"300s": "5m", "3600s": "1h", "90s": "1m30s", "1h30m": "1h30m",
		"10s": "10s", "0s": "0s", "1h10s": "1h0m10s", "10m": "10m", "500ms": "500ms"} {
		var d Duration
		if err := d.UnmarshalText([]byte(text)); err != nil {
			t.Fatal(err)
		}
		if d.String() != want {
			t.Errorf("%s is written %s, want %s", text, d, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, pattern := range []string{"testdata/*.yaml", "testdata/*/*.yaml", "presets/*.yaml"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			f.Fatalf("no files %s: %v", pattern, err)
		}
		for _, file := range files {
			data, err := os.ReadFile(file)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(data)
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Parse(data)
		if err != nil {
			checkErrors(t, c, err)
			return
		}
		again, err := Parse(data)
		if err != nil || again.Hash() != c.Hash() {
			t.Errorf("read twice, it is not the same: %v", err)
		}
		for _, target := range c.StatusTargets() {
			if target.Name == "" || len(target.Paths) == 0 && target.Objects == nil {
				t.Errorf("a target that is not complete: %+v", target)
			}
		}
	})
}

func checkErrors(t *testing.T, c *Config, err error) {
	t.Helper()
	var errs Errors
	if c != nil || !errors.As(err, &errs) || len(errs) == 0 {
		t.Fatalf("got the configuration %v and the error %v", c, err)
	}
	for _, e := range errs {
		if e.Message == "" || e.Path != "" && e.Line == 0 {
			t.Errorf("an error without a message or a line: %+v", e)
		}
		if strings.Contains(e.Path, "\n") {
			t.Errorf("a path over several lines: %q", e.Path)
		}
	}
}
