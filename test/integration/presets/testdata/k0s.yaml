apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: controlnodes.autopilot.k0sproject.io}
spec:
  group: autopilot.k0sproject.io
  scope: Cluster
  names: {plural: controlnodes, kind: ControlNode}
  versions:
  - name: v1beta2
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: autopilot.k0sproject.io/v1beta2
kind: ControlNode
metadata: {name: worker-1, labels: {kubernetes.io/hostname: worker-1}, annotations: {autopilot.k0sproject.io/mode: controller+worker}}
status: {addresses: [{type: Hostname, address: worker-1}]}
---
# The kubelet of this controller overrides its hostname.
apiVersion: autopilot.k0sproject.io/v1beta2
kind: ControlNode
metadata: {name: machine-b, labels: {kubernetes.io/hostname: worker-2}, annotations: {autopilot.k0sproject.io/mode: controller+worker}}
status: {addresses: [{type: Hostname, address: worker-2}]}
---
apiVersion: autopilot.k0sproject.io/v1beta2
kind: ControlNode
metadata: {name: worker-10, labels: {kubernetes.io/hostname: worker-10}, annotations: {autopilot.k0sproject.io/mode: controller+worker, test.unstale.dev/kept: ReportOnly}}
status: {addresses: [{type: Hostname, address: worker-10}]}
---
# A running controller without a kubelet.
apiVersion: autopilot.k0sproject.io/v1beta2
kind: ControlNode
metadata: {name: of-no-node, labels: {kubernetes.io/hostname: of-no-node}, annotations: {autopilot.k0sproject.io/mode: controller}}
status: {addresses: [{type: Hostname, address: of-no-node}]}
