package advice

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// DaemonSet holds the fields that show the progress of a rollout.
type DaemonSet struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		UpdateStrategy struct {
			RollingUpdate struct {
				MaxUnavailable *intstr.IntOrString `json:"maxUnavailable"`
			} `json:"rollingUpdate"`
		} `json:"updateStrategy"`
	} `json:"spec"`
	Status struct {
		Desired     int `json:"desiredNumberScheduled"`
		Updated     int `json:"updatedNumberScheduled"`
		Unavailable int `json:"numberUnavailable"`
	} `json:"status"`
}

// RolloutStep returns what to do if unavailable agents keep a DaemonSet from replacing the others, or else "".
func RolloutStep(d *DaemonSet) string {
	s := d.Status
	limit, err := intstr.GetScaledValueFromIntOrPercent(d.Spec.UpdateStrategy.RollingUpdate.MaxUnavailable, s.Desired, true)
	if err != nil || s.Updated >= s.Desired || s.Unavailable < limit { // the strategy OnDelete has no limit
		return ""
	}
	return fmt.Sprintf("DaemonSet %s/%s has updated %d of %d agents, and replaces no more while %d are unavailable. If that lasts, read the Events of their pods. "+
		"If their nodes are dead or full, upgrade the release again with --reset-then-reuse-values --set updateStrategy.rollingUpdate.maxUnavailable=%d.",
		d.Metadata.Namespace, d.Metadata.Name, s.Updated, s.Desired, s.Unavailable, s.Unavailable+1)
}
