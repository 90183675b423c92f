package entries

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/structured-merge-diff/v7/fieldpath"

	"github.com/unstale/unstale/status/document"
)

const (
	// maxManagerBytes limits both the managers of one batch, and a record that has managers. Such a record fits in the history
	// even if it does not compress.
	maxManagerBytes = 768 << 10
	// maxFieldDepth keeps a manager from making its record too deep to decode.
	maxFieldDepth = 100
	// overheadBytes is about the JSON of an entry or a manager, without its names, value and fields.
	overheadBytes = 100
)

// managersOf returns the field managers to record for each of the entries, which come from the resource with the given JSON.
// allFit is false if it has left some out because of the limit of a batch.
func managersOf(resource []byte, paths []document.EntryPath, entries []document.Entry) (result [][]document.FieldManager, allFit bool) {
	recordBytes := map[string]int{}
	for _, entry := range entries {
		recordBytes[entry.Node] += overheadBytes + len(entry.Key) + len(entry.Raw)
	}

	all := document.ParseManagers(resource)
	result, allFit = make([][]document.FieldManager, len(entries)), true
	batchBytes := 0
	for pathIndex, path := range paths {
		var atPath []document.Entry
		var positions []int
		for i, entry := range entries {
			if entry.PathIndex == pathIndex {
				atPath, positions = append(atPath, entry), append(positions, i)
			}
		}
		if len(atPath) == 0 {
			continue
		}

		claims, atomic := document.Claims(all, path.Path, atPath)
		for i, entry := range atPath {
			for _, claim := range claims[i] {
				// An update takes over an atomic field anyway, and its owner is often unstale's previous removal.
				if atomic && claim.Operation != metav1.ManagedFieldsOperationApply {
					continue
				}
				depth := 0
				claim.Fields.Iterate(func(field fieldpath.Path) { depth = max(depth, len(field)) })
				manager := document.NewFieldManager(claim.ManagerID, claim.Fields)
				size := overheadBytes + len(manager.Manager) + len(manager.Fields)
				allFit = allFit && batchBytes+size <= maxManagerBytes
				if depth <= maxFieldDepth && max(batchBytes, recordBytes[entry.Node])+size <= maxManagerBytes {
					result[positions[i]] = append(result[positions[i]], manager)
					batchBytes += size
					recordBytes[entry.Node] += size
				}
			}
		}
	}
	return result, allFit
}
