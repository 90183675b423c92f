apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kured, namespace: kube-system, annotations: {weave.works/kured-node-lock: '{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00.003289538Z","TTL":0}'}}
spec: {selector: {matchLabels: {name: kured}}, template: {metadata: {labels: {name: kured}}, spec: {containers: [{name: kured, image: kured}]}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: other, namespace: kube-system, annotations: {weave.works/kured-node-lock: '{"nodeID":"worker-1","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00.003289538Z","TTL":0}'}}
spec: {selector: {matchLabels: {name: other}}, template: {metadata: {labels: {name: other}}, spec: {containers: [{name: kured, image: kured}]}}}
