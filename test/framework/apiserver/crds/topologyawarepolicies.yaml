# TopologyAwarePolicy of the NRI plugins, reduced to the published fields that tests need.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: topologyawarepolicies.config.nri
spec:
  group: config.nri
  names: {plural: topologyawarepolicies, singular: topologyawarepolicy, kind: TopologyAwarePolicy, listKind: TopologyAwarePolicyList}
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            type: object
            required: [nodes]
            properties:
              nodes:
                type: object
                additionalProperties:
                  type: object
                  required: [status, generation]
                  properties:
                    status: {type: string, enum: [Success, Failure]}
                    generation: {type: integer, format: int64}
                    errors: {type: string}
                    timestamp: {type: string, format: date-time}
