package config

import (
	"reflect"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/test/framework"
)

func TestTopLevelDefaults(t *testing.T) {
	framework.Equal(t, mustParse(t, ""), &Config{
		APIVersion:    "unstale.dev/v1alpha1",
		Kind:          "AgentConfiguration",
		presetTargets: map[string][]string{},
		SweepInterval: duration.Duration{Duration: 5 * time.Minute},
		GracePeriod:   duration.Duration{Duration: time.Minute},
		MaxStale:      50,
		MaxRemovals:   50,
		Report:        SweepReportReference{Name: "unstale"},
		Gossip:        Gossip{Port: 7947},
		HTTP:          HTTP{DebugAddress: "127.0.0.1:7950", MetricsAddress: "127.0.0.1:7951"},
	})
}

// TestKernelDefaults verifies the defaults of the kernel section, including those within its ipsets and BPF maps.
func TestKernelDefaults(t *testing.T) {
	cfg := mustParse(t, `
kernel:
  ipsets: [{name: a, namePattern: x, types: ["hash:ip"], writer: PerSandbox, scope: Node}]
  bpfMaps: [{name: b, pinPath: /x, ipFields: [{size: 4}], writer: PerSandbox, scope: Node}]
`)
	framework.Equal(t, cfg.Kernel, &Kernel{
		GracePeriod:      duration.Duration{Duration: 10 * time.Second},
		StateDir:         "/var/lib/unstale",
		PodIPAnnotations: []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"},
		IPSets: []IPSet{{
			KernelTarget: KernelTarget{Name: "a", Writer: "PerSandbox", Scope: "Node"},
			Selector:     ipset.Selector{NamePattern: "x", Types: []string{"hash:ip"}},
		}},
		BPFMaps: []BPFMap{{
			KernelTarget: KernelTarget{Name: "b", Writer: "PerSandbox", Scope: "Node"},
			Table:        bpfmap.Table{PinPath: "/x", Layout: bpfmap.Layout{IPFields: []bpfmap.IPField{{Size: 4}}}},
		}},
		Conntrack: Conntrack{Enabled: true},
		HNS:       HNS{Enabled: true, ACLPrefix: "azure-acl-"},
	})
}

func TestNodeRecoveryDefaults(t *testing.T) {
	framework.Equal(t, mustParse(t, "nodeRecovery: {}").NodeRecovery, &NodeRecovery{
		Confirm:      "Infrastructure",
		Label:        "unstale.dev/removable",
		MaxUnhealthy: 40,
		Taint:        TaintPolicy{NodeSelector: map[string]string{"unstale.dev/removable": "true"}},
		Prune:        PrunePolicy{MinReadyEtcdMembers: 3},
	})
}

// TestNodeSelectorDefault checks that only an explicit {} allows tainting every Node. An omitted or null selector
// requires the opt-in label, and a null value within a selector is an empty label value.
func TestNodeSelectorDefault(t *testing.T) {
	for body, want := range map[string]map[string]string{
		"nodeRecovery: {taint: {nodeSelector: {}}}":        {},
		"nodeRecovery: {taint: {nodeSelector: null}}":      {RemovableLabel: "true"},
		"nodeRecovery: {taint: {nodeSelector: {a: null}}}": {"a": ""},
		"nodeRecovery: {label: example.com/opt-in}":        {"example.com/opt-in": "true"},
	} {
		got := mustParse(t, body).NodeRecovery.Taint.NodeSelector
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: nodeSelector = %#v, want %#v", body, got, want)
		}
	}

	// The two select different Nodes, so the JSON must tell them apart.
	emptySelector := mustParse(t, "nodeRecovery: {taint: {nodeSelector: {}}}")
	defaultSelector := mustParse(t, "nodeRecovery: {}")
	if encode(t, emptySelector) == encode(t, defaultSelector) {
		t.Error("an empty nodeSelector has the same JSON as the default")
	}
}

// TestNullEqualsOmittedField verifies that a null field, in any YAML spelling, gets the same default as an omitted one.
func TestNullEqualsOmittedField(t *testing.T) {
	for _, test := range []struct{ withNulls, omitted string }{
		{withNulls: "enforce:\npaused:\nmaxRemovals: ~\nmaxStale: null\npresets: null\nentries:", omitted: ""},
		{withNulls: "report: null\ngossip: {port: null, service: null}", omitted: ""},
		{withNulls: "kernel: null\nnodeRecovery: null", omitted: ""},
		{withNulls: "kernel: {podIPAnnotations: null, hns: {aclPrefix: null}}", omitted: "kernel: {}"},
		{withNulls: "nodeRecovery: {taint: {after: null}, prune: {minReadyEtcdMembers: null}}", omitted: "nodeRecovery: {}"},
		{withNulls: minimalEntryTarget + "  trusted:\n  gracePeriod:", omitted: minimalEntryTarget},
	} {
		framework.Equal(t, mustParse(t, test.withNulls), mustParse(t, test.omitted))
	}
}

// TestInvalidZeroValueIsNotDefaulted sets fields to a zero value that is out of range. Parse must report an error at
// the field's path, instead of applying the default.
func TestInvalidZeroValueIsNotDefaulted(t *testing.T) {
	for _, test := range []struct{ body, path string }{
		{body: "maxRemovals: 0", path: "maxRemovals"},
		{body: "gracePeriod: 0s", path: "gracePeriod"},
		{body: "maxStale: 0%", path: "maxStale"},
		{body: "gossip: {port: 0}", path: "gossip.port"},
		{body: minimalEntryTarget + "  gracePeriod: 0s", path: "entries[0].gracePeriod"},
		{body: "nodeRecovery: {maxUnhealthy: 0%}", path: "nodeRecovery.maxUnhealthy"},
		// The default nodeSelector would inherit the empty label and cause a second error.
		{body: "nodeRecovery: {label: '', taint: {nodeSelector: {a: b}}}", path: "nodeRecovery.label"},
	} {
		t.Run(test.path, func(t *testing.T) { assertSingleError(t, test.body, test.path+": ") })
	}
}

// TestValidZeroValueIsNotDefaulted verifies that an explicit zero value can turn off a setting that is on by default.
func TestValidZeroValueIsNotDefaulted(t *testing.T) {
	cfg := mustParse(t, `
report: {name: ""}
http: {debugAddress: ""}
kernel: {podIPAnnotations: [], conntrack: {enabled: false}}
`)
	framework.Equal(t, cfg.Report.Name, "")
	framework.Equal(t, cfg.HTTP.DebugAddress, "")
	framework.Equal(t, len(cfg.Kernel.PodIPAnnotations), 0)
	framework.Equal(t, cfg.Kernel.Conntrack.Enabled, false)
}
