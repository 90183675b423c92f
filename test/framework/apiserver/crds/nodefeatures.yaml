# NodeFeature of Node Feature Discovery, written from its published fields.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nodefeatures.nfd.k8s-sigs.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: nfd.k8s-sigs.io
  names: {plural: nodefeatures, singular: nodefeature, kind: NodeFeature, listKind: NodeFeatureList}
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              labels: {type: object, additionalProperties: {type: string}}
              features:
                type: object
                properties:
                  flags:
                    type: object
                    additionalProperties:
                      type: object
                      properties:
                        elements: {type: object, additionalProperties: {type: object}}
                  attributes:
                    type: object
                    additionalProperties:
                      type: object
                      properties:
                        elements: {type: object, additionalProperties: {type: string}}
                  instances:
                    type: object
                    additionalProperties:
                      type: object
                      properties:
                        elements:
                          type: array
                          items:
                            type: object
                            properties:
                              attributes: {type: object, additionalProperties: {type: string}}
