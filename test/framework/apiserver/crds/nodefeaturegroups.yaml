# NodeFeatureGroup of Node Feature Discovery, reduced to the published fields that tests need.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nodefeaturegroups.nfd.k8s-sigs.io
  annotations:
    # The API server requires this annotation for groups under k8s.io and kubernetes.io.
    api-approved.kubernetes.io: "unapproved, for tests only"
spec:
  group: nfd.k8s-sigs.io
  names: {plural: nodefeaturegroups, singular: nodefeaturegroup, kind: NodeFeatureGroup, listKind: NodeFeatureGroupList}
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            type: object
            properties:
              nodes:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string}
