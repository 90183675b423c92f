apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: [kserv]
sweepInterval: 25h
gracePeriod: 0s
maxRemovals: 0
presets: [nri-plugins, nfd, no-such, nfd]
report:
  name: My Report
gossip:
  bindAddress: host.example.com
  advertiseAddress: 0.0.0.0
  port: 70000
  keyFile: /etc/keys
  insecure: true
  peers: [192.0.2.1, "192.0.2.1:0", ":7947", "a_b:7947", "192.0.2.1:+80", "[2001:db8::1]:7947", "host.example.com:7947", "192.0.2.1:70000"]
  service: {namespace: "", name: Un.stale}
http:
  debugAddress: ":7950"
  metricsAddress: ":7950"
