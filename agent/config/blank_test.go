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
// the fields that accept null must be those in which it removes nothing more.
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
		enforce entries entries[].clearOnStop entries[].trusted
		kernel kernel.bpfMaps kernel.bpfMaps[].otherLayouts kernel.hostLocalNetworks kernel.ipsets kernel.nodeLocalIPs
		nodeRecovery nodeRecovery.prune nodeRecovery.prune.after nodeRecovery.taint nodeRecovery.taint.after
		objects objects[].ignoreOwnerKinds objects[].trusted presets`))
}

func TestBlankValues(t *testing.T) {
	const objectTarget = "objects:\n- name: a\n  resource: {version: v1, resource: things}\n  nodeName: {name: {}}\n"
	for body, wantErr := range map[string]string{
		minimalEntryTarget + "  names:\n  # - shared": "entries[0].names: Required value: has no value, which YAML reads as null",
		objectTarget + `  labelSelector: " "`:         "objects[0].labelSelector: Required value: is empty",
		objectTarget + `  matchAnnotations: {}`:       "objects[0].matchAnnotations: Required value: is empty",
		objectTarget + `  keepIfAnnotated: ""`:        "objects[0].keepIfAnnotated: Required value: is empty",
	} {
		assertSingleError(t, body, wantErr)
	}
}
