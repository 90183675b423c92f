package status

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

const (
	// objectsPage is how many objects one page asks for.
	objectsPage = 200
	// DeletesPerSecond is how many objects of a target are deleted in a second at most, unless the target says
	// otherwise.
	DeletesPerSecond = 20
	// deletesAtOnce is for how many seconds the proof that their Nodes are gone stays young while objects are deleted
	// one after the other.
	deletesAtOnce = 2
	// maxDeleteFailures is how many deletions in a row may fail before the others are not tried in this pass.
	maxDeleteFailures = 5
)

// objects lists the target's objects, decides on each, and where the pass may write deletes those that may go, batch by
// batch.
func (p *pass) objects(ctx context.Context, gone []string) {
	list, err := p.readObjects(ctx, gone)
	if err != nil {
		p.failed(ctx, err) // a part of a list proves nothing of what it lacks, so what was remembered stays
		if p.report.State != Unavailable {
			p.memory = memory{} // it was another resource, or is not to be read: the next list is a whole one
		}
		return
	}
	list = slices.Clone(list) // the memory is not to change with it
	slices.SortFunc(list, func(a, b object) int { return strings.Compare(a.String(), b.String()) })
	s := objectSweep{pass: p, objects: list, index: make(map[string]int, len(list)), settled: map[int]bool{}}
	p.owners.begin(p.Now(), !p.enforces())
	refused := p.refused
	p.refused = map[string]failedDeletion{}
	for i := range list {
		s.index[list[i].String()] = i
		if was, is := refused[list[i].uid]; is {
			p.refused[list[i].uid] = was
		}
		o := &list[i]
		p.report.Resources = append(p.report.Resources, ResourceReport{Namespace: o.Namespace, Name: o.Name, Entries: 1,
			Findings: []Finding{{Key: o.node}}})
	}
	s.sweep(ctx)
	named := slices.ContainsFunc(list, func(o object) bool { return o.node != "" })
	if len(list) > 0 && !named && s.target.Objects.NodeName.Pattern == nil { // with one, others may be there too
		p.report.AddMessage(OK, "no object names a node; is nodeName right?")
	}
}

// An objectSweep is one pass over a target's objects.
type objectSweep struct {
	*pass
	objects []object
	index   map[string]int // of objects, by their namespace and name
	settled map[int]bool   // those that this pass is done with
	// failures is how many deletions in a row have failed.
	failures int
}

// subjects are the objects that this pass is not done with. Those that could not be deleted come last, the longest
// untried of them first, so that they keep no others from it.
func (s *objectSweep) subjects() []subject {
	var subjects []subject
	var refused []refusedSubject
	for i := range s.objects {
		if o := &s.objects[i]; !s.settled[i] {
			id := o.String()
			stays := o.stays
			if stays.Verdict == "" {
				stays = s.knownOwner(o)
			}
			one := subject{
				id: id, node: o.node, print: sha256.Sum256([]byte(o.uid + " " + o.version + " " + o.node)), size: 1,
				kept: o.keep, stays: stays, cut: o.cut, where: id,
			}
			if was, is := s.refused[o.uid]; is {
				refused = append(refused, refusedSubject{one, was.at})
			} else {
				subjects = append(subjects, one)
			}
		}
	}
	slices.SortStableFunc(refused, func(a, b refusedSubject) int { return a.at.Compare(b.at) })
	for _, r := range refused {
		subjects = append(subjects, r.subject)
	}
	return subjects
}

// A failedDeletion is when the deletion of an object was tried in vain, and of which version of it.
type failedDeletion struct {
	at      time.Time
	version string
}

type refusedSubject struct {
	subject
	at time.Time
}

// sweep decides and deletes until nothing is left to delete.
func (s *objectSweep) sweep(ctx context.Context) {
	subjects := s.subjects()
	s.begin(types.NamespacedName{}, subjects)
	for left, tries := s.target.MaxRemovals, 0; ; subjects = s.subjects() {
		done := len(s.settled)
		batch := s.decide(ctx, types.NamespacedName{}, subjects,
			min(left, max(1, int(deletesAtOnce*s.deletes.Limit()))))
		for id, d := range batch.decisions {
			s.finding(s.index[id], d)
		}
		going := s.withoutOwners(ctx, batch.going)
		if !s.enforces() || len(batch.going) == 0 {
			return
		}
		removed, err := s.delete(ctx, going, batch.proved)
		left -= removed
		if err != nil {
			s.failed(ctx, err)
			return
		}
		if removed > 0 {
			s.Progress(types.NamespacedName{}, s.report.Removed(), batch.waiting)
		}
		if tries++; len(s.settled) > done {
			tries = 0
		}
		if tries == maxTries {
			s.report.AddMessage(Unavailable,
				fmt.Sprintf("%d times in a row the proof that Nodes are gone grew too old before anything was "+
					"deleted; the next sweep tries again", tries))
			return
		}
		if left > 0 {
			continue
		}
		if batch.waiting == 0 {
			return
		}
		if err := s.Wait(ctx, BatchPause); err != nil {
			s.report.AddMessage(Unavailable, fmt.Sprintf("stopped with %d still to delete: %v", batch.waiting, err))
			return
		}
		left = s.target.MaxRemovals
	}
}

// finding writes down what was decided on an object.
func (s *objectSweep) finding(i int, d Decision) {
	o := &s.objects[i]
	s.report.Resources[i].Findings = []Finding{{
		Key: o.node, Verdict: d.Verdict, Reason: d.Reason, Message: d.Message,
		Since: utc(s.candidates[types.NamespacedName{}][o.String()].Since),
	}}
}

// withoutOwners are those of the objects that belong to nothing that exists. On the others is decided.
func (s *objectSweep) withoutOwners(ctx context.Context, going []subject) []int {
	var orphans []int
	for _, one := range going {
		i := s.index[one.id]
		d, stays := s.owned(ctx, &s.objects[i])
		if stays {
			s.settled[i] = true
			s.finding(i, d)
			continue
		}
		orphans = append(orphans, i)
	}
	return orphans
}

// knownOwner keeps an object that belongs to something of which is known that it exists; zero: nothing is known.
func (s *objectSweep) knownOwner(o *object) Decision {
	for _, owner := range o.owners {
		if answer, known := s.owners.known(owner, o.Namespace); known && answer.existence == Exists {
			return ownerExists(owner)
		}
	}
	return Decision{}
}

func ownerExists(o owner) Decision {
	return Decision{Keep, OwnerExists, "the object belongs to " + o.String() + ", which exists"}
}

// owned decides on an object by what it belongs to; false: by none of that it stays.
func (s *objectSweep) owned(ctx context.Context, o *object) (Decision, bool) {
	for _, owner := range o.owners {
		switch answer := s.owners.exists(ctx, owner, o.Namespace); answer.existence {
		case Exists:
			return ownerExists(owner), true
		case Gone:
		default:
			why := "cannot prove that " + owner.String() + ", which the object belongs to, is gone: " +
				answer.err.Error()
			var failure *kubeapi.Error
			if errors.As(answer.err, &failure) && failure.Code != http.StatusNotFound {
				s.failed(ctx, answer.err)
			} else {
				s.report.AddMessage(OK, why) // a kind that is not served: no other time is better
			}
			return Decision{Keep, Unconfirmed, why}, true
		}
	}
	return Decision{}, false
}

// delete deletes objects one after the other while the proof that their Nodes are gone, from the time proved, is young.
// The others are decided on anew. It returns how many it deleted.
func (s *objectSweep) delete(ctx context.Context, going []int, proved time.Time) (removed int, err error) {
	if len(going) == 0 {
		return 0, nil
	}
	written, err := s.Recorded.Begin()
	if err != nil {
		return 0, fmt.Errorf("nothing was deleted: %w", err)
	}
	for _, i := range going {
		o := &s.objects[i]
		s.log.Info("deleting", zap.String("namespace", o.Namespace), zap.String("name", o.Name),
			zap.String("uid", o.uid), zap.String("resourceVersion", o.version),
			zap.String("key", o.node), zap.String("reason", string(s.target.gone())))
	}
	if err := written(); err != nil {
		return 0, fmt.Errorf("nothing was deleted: %w", err)
	}
	for _, i := range going {
		if err := s.deletes.Wait(ctx); err != nil {
			return removed, err
		}
		// A Node that comes back within these 6 s can lose an object that it has not written since.
		// Asking for the Node between any two deletions would cost a GET more for each object.
		if err := s.save(ctx, &s.objects[i]); err != nil {
			return removed, err
		}
		left := s.timeToWrite(proved)
		if left == 0 {
			return removed, nil
		}
		gone, err := s.deleteOne(ctx, i, left)
		var failure *kubeapi.Error
		switch {
		case err == nil:
			s.failures = 0
		case ctx.Err() != nil || !errors.As(err, &failure) || !failure.OfOneObject():
			return removed, err
		default:
			s.refused[s.objects[i].uid] = failedDeletion{s.Now(), s.objects[i].version}
			if s.failures++; s.failures == 1 { // the findings tell of each
				s.failed(ctx, err)
			}
			if s.failures == maxDeleteFailures {
				return removed, fmt.Errorf("%d deletions in a row failed; the others were not tried", s.failures)
			}
		}
		if gone {
			removed++
		}
	}
	return removed, nil
}

// save keeps the whole object, if anybody wants it. One that is gone by now needs none.
func (s *objectSweep) save(ctx context.Context, o *object) error {
	if s.Save == nil {
		return nil
	}
	r := s.target.Resource
	whole, err := s.client.Do(ctx, kubeapi.Request{Verb: "get", Resource: r, Namespace: o.Namespace, Name: o.Name})
	switch {
	case kubeapi.NotFound(err):
		return nil
	case err == nil:
		err = s.Save(document.RemovedObject(r, o.Namespace, o.Name, o.node, whole))
	}
	if err != nil {
		return fmt.Errorf("%s was not deleted, as it cannot be saved: %w", o, err)
	}
	return nil
}

// deleteOne deletes an object, if it is still the one that was listed, within the time that is left.
func (s *objectSweep) deleteOne(ctx context.Context, i int, left time.Duration) (gone bool, err error) {
	o := &s.objects[i]
	uid := types.UID(o.uid)
	background := metav1.DeletePropagationBackground
	body, err := json.Marshal(metav1.DeleteOptions{
		TypeMeta:          metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"},
		Preconditions:     &metav1.Preconditions{UID: &uid, ResourceVersion: &o.version},
		PropagationPolicy: &background,
	})
	if err != nil {
		return false, err
	}
	deleting, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	_, err = s.client.Do(deleting, kubeapi.Request{
		Verb: "delete", Resource: s.target.Resource, Namespace: o.Namespace, Name: o.Name,
		Query:    url.Values{"timeout": {left.String()}},
		Metadata: true, ContentType: "application/json", Body: body, Attempts: 1,
	})
	s.settled[i] = true
	log := s.log.With(zap.String("namespace", o.Namespace), zap.String("name", o.Name), zap.String("key", o.node))
	var failure *kubeapi.Error
	switch {
	case err == nil:
		log.Info("deleted")
		s.remember(types.NamespacedName{}, o.String(),
			s.candidates[types.NamespacedName{}][o.String()].Removed(s.Now()))
		s.memory.forget(o.uid)
		delete(s.refused, o.uid)
		s.report.Resources[i].Findings[0].Removed = true
		s.report.Resources[i].Removed = 1
		return true, nil
	case !errors.As(err, &failure):
		return false, err
	case kubeapi.NotFound(failure):
		s.finding(i, Decision{Keep, s.target.gone(), "somebody else deleted it first"})
		s.memory.forget(o.uid)
		return false, nil
	case failure.Code == http.StatusConflict && s.refused[o.uid].version != o.version:
		// again for the same version: somebody refuses it in these words
		s.refused[o.uid] = failedDeletion{s.Now(), o.version}
		s.finding(i, Decision{Wait, Changed, "it was written between look and delete, so somebody still writes it"})
		log.Info("not deleted; it was written meanwhile")
		return false, nil
	}
	s.finding(i, Decision{Keep, Unconfirmed, "not deleted: " + failure.Error()})
	if failure.Code == 0 || failure.Code == http.StatusOK || failure.Code >= 500 {
		log.Warn("perhaps deleted: the request was not answered", zap.Error(err))
		return false, &unansweredError{fmt.Errorf("%s is perhaps deleted; the next sweep shows: %w", o, err)}
	}
	log.Warn("not deleted", zap.Error(err))
	return false, err
}
