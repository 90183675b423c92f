package telemetry

import (
	"fmt"
	"strings"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// emitChanges writes the log entries and Events for the changed findings of one resource.
func (r *Recorder) emitChanges(report *status.TargetReport, resource *status.ResourceReport, changes []verdict.Finding) {
	object := resource.ObjectReference()
	log := r.opts.Logger.With(zap.String("target", report.Target))
	removed := sets.New[string]()
	var reason verdict.Reason
	for _, f := range changes {
		switch {
		case report.Kind == kernel.Kind:
			kernel.LogFinding(log, resource.Name, f)
		case report.Kind == noderecovery.Kind:
			r.emitRecovery(log, object, f)
		case f.Removed && report.Kind == status.KindObjects && object.Kind != "":
			r.opts.Events.Event(&object, corev1.EventTypeNormal, string(f.Reason), status.DeletionMessage(report.Target, f.Key))
		case f.Removed:
			removed.Insert(f.Key)
			reason = f.Reason
		case f.Reason == verdict.AgentWithoutNode:
			log.Warn("agent is running without a Node", zap.String("key", f.Key), zap.String("reason", string(f.Reason)))
			if object.Kind != "" {
				r.Warn(object, string(f.Reason), f.Key+": "+f.Message)
			}
		}
	}
	if len(removed) > 0 && object.Kind != "" {
		r.opts.Events.Event(&object, corev1.EventTypeNormal, string(reason), removalMessage(report.Target, sets.List(removed)))
	}
}

var recoveryEvents = map[verdict.Verdict]struct{ reason, message string }{
	noderecovery.Taint:   {"NodeTainted", "added the taint node.kubernetes.io/out-of-service=unstale"},
	noderecovery.Untaint: {"NodeUntainted", "removed the taint node.kubernetes.io/out-of-service=unstale"},
	noderecovery.Prune:   {"NodeDeleted", "deleted the Node"},
}

// emitRecovery records the metric and Event for a node recovery action, or for a refusal.
func (r *Recorder) emitRecovery(log *zap.Logger, node corev1.ObjectReference, f verdict.Finding) {
	if f.Done {
		event := recoveryEvents[f.Verdict]
		r.opts.Metrics.recoveries.WithLabelValues(string(f.Verdict)).Inc()
		r.opts.Events.Event(&node, corev1.EventTypeNormal, event.reason, event.message+": "+f.Message)
	} else if f.Verdict == noderecovery.Refuse {
		r.opts.Metrics.refusals.WithLabelValues(string(f.Reason)).Inc()
		log.Warn("node recovery refused", zap.String("key", f.Key), zap.String("reason", string(f.Reason)), zap.String("message", f.Message))
		r.Warn(node, string(f.Reason), "neither tainted nor deleted: "+f.Message)
	}
}

// removalMessage returns the message of the Event for removed entries, listing as many keys as fit.
func removalMessage(target string, keys []string) string {
	listed := keys[:min(len(keys), maxEventKeys)]
	for len(listed) > 1 && len(strings.Join(listed, "")) > maxEventKeysLength {
		listed = listed[:len(listed)-1]
	}
	noun := "keys"
	if len(keys) == 1 {
		noun = "key"
	}
	message := fmt.Sprintf("removed %d %s (target %s): %s", len(keys), noun, target, strings.Join(listed, ", "))
	if more := len(keys) - len(listed); more > 0 {
		message += fmt.Sprintf(" and %d more", more)
	}
	return message
}
