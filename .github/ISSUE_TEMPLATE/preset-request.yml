name: Preset request
description: Suggest a preset for later.
labels: [preset]
body:
- type: markdown
  attributes:
    value: >-
      New presets are [declined for now](https://github.com/unstale/unstale/blob/main/CONTRIBUTING.md#scope). To clean up without
      one, [add a target](https://github.com/unstale/unstale/blob/main/docs/concepts/targets.md#add-a-target).
- type: input
  id: product
  attributes: {label: "Product and version that write the state"}
  validations: {required: true}
- type: textarea
  id: example
  attributes:
    label: Example resource
    description: "The output of 'kubectl get -o yaml', with entries for both an existing node and a deleted node."
    render: yaml
  validations: {required: true}
- type: textarea
  id: impact
  attributes: {label: "What problems does the stale state cause?"}
