package telemetry

import (
	"fmt"
	"strings"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

func (r *Recorder) emitChanges(report *status.TargetReport, resource *status.ResourceReport, changes []verdict.Finding) {
	object := resource.ObjectReference()
	log := r.opts.Logger.With(zap.String("target", report.Target))
	switch report.Kind {
	case kernel.Kind:
		for _, finding := range changes {
			kernel.LogFinding(log, resource.Name, finding)
		}
	case noderecovery.Kind:
		for _, finding := range changes {
			r.emitRecovery(log, object, finding)
		}
	default:
		r.emitSweepChanges(log, report, object, changes)
	}
}

// emitSweepChanges does not log removals, because their undo records are already in the log.
func (r *Recorder) emitSweepChanges(
	log *zap.Logger, report *status.TargetReport, object corev1.ObjectReference, changes []verdict.Finding,
) {
	removedKeys := sets.New[string]()
	var removalReason verdict.Reason
	var warning string
	canEmitEvents := object.Kind != "" // an Event needs the kind of its object, which may be unknown

	for _, finding := range changes {
		reason := string(finding.Reason)
		switch {
		case finding.Removed && report.Kind == status.KindObjects:
			if canEmitEvents {
				r.opts.Events.Eventf(&object, corev1.EventTypeNormal, reason, "deleted the stale object of node %s (target %s)", finding.Key, report.Target)
			}
		case finding.Removed:
			removedKeys.Insert(finding.Key)
			removalReason = finding.Reason
			if finding.Message == status.CompletesDeletion {
				warning = "; " + finding.Message
			}
		case finding.Reason == verdict.AgentWithoutNode:
			log.Warn("agent is running without a Node", zap.String("key", finding.Key), zap.String("reason", reason))
			if canEmitEvents {
				r.Warn(object, reason, finding.Key+": "+finding.Message)
			}
		}
	}

	if len(removedKeys) > 0 && canEmitEvents {
		message := removalMessage(report.Target, sets.List(removedKeys)) + warning
		r.opts.Events.Event(&object, corev1.EventTypeNormal, string(removalReason), message)
	}
}

var recoveryMessages = map[verdict.Verdict]string{
	noderecovery.Taint:   "added the taint node.kubernetes.io/out-of-service=unstale",
	noderecovery.Untaint: "removed the taint node.kubernetes.io/out-of-service=unstale",
	noderecovery.Prune:   "deleted the Node",
}

func (r *Recorder) emitRecovery(log *zap.Logger, node corev1.ObjectReference, finding verdict.Finding) {
	switch {
	case finding.Done:
		reason := string(noderecovery.ActionReasons[finding.Verdict])
		r.opts.Metrics.recoveries.WithLabelValues(string(finding.Verdict)).Inc()
		r.opts.Events.Event(&node, corev1.EventTypeNormal, reason, recoveryMessages[finding.Verdict]+": "+finding.Message)
	case finding.Verdict == noderecovery.Refuse:
		reason := string(finding.Reason)
		r.opts.Metrics.refusals.WithLabelValues(reason).Inc()
		log.Warn("node recovery refused",
			zap.String("key", finding.Key), zap.String("reason", reason), zap.String("message", finding.Message))
		r.Warn(node, reason, "node recovery refused: "+finding.Message)
	}
}

// removalMessage always lists the first key.
func removalMessage(target string, keys []string) string {
	listed := min(len(keys), maxEventKeys)
	for listed > 1 && len(strings.Join(keys[:listed], "")) > maxEventKeysLength {
		listed--
	}
	return fmt.Sprintf("removed the state of %s (target %s): %s", phrase.Count(len(keys), "node"), target, phrase.List(keys, listed))
}
