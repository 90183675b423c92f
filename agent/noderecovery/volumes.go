package noderecovery

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// nodeVolumes holds Evidence.Volumes and Evidence.LocalClaims by node, or the reason why they are unknown.
type nodeVolumes struct {
	attachments, localClaims map[string][]string
	err                      error
}

// listVolumes takes all Nodes, because they show which labels stand for a single node, and who else can use a volume.
func listVolumes(ctx context.Context, client *kube.Client, nodes []NodeView) *nodeVolumes {
	opts := metav1.ListOptions{Limit: 10 * pageSize} // storage objects are much smaller than Nodes
	attachments := map[string][]string{}
	err := kube.Each(ctx, client, kube.Ref{Resource: status.VolumeAttachments.GroupVersionResource}, opts, func(a *storagev1.VolumeAttachment) error {
		attachments[a.Spec.NodeName] = append(attachments[a.Spec.NodeName], a.Name)
		return nil
	})
	if err != nil {
		return &nodeVolumes{err: err}
	}

	type boundVolume struct {
		claim    string
		affinity *corev1.NodeSelector
	}
	var bound []boundVolume
	index := status.NewNodeIndex()
	err = kube.Each(ctx, client, kube.Ref{Resource: status.PersistentVolumes.GroupVersionResource}, opts, func(v *corev1.PersistentVolume) error {
		claim, affinity := v.Spec.ClaimRef, v.Spec.NodeAffinity
		isBound := v.Status.Phase == corev1.VolumeBound && claim != nil
		if isBound && affinity != nil && affinity.Required != nil {
			index.TrackKeys(affinity.Required)
			bound = append(bound, boundVolume{claim: claim.Namespace + "/" + claim.Name, affinity: affinity.Required})
		}
		return nil
	})
	if err != nil {
		return &nodeVolumes{err: err}
	}

	for i := range nodes {
		index.Add(nodes[i].Name, nodes[i].Labels)
	}
	localClaims := map[string][]string{}
	for _, v := range bound {
		if names := index.NodesOf(v.affinity).UnsortedList(); len(names) == 1 {
			localClaims[names[0]] = append(localClaims[names[0]], v.claim)
		}
	}
	return &nodeVolumes{attachments: attachments, localClaims: localClaims}
}
