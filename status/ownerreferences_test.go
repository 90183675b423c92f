package status

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/test/apiserver"
)

// owned makes an object of a gone node that belongs to another.
func (s *scene) owned(name, apiVersion, kind, owner, uid string) {
	s.Helper()
	s.object(fmt.Sprintf("%s , ownerReferences: [{apiVersion: %s, kind: %s, name: %s, uid: %s}]}", name, apiVersion,
		kind, owner, uid))
}

// Node Feature Discovery's and MetalLB's objects belong to the pod that wrote them, which the cluster deletes a minute
// after its Node: the objects go with the next sweep, and do not wait until the pod is asked for again some day.
func TestObjectsOfAPodThatGoesAMinuteLater(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0")
	writer := s.server.CreatePod(t, s.target.Namespace, "writer", "gone", nil)
	s.owned("gone", "v1", "Pod", "writer", string(writer.GetUID()))
	s.equal("at first", s.verdicts(s.sweep()), "gone=Keep/OwnerExists KEEP0=Keep/NodeExists")
	s.server.Delete(t, apiserver.Pods, s.target.Namespace, "writer")
	s.now = s.now.Add(5 * time.Minute)
	s.equal("then", s.verdicts(s.sweep()), "gone=Remove/NodeGone KEEP0=Keep/NodeExists")
}

// MetalLB adds a reference for each pod that wrote the object: one that exists is enough, wherever it stands.
func TestObjectsOfSeveralPods(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0")
	writer := s.server.CreatePod(t, s.target.Namespace, "writer", "gone", nil)
	pod := func(name string, uid any) string {
		return fmt.Sprintf("{apiVersion: v1, kind: Pod, name: %s, uid: %s}", name, uid)
	}
	earlier, later, now := pod("earlier", "e"), pod("later", "l"), pod("writer", writer.GetUID())
	for name, owners := range map[string]string{"gone-first": now + ", " + earlier, "gone-last": earlier + ", " + now,
		"gone-between": earlier + ", " + now + ", " + later, "gone-none": earlier + ", " + later} {
		s.object(name + " , ownerReferences: [" + owners + "]}")
	}
	s.sweep()
	s.equal("left", s.objects(), "KEEP0 gone-between gone-first gone-last")
}

// An owner is found also where its resource is served in another version than the one that the object names.
func TestOwnersInAnotherVersion(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0")
	crd := apiserver.CRD{Group: apiserver.Unique("owners") + ".example.com", Kind: "Boss", Plural: "bosses",
		Versions: []string{"v1"}, Unserved: []string{"v1alpha1"}}
	s.server.Install(t, crd.YAML())
	boss := s.server.Apply(t, s.target.Namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Boss\nmetadata: {name: boss}\n",
		crd.Group))[0]
	s.owned("gone-a", crd.Group+"/v1alpha1", "Boss", "boss", string(boss.GetUID()))
	s.owned("gone-b", crd.Group+"/v1alpha1", "Boss", "nobody", "u")
	s.owned("gone-c", crd.Group+"/v1alpha1", "Nobody", "nobody", "u")
	s.owned("gone-d", "nobody.example.com/v1", "Boss", "boss", "u")
	report := s.sweep()
	s.state(report, OK)
	s.equal("verdicts", s.verdicts(report),
		"gone-a=Keep/OwnerExists gone-b=Remove/NodeGone gone-c=Keep/Unconfirmed gone-d=Keep/Unconfirmed "+
			"KEEP0=Keep/NodeExists")
}

// An object without a namespace can name an owner that has one, and nobody can tell which: it stays, and says why.
func TestOwnersThatCannotBeFound(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0")
	s.proxy.Reset()
	answer := newOwners(s.sweeper.client).exists(t.Context(), owner{"v1", "Pod", "writer", "u"}, "")
	if answer.existence != Unproved || !strings.Contains(answer.err.Error(), "cannot belong to a Pod") {
		t.Errorf("%+v", answer)
	}
	if n := len(s.proxy.Matching("GET pods")); n != 0 {
		t.Errorf("it was asked for %d times", n)
	}
}

// Whoever makes an object names its owner by any text. One that leads to another path is not asked for, and keeps
// nobody else's objects.
func TestOwnersWithImpossibleNames(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0")
	for i, name := range []string{"../secrets/x", "..", "a/b", "%2e%2e", ".", "../../x"} {
		s.owned(fmt.Sprintf("gone-%d", i), "v1", "Pod", strconv.Quote(name), "u")
	}
	s.owned("gone-x", "../v1", "Pod", "writer", "u")
	s.owned("gone-z", "v1", "Pod", "writer", "u")
	s.proxy.Reset()
	report := s.sweep()
	s.state(report, OK)
	s.equal("left", s.objects(), "KEEP0 gone-0 gone-1 gone-2 gone-3 gone-4 gone-5 gone-x")
	if n := len(s.proxy.Matching("secrets")); n != 0 {
		t.Errorf("secrets were asked for %d times", n)
	}
}
