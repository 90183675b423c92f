package scan

import (
	"context"
	"slices"

	"github.com/unstale/unstale/status/storage"
)

// allNodes is the argument of checkStorage that selects the findings of every node.
const allNodes = ""

// checkStorage returns the storage findings that depend on a node, or on any node for allNodes, along with their Pending
// pods. It records which lists succeeded. It can be called only once per search, because it discards the inventory.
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
