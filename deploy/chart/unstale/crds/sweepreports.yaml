---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: sweepreports.unstale.dev
spec:
  group: unstale.dev
  names:
    kind: SweepReport
    listKind: SweepReportList
    plural: sweepreports
    singular: sweepreport
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.mode
      name: Mode
      type: string
    - jsonPath: .status.paused
      name: Paused
      type: boolean
    - jsonPath: .status.stale
      name: Stale
      type: integer
    - jsonPath: .status.blocked
      name: Blocked
      type: integer
    - jsonPath: .status.removed
      name: Removed
      type: integer
    - jsonPath: .status.lastHeartbeatTime
      name: Heartbeat
      type: date
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: SweepReport summarizes the configuration and findings of the
          unstale agents. It has no spec.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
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
          status:
            description: Status is written by the agents.
            properties:
              absentAgents:
                additionalProperties:
                  description: State is the reason for the health of a target, or
                    of all agents.
                  type: string
                description: AbsentAgents maps each node whose agent is expected but
                  absent to a reason. That is AgentsUnreachable if gossip cannot reach
                  its ready pod, NotSwept if the Node is Ready but the pod has been
                  unready for two minutes, and Pending until that has been checked.
                  The last two apply only if kernel tables are configured. Static
                  peers are listed by address.
                type: object
                x-kubernetes-map-type: atomic
              blocked:
                default: 0
                description: Blocked is the number whose Node is deleted, but that
                  unstale keeps, for example because of a finalizer.
                format: int64
                type: integer
              conditions:
                description: Conditions holds the Ready condition, whose reason is
                  the most severe state of the agents and targets. It is True for
                  OK and Partial, Unknown for Pending and NoAgents, and otherwise
                  False. It is current only if lastHeartbeatTime is recent.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      default: ""
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              deletedNodes:
                description: DeletedNodes lists the most recently deleted Nodes, newest
                  first, so that this knowledge outlives the agents that observed
                  the deletions. A Node that registers again leaves the list.
                items:
                  description: DeletedNode records the deletion of a Node.
                  properties:
                    controlPlane:
                      description: ControlPlane is true if the Node had a control
                        plane or etcd role label. Only a sweep that names such a node
                        releases its locks.
                      type: boolean
                    deletionTime:
                      description: DeletionTime is when an agent observed the deletion.
                        A maxStale hold ends one hour later.
                      format: date-time
                      type: string
                    held:
                      description: Held is true if a maxStale hold has started for
                        the node, so that the next owner of a resource continues it.
                      type: boolean
                    hostname:
                      description: Hostname is the Node's kubernetes.io/hostname label,
                        if it differed from the name.
                      type: string
                    name:
                      description: Name is the name of the Node.
                      type: string
                    nodeCount:
                      description: NodeCount is the number of Nodes just before the
                        deletion, and counts as a drop by one. Agents keep a stored
                        value, but record new deletions in nodeHistory.
                      format: int64
                      type: integer
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-type: atomic
              kernelTables:
                additionalProperties:
                  description: Mode determines whether stale state is removed. Only
                    Enforce permits writes.
                  type: string
                description: KernelTables holds the mode of each kernel table in the
                  reporter's configuration, for the operating systems on which agents
                  run. For their results, see nodes.
                type: object
                x-kubernetes-map-type: atomic
              lastHeartbeatTime:
                description: LastHeartbeatTime is updated every minute. The status
                  is out of date if it is more than three minutes old.
                format: date-time
                type: string
              live:
                default: 0
                description: Live is the number of entries and objects whose Node
                  exists, or that belong to no node.
                format: int64
                type: integer
              mode:
                description: Mode is Enforce if any target or kernel table is in Enforce
                  mode, and Report otherwise.
                type: string
              nodeHistory:
                description: NodeHistory holds the number of Nodes and its recent
                  drops, so that any agent can notice a mass deletion, even if none
                  has watched it.
                properties:
                  count:
                    description: Count is the number of Nodes that an agent has last
                      seen.
                    format: int64
                    type: integer
                  drops:
                    description: Drops lists the decreases of the number, oldest first.
                      It holds up to three for each minute, and covers the 130 minutes
                      before the newest.
                    items:
                      description: NodeDrop is a decrease in the number of Nodes.
                        maxStale limits how far To may be below the largest From in
                        the hour up to it.
                      properties:
                        deletionTime:
                          description: DeletionTime is when an agent observed the
                            decrease.
                          format: date-time
                          type: string
                        from:
                          description: From is the number of Nodes before the decrease.
                          format: int64
                          type: integer
                        to:
                          description: To is the number of Nodes after it.
                          format: int64
                          type: integer
                      type: object
                    type: array
                    x-kubernetes-list-type: atomic
                  newestTime:
                    description: NewestTime is the latest creationTimestamp of a Node
                      at the time of the count. Newer Nodes cannot make up for missing
                      ones.
                    format: date-time
                    type: string
                type: object
              nodes:
                additionalProperties:
                  description: AgentStatus describes the configuration and the kernel
                    tables of one agent.
                  properties:
                    applied:
                      description: Applied is false if the agent rejected the latest
                        change to its configuration file.
                      type: boolean
                    configHash:
                      description: ConfigHash identifies the configuration file in
                        use, apart from its comments, its layout, gossip and http.
                        unstale validate prints it.
                      type: string
                    generation:
                      description: Generation is the number of configurations that
                        the agent has applied since it started.
                      format: int64
                      type: integer
                    kernelState:
                      description: KernelState is Pending until each of the node's
                        kernel tables has a result, Unavailable if one fails, and
                        NotInstalled if a name in enforce has none of its tables on
                        the node. It is omitted if the tables work, or if none is
                        configured.
                      type: string
                    missing:
                      description: Missing is true if the agent has left gossip without
                        shutting down, as when its node fails. Its entry is removed
                        after an hour, or when its Node is deleted.
                      type: boolean
                    paused:
                      description: Paused is true if the agent removes nothing, because
                        its configuration file says so or is invalid.
                      type: boolean
                  type: object
                description: Nodes holds the status of each agent, keyed by node name.
                  An agent's entry is removed when it shuts down.
                type: object
                x-kubernetes-map-type: atomic
              paused:
                default: false
                description: Paused is true if the reporter is paused, because its
                  configuration file says so or is invalid. Other agents may not have
                  stopped yet; see nodes.
                type: boolean
              recovery:
                description: Recovery holds the state of node recovery, so that its
                  limits still apply after another pruner takes over.
                properties:
                  highWaterMark:
                    description: HighWaterMark is the largest number of Nodes observed,
                      of which maxUnhealthy is a percentage. It is lowered to the
                      current number after an hour without a Node to recover.
                    format: int64
                    type: integer
                  lastDeletionTime:
                    description: LastDeletionTime is when a pruner last deleted a
                      Node, according to the API server's clock. It has microsecond
                      precision so that two pruners never write the same value.
                    format: date-time
                    type: string
                type: object
              removed:
                default: 0
                description: Removed is the total number of entries removed from all
                  targets.
                format: int64
                type: integer
              reporter:
                description: Reporter is the name of the node whose agent wrote the
                  last heartbeat.
                type: string
              stale:
                default: 0
                description: Stale is the number whose Node is deleted, and that unstale
                  removes in Enforce mode, now or after a wait.
                format: int64
                type: integer
              targets:
                description: Targets holds the status of each configured target, sorted
                  by name.
                items:
                  description: TargetStatus is the status of one target, summed over
                    its owners.
                  properties:
                    blocked:
                      default: 0
                      description: Blocked is the number whose Node is deleted, but
                        that unstale keeps, for example because of a finalizer.
                      format: int64
                      type: integer
                    incompleteSince:
                      description: IncompleteSince is set while the owners' results
                        do not cover the target, as during a change of owner. The
                        target keeps its last result for two minutes, plus one sweep
                        interval if it has owners, and then becomes NotSwept.
                      format: date-time
                      type: string
                    lastRemovalTime:
                      description: LastRemovalTime is when an entry was last removed
                        from the target.
                      format: date-time
                      type: string
                    lastSweepTime:
                      description: LastSweepTime is the time of the oldest sweep that
                        the result covers.
                      format: date-time
                      type: string
                    live:
                      default: 0
                      description: Live is the number of entries and objects whose
                        Node exists, or that belong to no node.
                      format: int64
                      type: integer
                    message:
                      description: Message is a human-readable explanation of the
                        state.
                      type: string
                    mode:
                      description: Mode is Enforce if stale entries are removed, and
                        Report if they are only reported.
                      type: string
                    name:
                      description: Name is the name of the target in the configuration.
                      type: string
                    owners:
                      description: Owners lists the agents that sweep the target's
                        resources, with the results of each.
                      items:
                        description: OwnerStatus is the status of the resources of
                          a target that one agent owns.
                        properties:
                          blocked:
                            default: 0
                            description: Blocked is the number whose Node is deleted,
                              but that unstale keeps, for example because of a finalizer.
                            format: int64
                            type: integer
                          lastProgressTime:
                            description: LastProgressTime is when the owner last finished
                              any resource, to within a minute. The row no longer
                              counts once this time is older than 1.1 sweep intervals
                              plus two minutes.
                            format: date-time
                            type: string
                          lastSweepTime:
                            description: LastSweepTime is the time of the oldest sweep
                              that the result covers.
                            format: date-time
                            type: string
                          live:
                            default: 0
                            description: Live is the number of entries and objects
                              whose Node exists, or that belong to no node.
                            format: int64
                            type: integer
                          message:
                            description: Message is a human-readable explanation of
                              the state.
                            type: string
                          mode:
                            description: Mode is Enforce if stale entries are removed,
                              and Report if they are only reported.
                            type: string
                          name:
                            description: Name is the name of the owner's node.
                            type: string
                          stale:
                            default: 0
                            description: Stale is the number whose Node is deleted,
                              and that unstale removes in Enforce mode, now or after
                              a wait.
                            format: int64
                            type: integer
                          staleNames:
                            description: StaleNames lists the nodes that have stale
                              entries or objects, sorted. It holds at most 50 names.
                            items:
                              type: string
                            type: array
                            x-kubernetes-list-type: atomic
                          state:
                            description: 'State is the outcome of the last sweep:
                              OK, NotInstalled, Pending, NotSwept, TooManyStale, Invalid,
                              Unavailable or Forbidden.'
                            type: string
                          sweptResources:
                            description: SweptResources is the number of resources
                              that the result covers. An objects target counts as
                              one resource.
                            format: int64
                            type: integer
                          totalResources:
                            description: TotalResources is the number of resources
                              in the target when they were last listed. It is 0 if
                              their type is not served.
                            format: int64
                            type: integer
                          unverified:
                            default: 0
                            description: Unverified is the number whose name belongs
                              to no Node, but is not known to have been the name of
                              one.
                            format: int64
                            type: integer
                          upcoming:
                            description: Upcoming lists the taints and deletions that
                              node recovery is waiting to apply, soonest first. It
                              holds at most 50, and none in Report mode.
                            items:
                              description: UpcomingAction is a coming action of node
                                recovery on a Node. It does not happen if the Node
                                returns, or if a safety check then refuses it.
                              properties:
                                action:
                                  description: Action is Taint, or Prune for the deletion
                                    of the Node.
                                  type: string
                                dueTime:
                                  description: DueTime is the earliest time of the
                                    action. If it is missing, the action can happen
                                    at any moment.
                                  format: date-time
                                  type: string
                                node:
                                  description: Node is the name of the Node.
                                  type: string
                              required:
                              - action
                              - node
                              type: object
                            type: array
                            x-kubernetes-list-type: atomic
                        required:
                        - name
                        type: object
                      type: array
                      x-kubernetes-list-type: atomic
                    removed:
                      description: Removed is the total number of entries removed
                        from the target.
                      format: int64
                      type: integer
                    stale:
                      default: 0
                      description: Stale is the number whose Node is deleted, and
                        that unstale removes in Enforce mode, now or after a wait.
                      format: int64
                      type: integer
                    staleNames:
                      description: StaleNames lists the nodes that have stale entries
                        or objects, sorted. It holds at most 50 names.
                      items:
                        type: string
                      type: array
                      x-kubernetes-list-type: atomic
                    state:
                      description: 'State is the outcome of the last sweep: OK, NotInstalled,
                        Pending, NotSwept, TooManyStale, Invalid, Unavailable or Forbidden.'
                      type: string
                    sweptResources:
                      description: SweptResources is the number of resources that
                        the result covers. An objects target counts as one resource.
                      format: int64
                      type: integer
                    totalResources:
                      description: TotalResources is the number of resources in the
                        target when they were last listed. It is 0 if their type is
                        not served.
                      format: int64
                      type: integer
                    unverified:
                      default: 0
                      description: Unverified is the number whose name belongs to
                        no Node, but is not known to have been the name of one.
                      format: int64
                      type: integer
                    upcoming:
                      description: Upcoming lists the taints and deletions that node
                        recovery is waiting to apply, soonest first. It holds at most
                        50, and none in Report mode.
                      items:
                        description: UpcomingAction is a coming action of node recovery
                          on a Node. It does not happen if the Node returns, or if
                          a safety check then refuses it.
                        properties:
                          action:
                            description: Action is Taint, or Prune for the deletion
                              of the Node.
                            type: string
                          dueTime:
                            description: DueTime is the earliest time of the action.
                              If it is missing, the action can happen at any moment.
                            format: date-time
                            type: string
                          node:
                            description: Node is the name of the Node.
                            type: string
                        required:
                        - action
                        - node
                        type: object
                      type: array
                      x-kubernetes-list-type: atomic
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              unverified:
                default: 0
                description: Unverified is the number whose name belongs to no Node,
                  but is not known to have been the name of one.
                format: int64
                type: integer
            type: object
        type: object
    served: true
    storage: true
    subresources:
      status: {}
