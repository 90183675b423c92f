package scan

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

func surveyObjects(t *testing.T, objects ...string) *survey {
	t.Helper()
	s := newSurvey(newTally(newNodes(t, "n1", "n2"), widgetResource, nil))
	for _, obj := range objects {
		obj = strings.Replace(obj, `"metadata": {`, `"metadata": {"creationTimestamp": "2026-08-01T00:00:00Z", `, 1)
		if err := s.add(new(json.RawMessage(obj))); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// TestOtherFields verifies that each field with the name of a Node is either a location or reported as left out.
func TestOtherFields(t *testing.T) {
	for fields, want := range map[string]string{
		`"status": {"nodes": {"n1": {"peer": "n2"}}, "conditions": [{"type": "Up-n1", "message": "n1 is up"}]}`: "",
		`"spec": {"nodeName": "n1"}, "status": {"message": "runs on n1"}`:                                       "",
		`"spec": {"nodeName": "n1", "peer": "n2"}`:                                                              "spec.peer",
		`"spec": {"nodes": ["n1"], "target": {"host": "n2"}}`:                                                   "spec.nodes[] spec.target.host",
		`"status": {"pods": [{"node": "n1"}, {"node": "n1"}]}`:                                                  "status.pods[].node",
		`"status": {"zones": [{"nodes": ["n1"]}], "shards": {"s-1": "n1"}}`:                                     "status.shards.* status.zones[].nodes[]",
		`"status": {"mixed": ["n1", "x", "y"], "messages": ["n1: ok"]}`:                                         "status.messages[] status.mixed[]",
		`"spec": {"nodeName": "n1", "providerID": "a"}`:                                                         "spec.nodeName",
	} {
		s := surveyObjects(t, `{"metadata": {"name": "a"}, `+fields+"}")
		framework.Equal(t, strings.Join(s.otherFields(s.locations(initQuery)), " "), want)
	}
}

// TestHolds verifies which owners a generated target ignores, and with which selector.
func TestHolds(t *testing.T) {
	// An object is "NODE KIND/OWNER LABEL=VALUE...".
	for name, tc := range map[string]struct {
		objects []string
		want    string // the parents, the selector and the other owners
	}{
		"parent":                    {[]string{"n1 Pool/a app=cache", "n2 Pool/a app=cache"}, "[{ Pool}] app=cache []"},
		"labels that differ later":  {[]string{"n1 Pool/a app=c pool=a version=1 host=n1", "n2 Pool/a app=c pool=a version=1 host=n2"}, "[{ Pool}] app=c []"},
		"only the owner's name":     {[]string{"n1 Pool/a pool=a", "n2 Pool/a pool=a", "n1 Pool/b pool=b"}, "[{ Pool}] pool in (a,b) []"},
		"only a label of each node": {[]string{"n1 Pool/a index=1", "n2 Pool/a index=2"}, "[]  [{ Pool}]"},
		"a label that one lacks":    {[]string{"n1 Pool/a app=c", "n2 Pool/a"}, "[]  [{ Pool}]"},
		"an owner for each node":    {[]string{"n1 Machine/a app=c", "n2 Machine/b app=c"}, "[] app=c [{ Machine}]"},
		"replicas":                  {[]string{"n1 Set/a app=c", "n1 Set/a app=c", "n2 Set/a app=c"}, "[] app=c [{ Set}]"},
		"a pod":                     {[]string{"n1 Pod/a app=c", "n2 Pod/a app=c"}, "[] app=c [{ Pod}]"},
		"the Node":                  {[]string{"n1 Node/n1 app=c", "n2 Node/n2 app=c"}, "[]  []"},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []string
			for _, text := range tc.objects {
				words := strings.Fields(text)
				kind, owner, _ := strings.Cut(words[1], "/")
				var labels []string
				for _, label := range words[2:] {
					labels = append(labels, `"`+strings.Replace(label, "=", `": "`, 1)+`"`)
				}
				objects = append(objects, fmt.Sprintf(`{"metadata": {"name": "x", "labels": {%s},
					"ownerReferences": [{"apiVersion": "v1", "kind": %q, "name": %q}]}, "spec": {"nodeName": %q}}`, strings.Join(labels, ","), kind, owner, words[0]))
			}
			s := surveyObjects(t, objects...)
			l := s.locations(initQuery)[0]
			h := s.ownerships[l.place].holds(widgetResource, l.Path)
			framework.Equal(t, s.ownerships[l.place].holds(widgetResource, statusNodeNamePath).Parents, nil)
			backups, deployments := widgetResource, widgetResource
			backups.Kind, deployments.Group = "WidgetBackup", "apps"
			framework.Equal(t, s.ownerships[l.place].holds(backups, l.Path).Parents, nil)
			framework.Equal(t, s.ownerships[l.place].holds(deployments, l.Path).Parents, nil)
			if len(h.Parents)+len(h.OtherOwners) == 0 {
				h.Selector = "" // it is not used
			}
			framework.Equal(t, fmt.Sprintf("%v %s %v", h.Parents, h.Selector, h.OtherOwners), tc.want)
		})
	}
}

func TestOwnerOfFinishedObjectsIsNotIgnored(t *testing.T) {
	const object = `{"metadata": {"name": "x", "labels": {"app": "c"}, "ownerReferences": [{"apiVersion": "v1", "kind": "Run", "name": "a"}]},
		"spec": {"nodeName": %q}, "status": {"phase": %q}}`
	s := surveyObjects(t, fmt.Sprintf(object, "n1", "Running"), fmt.Sprintf(object, "n2", "Completed"))
	l := s.locations(initQuery)[0]
	framework.Equal(t, s.ownerships[l.place].holds(widgetResource, l.Path).Parents, nil)
}
