apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: sweepreports.unstale.dev
spec:
  group: unstale.dev
  scope: Cluster
  names:
    kind: SweepReport
    listKind: SweepReportList
    plural: sweepreports
    singular: sweepreport
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Mode
      type: string
      jsonPath: .status.mode
      description: Enforce, or Report where nothing is removed.
    - name: Stale
      type: integer
      jsonPath: .status.stale
      description: Entries whose nodes are gone.
    - name: Removed
      type: integer
      jsonPath: .status.removed
      description: Entries that were removed, all told.
    - name: Problems
      type: integer
      jsonPath: .status.problems
      description: Targets that something is wrong with; status.targets says what.
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: A SweepReport is where the agents of unstale say what they do and find. It has no spec; only the agents write it.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          status:
            type: object
            description: What the agents say.
            properties:
              mode:
                type: string
                description: Enforce if agents remove entries from any target or kernel table. Report if they remove nothing.
              kernelMode:
                type: string
                description: Enforce if agents remove entries from any kernel table. Absent if no kernel tables are configured.
              stale:
                type: integer
                format: int64
                description: How many entries are stale, of all targets.
              removed:
                type: integer
                format: int64
                description: How many entries were removed, of all targets, all told.
              problems:
                type: integer
                format: int64
                description: How many targets something is wrong with, and how many agents refused a new configuration.
              nodes:
                type: object
                description: Each agent's configuration, by its node's name. That of an agent that stops goes.
                x-kubernetes-map-type: atomic
                additionalProperties:
                  type: object
                  properties:
                    config:
                      type: string
                      description: The first 12 hex digits of the SHA-256 of the configuration in use. Agents with the same do the same.
                    generation:
                      type: integer
                      format: int64
                      description: How many configurations the agent's process has applied.
                    applied:
                      type: boolean
                      description: Whether the configuration file, as it is now, is in use. If not, the agent's log says why.
              targets:
                type: object
                description: What the last sweep of each configured target found, by its name.
                additionalProperties:
                  type: object
                  properties:
                    mode:
                      type: string
                      description: Enforce, or Report where nothing is removed.
                    state:
                      type: string
                      description: OK, NotInstalled, TooManyStale, Invalid, Unavailable or Forbidden; docs/reasons.md explains them.
                    owner:
                      type: string
                      description: The agent that looked, by its node's name.
                    entries:
                      type: integer
                      format: int64
                      description: Entries that are there.
                    stale:
                      type: integer
                      format: int64
                      description: Of these, those whose nodes are gone. They wait, or would be removed but for mode Report.
                    staleNames:
                      type: array
                      description: The names of the first 100 of them; of the nodes, or where each node has an object, of the objects.
                      items:
                        type: string
                    removed:
                      type: integer
                      format: int64
                      description: Entries that were removed, all told.
                    lastRemoval:
                      type: string
                      format: date-time
                      description: When one was last removed.
                    message:
                      type: string
                      description: What is wrong, and what to do.
                    lastSweep:
                      type: string
                      format: date-time
                      description: When the sweep was that this is from. Later ones that found the same are not written at once.
              recovery:
                type: object
                description: What the recovery of Nodes that stay Unknown remembers.
                properties:
                  highWaterMark:
                    type: integer
                    format: int64
                    description: The most Nodes that there were.
                  lastDeletion:
                    type: string
                    format: date-time
                    description: When a Node was last deleted.
