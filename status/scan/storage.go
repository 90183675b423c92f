package scan

import (
	"context"
	"slices"

	"github.com/unstale/unstale/status/storage"
)

// checkStorage returns the storage findings that depend on a node, or all of them if node is empty.
func (s *search) checkStorage(ctx context.Context, node string) []storage.Finding {
	for _, list := range s.storage.Lists {
		s.recordRead(list.Resource, MethodStorage, list.Err)
	}
	findings := slices.DeleteFunc(s.storage.Evaluate(), func(f storage.Finding) bool { return node != "" && !f.DependsOn(node) })
	s.storage = nil // release its memory for the rest of the scan
	if err := storage.AddPendingPods(ctx, s.client, s.Namespace, findings); err != nil {
		s.addNotChecked("Pending pods", err)
	}
	return findings
}
