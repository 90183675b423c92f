# NodeResourceTopology of the noderesourcetopology API, written from its published fields.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: noderesourcetopologies.topology.node.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: topology.node.k8s.io
  names: {plural: noderesourcetopologies, singular: noderesourcetopology, kind: NodeResourceTopology, listKind: NodeResourceTopologyList}
  scope: Cluster
  versions:
  - name: v1alpha2
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          topologyPolicies: {type: array, items: {type: string}}
          attributes: {type: array, items: {type: object, properties: {name: {type: string}, value: {type: string}}}}
          zones:
            type: array
            items:
              type: object
              properties:
                name: {type: string}
                type: {type: string}
                parent: {type: string}
                costs: {type: array, items: {type: object, properties: {name: {type: string}, value: {type: integer}}}}
                attributes: {type: array, items: {type: object, properties: {name: {type: string}, value: {type: string}}}}
                resources:
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      capacity: {x-kubernetes-int-or-string: true}
                      allocatable: {x-kubernetes-int-or-string: true}
                      available: {x-kubernetes-int-or-string: true}
