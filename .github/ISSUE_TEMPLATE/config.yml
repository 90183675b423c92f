blank_issues_enabled: true
contact_links:
- name: Security vulnerability
  url: https://github.com/unstale/unstale/security/advisories/new
  about: Please report vulnerabilities privately.
