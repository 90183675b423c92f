paused: true
spec: {}
