package undo

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/structured-merge-diff/v7/fieldpath"

	"github.com/unstale/unstale/status/document"
)

const (
	// ownManagerPrefix starts the names of the managers that unstale's own removals and restores create.
	ownManagerPrefix = "unstale"
	// parentManager owns the map or list around an unowned entry. When an applier releases the last owned field in a map or
	// list, the API server would otherwise delete all of it.
	parentManager = fieldManager + "-parent"
	// maxObjectBytes is etcd's default limit, less a margin. If a patch exceeds that limit, the API server drops all of the
	// object's managedFields to make it fit.
	maxObjectBytes = 1536<<10 - 16<<10
)

var errTooManyManagers = errors.New("the recorded field managers would make the resource too large")

// handover passes restored entries from undo's own field manager, which gets them with the write that adds them, to the
// managers in their records. It moves only fields that undo's manager owns, so a forged record cannot take a field from anyone.
type handover struct {
	// changes holds the changes that have something to pass on. One patch may not cover all of them.
	changes map[*restoration]bool
	// ownFields is the number of fields that undo's manager has before the patch.
	ownFields int
	patch     []byte
	err       error // why the patch must not be sent
}

// planHandover takes the JSON of a resource, and changes for one subresource whose entries it has. It performs no I/O.
func planHandover(raw []byte, changes []*restoration) handover {
	if len(changes) == 0 {
		return handover{}
	}
	stored := parseStoredManagers(raw, changes[0].apiVersion())
	ownID, parentID := changes[0].updater(fieldManager), changes[0].updater(parentManager)
	ownIndex, found := stored.index[ownID]
	if !found {
		return handover{}
	}
	own := stored.managers[ownIndex].FieldSet()
	ownFirst := slices.Concat(stored.managers[ownIndex:ownIndex+1], stored.managers[:ownIndex], stored.managers[ownIndex+1:])

	h := handover{changes: map[*restoration]bool{}, ownFields: own.Size()}
	released := fieldpath.NewSet()
	gains := map[document.ManagerID]*fieldpath.Set{}
	give := func(id document.ManagerID, fields *fieldpath.Set) {
		if gains[id] == nil {
			gains[id] = fieldpath.NewSet()
		}
		fields.Iterate(gains[id].Insert)
	}
	for _, group := range groupByPath(changes) {
		path := group[0].fieldPath()
		for _, unit := range ownershipUnits(ownFirst, path, group) {
			if len(unit.claims) == 0 || unit.claims[0].ManagerID != ownID {
				continue
			}
			for _, c := range unit.changes {
				h.changes[c] = true
			}
			if 2*len(gains) > maxPatchOperations {
				continue // left to the next patch
			}

			owned, isOwned := unit.claims[0].Fields, len(unit.claims) > 1
			for _, heir := range unit.heirs {
				if fields := heir.Fields.Intersection(owned); !fields.Empty() {
					give(heir.ManagerID, fields)
					isOwned = true
				}
			}
			if !isOwned && len(unit.parent) > 0 {
				give(parentID, fieldpath.NewSet(unit.parent))
			}
			owned.Iterate(released.Insert)
			for length := range path { // undo may have created the parents too
				released.Insert(path[:length+1].Managed())
			}
		}
	}
	if len(h.changes) > 0 {
		h.patch, h.err = stored.patch(ownIndex, own.Difference(released), gains, changes[0])
	}
	return h
}

// ownershipUnit is a part of a resource that is owned as a whole: an entry, or the atomic field that holds the entries.
type ownershipUnit struct {
	changes []*restoration
	parent  fieldpath.Path
	claims  []document.Claim // who owns it now
	heirs   []document.Claim // who should own it; these are untrusted
}

// ownershipUnits returns the units that hold the entries of the changes, which are for the given path.
func ownershipUnits(managers []document.FieldManager, path document.FieldPath, changes []*restoration) []ownershipUnit {
	var entries []document.Entry
	var units []ownershipUnit
	for _, c := range changes {
		for _, recorded := range c.recorded {
			if recorded.rewritten {
				continue
			}
			entry := document.Entry{Raw: recorded.Value}
			if recorded.Key != nil {
				entry.Key, entry.Index = *recorded.Key, -1
			}
			unit := ownershipUnit{changes: []*restoration{c}, parent: path.Managed()}
			for _, manager := range recorded.Managers {
				unit.heirs = append(unit.heirs, document.Claim{ManagerID: manager.ManagerID, Fields: manager.FieldSet()})
			}
			entries, units = append(entries, entry), append(units, unit)
		}
	}
	claims, atomic := document.Claims(managers, path, entries)
	if !atomic || len(units) == 0 {
		for i := range units {
			units[i].claims = claims[i]
		}
		return units
	}

	// The field also holds entries that no record describes, so its latest owners come before the recorded ones.
	whole := ownershipUnit{changes: changes, claims: claims[0]}
	for field := range claims[0][0].Fields.All() {
		whole.parent = field[:len(field)-1].Copy()
	}
	if i := slices.IndexFunc(changes, func(c *restoration) bool { return len(c.displaced) > 0 }); i >= 0 {
		whole.heirs = changes[i].displaced
	} else if i := slices.IndexFunc(units, func(u ownershipUnit) bool { return len(u.heirs) > 0 }); i >= 0 {
		whole.heirs = units[i].heirs
	}
	return []ownershipUnit{whole}
}

// noteDisplaced records in the changes who would lose an atomic field to a write that adds entries to it.
func noteDisplaced(raw []byte, changes []*restoration) {
	managers := document.ParseManagers(raw)
	for _, group := range groupByPath(changes) {
		claims, atomic := document.Claims(managers, group[0].fieldPath(), make([]document.Entry, 1))
		others := slices.DeleteFunc(claims[0], func(c document.Claim) bool { return strings.HasPrefix(c.Manager, ownManagerPrefix) })
		if atomic && len(others) > 0 {
			for _, c := range group {
				c.displaced = others
			}
		}
	}
}

// storedManagers is the managedFields of a resource.
type storedManagers struct {
	managers    []document.FieldManager
	raw         []json.RawMessage          // of each manager
	index       map[document.ManagerID]int // of the managers that a write with apiVersion would extend
	apiVersion  string
	objectBytes int
}

func parseStoredManagers(object []byte, apiVersion string) *storedManagers {
	s := &storedManagers{
		managers: document.ParseManagers(object), index: map[document.ManagerID]int{}, apiVersion: apiVersion, objectBytes: len(object),
	}
	list, _ := document.Lookup(object, document.FieldPath{"metadata", "managedFields"})
	if json.Unmarshal(list, &s.raw) != nil {
		return s
	}
	for i, manager := range s.managers {
		// The API server keeps the updates of one name apart by their version, but not its applies.
		if manager.Operation == metav1.ManagedFieldsOperationApply || document.LookupString(s.raw[i], document.FieldPath{"apiVersion"}) == apiVersion {
			s.index[manager.ManagerID] = i
		}
	}
	return s
}

// patch returns a JSON Patch that leaves undo's manager with the fields in kept, and adds the gains to the other managers.
// It tests only the managers that it changes, so that it does not conflict with every write to a busy resource.
func (s *storedManagers) patch(ownIndex int, kept *fieldpath.Set, gains map[document.ManagerID]*fieldpath.Set, c *restoration) ([]byte, error) {
	pointer := func(index int) string { return "/metadata/managedFields/" + strconv.Itoa(index) }
	ops := []document.Operation{document.Test("/metadata/uid", document.Quote(string(c.Object.UID)))}
	var additions []document.Operation
	growth := 0
	setFields := func(index int, fields *fieldpath.Set) {
		encoded := document.NewFieldManager(document.ManagerID{}, fields).Fields
		ops = append(ops, document.Test(pointer(index), s.raw[index]), document.Add(pointer(index)+"/fieldsV1", encoded))
		growth += len(encoded) - len(s.managers[index].Fields)
	}

	setFields(ownIndex, kept) // the API server drops a manager without fields
	for id, fields := range gains {
		if index, exists := s.index[id]; exists {
			setFields(index, s.managers[index].FieldSet().Union(fields))
			continue
		}
		// The new manager has no time, so that the API server merges it before any other if there are more than ten updaters.
		// It goes first, because the last one counts if a concurrent write has added the same manager.
		added := encodeManager(id, fields, s.apiVersion)
		additions = append(additions, document.Add(pointer(0), added))
		growth += len(added) + len(",")
	}
	if growth > 0 && s.objectBytes+growth > maxObjectBytes {
		return nil, errTooManyManagers
	}
	return document.Encode(append(ops, additions...)), nil
}

// trackingPatch returns a JSON Patch that makes the API server record managers again. It stops doing so once managedFields is
// empty, as it is if the removal has taken the last owned field.
func trackingPatch(c *restoration) []byte {
	const pointer = "/metadata/managedFields"
	parent := encodeManager(c.updater(parentManager), fieldpath.NewSet(c.fieldPath().Managed()), c.apiVersion())
	return document.Encode([]document.Operation{
		document.Test("/metadata/uid", document.Quote(string(c.Object.UID))),
		document.Test(pointer, json.RawMessage("null")),
		document.Add(pointer, mustMarshal([]json.RawMessage{parent})),
	})
}

func encodeManager(id document.ManagerID, fields *fieldpath.Set, apiVersion string) json.RawMessage {
	return mustMarshal(struct {
		document.FieldManager
		APIVersion string `json:"apiVersion"`
		FieldsType string `json:"fieldsType"`
	}{document.NewFieldManager(id, fields), apiVersion, "FieldsV1"})
}

func (c *restoration) apiVersion() string { return c.Object.Ref().Resource.GroupVersion().String() }

// updater returns the ID that the named manager has when it patches the change's entries.
func (c *restoration) updater(name string) document.ManagerID {
	return document.ManagerID{Manager: name, Operation: metav1.ManagedFieldsOperationUpdate, Subresource: c.subresource()}
}
