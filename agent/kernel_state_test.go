package agent

import (
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestKernelState sums up two tables, of which the second works.
func TestKernelState(t *testing.T) {
	now := time.Now()
	for name, test := range map[string]struct {
		state    v1alpha1.State // of the first table; empty if it has no result
		age      time.Duration  // of that result, and of the configuration
		enforced []string       // the targets of one name in enforce
		want     gossip.KernelState
	}{
		"works":                     {state: v1alpha1.OK, age: 11 * time.Minute, want: gossip.KernelOK},
		"no result yet":             {age: time.Second, want: gossip.KernelPending},
		"the first check hangs":     {age: time.Minute, want: gossip.KernelFailing},
		"a later check hangs":       {state: v1alpha1.OK, age: time.Hour, want: gossip.KernelFailing},
		"a capability is missing":   {state: v1alpha1.Forbidden, want: gossip.KernelFailing},
		"the map has another shape": {state: v1alpha1.Invalid, want: gossip.KernelFailing},
		"missing, and not enforced": {state: v1alpha1.NotInstalled, enforced: []string{"widgets"}, want: gossip.KernelOK},
		"missing, but enforced":     {state: v1alpha1.NotInstalled, enforced: []string{"first"}, want: gossip.KernelNotInstalled},
		"the name has another":      {state: v1alpha1.NotInstalled, enforced: []string{"first", "second"}, want: gossip.KernelOK},
	} {
		t.Run(name, func(t *testing.T) {
			results := map[string]*status.TargetReport{
				"first":  nil,
				"second": {Result: v1alpha1.Result{State: v1alpha1.OK, LastSweepTime: metav1.NewTime(now)}},
			}
			started := now.Add(-test.age)
			if test.state != "" {
				results["first"] = &status.TargetReport{Result: v1alpha1.Result{State: test.state, LastSweepTime: metav1.NewTime(started)}}
			}
			framework.Equal(t, kernelState(results, map[string][]string{"name": test.enforced}, started, now), test.want)
		})
	}
}
