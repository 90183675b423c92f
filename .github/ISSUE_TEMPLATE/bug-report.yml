name: Something else is wrong
description: It fails, it is slow, it says something that is not true or not clear.
body:
- type: textarea
  id: what
  attributes:
    label: What did you do, what happened, and what did you expect?
  validations: {required: true}
- type: textarea
  id: output
  attributes:
    label: What it printed
    description: "Of agents: 'unstale status', and the log of one."
    render: text
- type: input
  id: version
  attributes: {label: "What do 'unstale version' and 'kubectl version' say?"}
  validations: {required: true}
