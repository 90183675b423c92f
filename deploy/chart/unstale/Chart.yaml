apiVersion: v2
name: unstale
description: A garbage collector for per-node state in Kubernetes.
home: https://github.com/unstale/unstale
sources: [https://github.com/unstale/unstale]
type: application
version: 0.1.0
appVersion: dev
# Kubernetes 1.30 enables ValidatingAdmissionPolicy and the node name claim in service account tokens by default.
kubeVersion: ">=1.30.0-0"
