name: Bug report
description: Report a failure, a performance problem, or incorrect or unclear output.
body:
- type: textarea
  id: what
  attributes:
    label: What did you do, what happened, and what did you expect?
  validations: {required: true}
- type: textarea
  id: output
  attributes:
    label: Output and logs
    description: "For agents, include the output of 'unstale status' and the log of an affected agent."
    render: text
- type: input
  id: version
  attributes: {label: "Output of 'unstale version' and 'kubectl version'"}
  validations: {required: true}
