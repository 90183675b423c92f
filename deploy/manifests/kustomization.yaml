# Install with "kubectl apply -k deploy/manifests". On the first install, run it twice: the SweepReport can only be
# created once its CRD is established.
#
# Setting "namespace:" here does not work, because the agents' configuration and the admission policies also name the
# namespace, in text that Kustomize does not change. For another namespace, render the chart with "helm template".
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [setup.yaml, unstale.yaml]
# Set newName and newTag to an image that your nodes can pull.
images:
- name: ghcr.io/unstale/unstale
  newName: ghcr.io/unstale/unstale
  newTag: dev
