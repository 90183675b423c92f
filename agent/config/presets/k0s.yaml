summary: >-
  k0s ControlNodes of controllers that were also workers, and whose Node is deleted. Report-only, because a controller
  can keep running without its Node.
impact: >-
  An Autopilot update that selects the removed controller updates no controller, because it needs all of them to be
  ready.
upstream: Leaks. k0s leaves it to the administrator to delete the ControlNode of a removed controller.
manualStep: >-
  If the controller is gone too, and not only its Node, run `kubectl delete controlnode $OBJECT` in this cluster. In
  that case, also make $OBJECT leave etcd if it is still a member, as the k0s page "Remove or replace a controller"
  describes.
---
# Written by each controller when it starts. A controller without a kubelet never has a Node, so unstale cannot tell
# whether it is gone, and skips it.
#
# Checked against k0sproject/k0s@dff90ce (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: k0s-control-nodes
  resource: {group: autopilot.k0sproject.io, version: v1beta2, resource: controlnodes}
  matchAnnotations: {autopilot.k0sproject.io/mode: controller+worker}
  nodeName: {label: kubernetes.io/hostname} # the kubelet's name, which can differ from the object's
  trusted: true
  reportOnly: true
