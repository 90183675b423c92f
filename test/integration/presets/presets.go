// Package presets has what the products of the presets write, as their own definitions have it: for each preset a file
// in testdata. There are two living nodes in each, and one that is to go.
package presets

import (
	"embed"
	"regexp"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
)

//go:embed testdata/*.yaml
var files embed.FS

// DeletedNode is the node that goes.
const DeletedNode = "worker-10"

// LiveNodes are the nodes that stay.
var LiveNodes = []string{"worker-1", "worker-2"}

// KeptNames are these, and names that stand in the same places and are no node's.
var KeptNames = append([]string{"global", "load-balancer", "template-of-nodes-to-come", "of-no-node"}, LiveNodes...)

// read returns what a preset's file says: the definitions of resources, and everything else.
func read(t testing.TB, preset string) (definitions, objects []string) {
	t.Helper()
	text, err := files.ReadFile("testdata/" + preset + ".yaml")
	if err != nil {
		t.Fatal(err)
	}
	for one := range strings.SplitSeq(string(text), "\n---\n") {
		if strings.Contains(one, "\nkind: CustomResourceDefinition\n") {
			definitions = append(definitions, one)
		} else {
			objects = append(objects, one)
		}
	}
	if preset == "nfd" || preset == "nri-plugins" {
		definitions = append(definitions, apiserver.NodeFeatureCRD, apiserver.NodeFeatureGroupCRD,
			apiserver.NodeResourceTopologyCRD)
	}
	return definitions, objects
}

// IsServed reports whether server is recent enough for apiVersion. ResourceSlices reached v1 in Kubernetes 1.34; the
// presets' other built-in APIs exist in every supported version.
func IsServed(t testing.TB, server *apiserver.Server, apiVersion string) bool {
	t.Helper()
	return apiVersion != "resource.k8s.io/v1" || server.Version(t).Minor() >= 34
}

// Install defines a preset's resources.
func Install(t testing.TB, server *apiserver.Server, preset string) {
	t.Helper()
	definitions, _ := read(t, preset)
	for _, one := range definitions {
		server.Install(t, one)
	}
}

// Apply defines a preset's resources, and makes its objects and the namespaces that they name.
func Apply(t testing.TB, server *apiserver.Server, preset string) {
	t.Helper()
	Install(t, server, preset)
	_, objects := read(t, preset)
	for _, one := range objects {
		var meta metav1.TypeMeta
		if err := yaml.Unmarshal([]byte(one), &meta); err != nil {
			t.Fatal(err)
		}
		if !IsServed(t, server, meta.APIVersion) {
			continue
		}
		for _, namespace := range regexp.MustCompile(`namespace: ([\w-]+)`).FindAllStringSubmatch(one, -1) {
			server.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+namespace[1]+"}\n")
		}
		server.Apply(t, "", one)
	}
}

// Text is all that the targets' resources have, but for who has written it: a line for each object.
func Dump(t testing.TB, server *apiserver.Server, targets []status.Target) string {
	t.Helper()
	var all strings.Builder
	read := map[schema.GroupVersionResource]bool{}
	for _, target := range targets {
		if read[target.Resource] || !IsServed(t, server, target.Resource.GroupVersion().String()) {
			continue
		}
		read[target.Resource] = true
		list, err := server.Dynamic().Resource(target.Resource).List(t.Context(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for i := range list.Items {
			list.Items[i].SetManagedFields(nil)
			text, err := list.Items[i].MarshalJSON()
			if err != nil {
				t.Fatal(err)
			}
			all.Write(append(text, '\n'))
		}
	}
	return all.String()
}

// Count returns how often name occurs in text without a letter, digit or underscore after it. So worker-1 is not
// counted in worker-10, but is in my-worker-1.
func Count(text, name string) int {
	return len(regexp.MustCompile(regexp.QuoteMeta(name)+`\b`).FindAllString(text, -1))
}
