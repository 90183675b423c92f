# Install with "kubectl apply -k deploy/manifests". On the first install, run it twice: the SweepReport can only be
# created once its CRD is established.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [setup.yaml, unstale.yaml]
# Set newName and newTag to an image that your nodes can pull.
images:
- name: ghcr.io/unstale/unstale
  newName: ghcr.io/unstale/unstale
  newTag: dev
