name: Preset request
description: Request a preset for stale state that unstale does not cover yet.
labels: [preset]
body:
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
