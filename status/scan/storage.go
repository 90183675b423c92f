package scan

import (
	"context"
	"slices"

	"github.com/unstale/unstale/status/storage"
)

// allNodes is the argument of checkStorage that selects the findings of every node.
const allNodes = ""

// checkStorage returns the storage findings that depend on the given node, along with their Pending pods. Pass allNodes
// to get all findings. checkStorage discards the inventory, so a search can call it only once.
func (s *search) checkStorage(ctx context.Context, node string) []storage.Finding {
	for _, list := range s.storage.Lists {
		s.recordRead(list.Resource, MethodStorage, list.Err)
	}

	findings := s.storage.Evaluate()
	s.storage = nil // release its memory for the rest of the scan
	if node != allNodes {
		findings = slices.DeleteFunc(findings, func(f storage.Finding) bool { return !f.DependsOn(node) })
	}

	if err := storage.AddPendingPods(ctx, s.client, s.Namespace, findings); err != nil {
		s.addNotChecked("Pending pods", err)
	}
	return findings
}
