name: It removed something that was alive
description: The worst thing that unstale can do. We look at these first.
labels: [wrong removal]
body:
- type: markdown
  attributes:
    value: "First stop it and put it back: [how](https://github.com/unstale/unstale/blob/main/docs/tasks/undo.md)."
- type: textarea
  id: log
  attributes:
    label: The log of the removal
    description: The lines with "removing" or "deleting". They hold the entry; take out what is secret.
    render: text
  validations: {required: true}
- type: textarea
  id: node
  attributes: {label: "What was the node doing at that time?"}
  validations: {required: true}
- type: input
  id: version
  attributes: {label: "What does 'unstale version' say?"}
  validations: {required: true}
