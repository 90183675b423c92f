package config

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// TestNullInEachField sets one field or list item of a complete configuration to null at a time. Any error must name it, and
// the fields that accept null must be those in which it selects nothing more.
func TestNullInEachField(t *testing.T) {
	var doc map[string]any
	if err := yaml.Unmarshal([]byte(framework.ReadFile(t, allFieldsFile)), &doc); err != nil {
		t.Fatal(err)
	}
	accepted := sets.New[string]()
	var visit func(path string, value any, set func(any))
	visit = func(path string, value any, set func(any)) {
		set(nil)
		data, _ := json.Marshal(doc)
		if _, errs, _ := decode(data); len(errs) == 0 {
			accepted.Insert(regexp.MustCompile(`\[\d+\]`).ReplaceAllString(path, "[]"))
		} else if len(errs) != 1 || errs[0].Field != path {
			t.Errorf("%s: got the errors %v, want one for that field", path, errs)
		}
		set(value)

		items, _ := value.([]any)
		for i, item := range items {
			visit(fmt.Sprintf("%s[%d]", path, i), item, func(v any) { items[i] = v })
		}
		fields, _ := value.(map[string]any)
		for key, child := range fields {
			visit(path+"."+key, child, func(v any) { fields[key] = v })
		}
	}
	for key, value := range doc {
		if key != "gossip" && key != "http" && key != "report" { // they select nothing
			visit(key, value, func(v any) { doc[key] = v })
		}
	}
	framework.Equal(t, sets.List(accepted), strings.Fields(`
		enforce entries entries[].clearOnStop entries[].gracePeriod entries[].resource.group entries[].trusted
		kernel kernel.bpfMaps kernel.bpfMaps[].otherLayouts kernel.conntrack kernel.hns kernel.hns.aclPrefix
		kernel.hostLocalNetworks kernel.ipsets kernel.nodeLocalIPs kernel.podIPAnnotations kernel.runtimeEndpoint kernel.stateDir
		maxRemovals maxStale nodeRecovery nodeRecovery.clusterAPI nodeRecovery.confirm nodeRecovery.infrastructure
		nodeRecovery.label nodeRecovery.maxUnhealthy nodeRecovery.prune nodeRecovery.prune.after nodeRecovery.prune.minReadyEtcdMembers
		nodeRecovery.taint nodeRecovery.taint.after nodeRecovery.taint.nodeSelector nodeRecovery.taint.nodeSelector.unstale.dev/removable
		objects objects[].gracePeriod objects[].ignoreOwnerKinds objects[].resource.group objects[].trusted paused presets`))
}

func TestLastNameIsCommentedOut(t *testing.T) {
	assertSingleError(t, minimalEntryTarget+"  names:\n  # - shared", "entries[0].names: Required value: has no value, which YAML reads as null")
}
