apiVersion: batch/v1
kind: Job
metadata: {name: node-collector-50f, namespace: trivy-system, labels: {app.kubernetes.io/managed-by: trivy-operator, node-info.collector: Trivy, trivy-operator.resource.kind: Node, trivy-operator.resource.name: worker-1}}
spec: {template: {spec: {restartPolicy: Never, nodeSelector: {kubernetes.io/hostname: worker-1}, containers: [{name: collector, image: collector}]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: node-collector-51f, namespace: trivy-system, labels: {app.kubernetes.io/managed-by: trivy-operator, node-info.collector: Trivy, trivy-operator.resource.kind: Node, trivy-operator.resource.name: worker-2}}
spec: {template: {spec: {restartPolicy: Never, nodeSelector: {kubernetes.io/hostname: worker-2}, containers: [{name: collector, image: collector}]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: node-collector-52f, namespace: trivy-system, labels: {app.kubernetes.io/managed-by: trivy-operator, node-info.collector: Trivy, trivy-operator.resource.kind: Node, trivy-operator.resource.name: worker-10}}
spec: {template: {spec: {restartPolicy: Never, nodeSelector: {kubernetes.io/hostname: worker-10}, containers: [{name: collector, image: collector}]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: node-collector-7aa, namespace: trivy-system, labels: {app.kubernetes.io/managed-by: trivy-operator, trivy-operator.resource.kind: ReplicaSet, trivy-operator.resource.name: worker-2}}
spec: {template: {spec: {restartPolicy: Never, nodeSelector: {kubernetes.io/hostname: worker-2}, containers: [{name: collector, image: collector}]}}}
