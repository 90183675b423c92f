mode: Report
spec: {}
