---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: removals.unstale.dev
spec:
  group: unstale.dev
  names:
    kind: Removal
    listKind: RemovalList
    plural: removals
    singular: removal
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .time
      name: Time
      type: string
    - jsonPath: .target
      name: Target
      type: string
    - jsonPath: .reason
      name: Reason
      type: string
    - jsonPath: .count
      name: Count
      type: integer
    - jsonPath: .objects
      name: Objects
      type: string
    - jsonPath: .nodes
      name: Nodes
      type: string
    - jsonPath: .agent
      name: Agent
      priority: 1
      type: string
    - jsonPath: .metadata.labels.unstale\.dev/report
      name: Report
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Removal records what one agent removed from one target, for one
          reason, within a few seconds. It is never updated. Together, the Removals
          are the history, which "unstale undo --since" restores from. One with the
          reason Backup instead holds objects that the agent was about to delete.
          Agents delete the oldest once the backups exceed 64 MiB, or the others 32
          MiB.
        properties:
          agent:
            description: Agent is the name of the node whose agent made the removals.
            maxLength: 253
            type: string
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          count:
            description: Count is the number of removals, of which there is one for
              each node and object. It is 0 for a backup.
            format: int64
            type: integer
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          nodes:
            description: Nodes names the first nodes whose state was removed, and
              counts the others.
            maxLength: 1024
            type: string
          objects:
            description: Objects names the first objects that lost entries or were
              deleted, and counts the others.
            maxLength: 1024
            type: string
          reason:
            description: Reason is NodeNotFound or AgentStopped. For node recovery,
              it is NodeTainted, NodeUntainted or NodeDeleted. It is Unconfirmed if
              the agent could not find out whether its write was applied, and Backup
              if the records hold the content of objects.
            maxLength: 63
            type: string
          records:
            description: Records is an undo file of at most 4 MiB, compressed with
              gzip. It has the removed entries. Only a backup has the content of objects.
            format: byte
            maxLength: 1400000
            type: string
          target:
            description: Target is the name of the target in the configuration.
            maxLength: 253
            type: string
          time:
            description: Time is the time of the first record.
            format: date-time
            type: string
        type: object
    served: true
    storage: true
    subresources: {}
