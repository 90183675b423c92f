name: Something is left behind that unstale does not know
description: For a new preset.
labels: [preset]
body:
- type: input
  id: product
  attributes: {label: "Which product writes it, in which version?"}
  validations: {required: true}
- type: textarea
  id: example
  attributes:
    label: An example
    description: "The resource with 'kubectl get … -o yaml', with an entry of a node that exists and one of a node that is gone."
    render: yaml
  validations: {required: true}
- type: textarea
  id: harm
  attributes: {label: "What harm does it do?"}
